"""
The JSON form of a remote call's arguments and result.

As in the journal, annotations alone determine how values are decoded. Callers and
members may run different versions of the class, so a member refuses any argument that
it would not understand completely.
"""

from __future__ import annotations

import re
from codecs import BOM_UTF8
from functools import cache, cached_property
from typing import TYPE_CHECKING, Any, get_type_hints

import msgspec
from msgspec import json

from hraftd.common.parsing import quote_briefly
from hraftd.replicated.classes import MAX_ARGUMENT_BYTES
from hraftd.replicated.encoding.fidelity import is_unchanged
from hraftd.replicated.encoding.json_zones import (
    attach_tree,
    detach_tree,
    tree_writer,
    with_zones,
)
from hraftd.replicated.encoding.result_types import result_decoder
from hraftd.replicated.encoding.values import ATOMS, encoder_for, field_names
from hraftd.replicated.encoding.zones import UnknownZone
from hraftd.replicated.journal.outcomes import result_type

if TYPE_CHECKING:
    from collections.abc import Collection, Mapping, Sequence

    from hraftd.replicated.classes import Command, Invocation

#: JSON needs more space than the journal, for example for bytes and escapes.
MAX_BODY_BYTES = 6 * MAX_ARGUMENT_BYTES

#: A member checks the arguments in one step, in the thread that sends heartbeats.
MAX_VALUES = 10_000

_ADVICE = (
    "use an annotation that names the exact type of each part, such as tuple[int, str] "
    "or dict[int, Decimal], and no infinity, NaN, or keys other than text and numbers"
)

_ARGUMENTS = json.Decoder(dict[str, msgspec.Raw])
_STRING = re.compile(rb'"(?:[^"\\]++|\\.)*+"?', re.DOTALL)


class RemoteMethod:
    """
    A command or a query, as remote callers use it.

    :ivar command: has the method, and checks its arguments.
    """

    def __init__(self, command: Command) -> None:
        """Wrap a method; raise :exc:`TypeError` if JSON cannot carry a parameter."""
        self.command = command
        self._where = command.method.__qualname__
        self._hints = get_type_hints(command.method, include_extras=True)
        self._hints.pop("return", None)
        self._write = encoder_for(command.classes, json.encode)
        self._write_tree = tree_writer(command.classes)
        try:
            self._decoders = {n: json.Decoder(hint) for n, hint in self._hints.items()}
        except TypeError as error:
            raise TypeError(f"{self._where}: {error}") from None

    # The caller's side.

    def write_arguments(
        self, args: Sequence[object], kwargs: Mapping[str, object]
    ) -> bytes:
        """
        Return the body of a request.

        :raises TypeError: if the arguments do not match the annotations, or would be
            changed on the way, or if no result could match the return annotation.
        :raises ValueError: if they are too large.
        """
        command = self.command
        _ = self._result_decoder
        invocation = command.encode(args, kwargs)
        arguments = command.decode(invocation.arguments)
        try:
            if invocation.is_zoned:
                body = self._write_zoned(invocation, arguments)
            else:
                body = self._write(arguments)
            arrived = self.read_arguments(body)
            is_intact = all(
                is_unchanged(self._hints[name], value, arrived[name])
                for name, value in command.bind(args, kwargs).items()
            )
        except TypeError:
            is_intact = False
        if not is_intact:
            raise TypeError(
                f"{self._where}: JSON cannot carry these arguments unchanged; {_ADVICE}"
            )
        return body

    def _write_zoned(self, invocation: Invocation, arguments: object) -> bytes:
        in_utc = invocation.in_utc
        tree = self._write_tree(arguments)
        body: bytes = self._write(
            self.command.decode(in_utc.arguments) if in_utc else arguments
        )
        return attach_tree(body, tree) if tree else body

    def read_result(
        self, result: object, zones: object = None, *, is_lossy: bool = False
    ) -> Any:
        """
        Convert a parsed result; raise :exc:`TypeError` if it has another type.

        :param zones: its parsed zone tree, if it has one.
        :param is_lossy: whether the member has found that it would arrive changed.
        """
        if is_lossy:
            raise TypeError(
                f"{self._where} has run, but its result would arrive changed; {_ADVICE}"
            )
        try:
            value = self._result_decoder.decode(json.encode(result))
            return value if zones is None else with_zones(value, zones)
        except UnknownZone as error:
            raise TypeError(
                f"{self._where} has run, but its result cannot be read: {error}"
            ) from None
        except Exception as error:
            raise TypeError(
                f"{self._where} has run, but its result does not match the return "
                f"annotation in this program's version of the class: {error}"
            ) from None

    @cached_property
    def _result_decoder(self) -> json.Decoder[Any]:
        try:
            return result_decoder(result_type(self.command))
        except TypeError as error:
            raise TypeError(f"{self._where} cannot return its type: {error}") from None

    # The member's side.

    def read_call(self, body: bytes) -> Invocation:
        """
        Convert the body of a request to a call.

        :raises TypeError: if it does not match the parameters.
        :raises ValueError: if it is too large.
        """
        return self.command.encode((), self.read_arguments(body))

    def read_arguments(self, body: bytes) -> dict[str, object]:
        """Decode the body of a request. The exceptions are as for :meth:`read_call`."""
        body, tree = detach_tree(body)
        if len(body) > MAX_VALUES:
            _check_size(body)
        try:
            given = _ARGUMENTS.decode(body.removeprefix(BOM_UTF8).strip() or b"{}")
        except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
            message = f"the body must be a JSON object with the arguments: {error}"
            raise TypeError(message) from None
        arguments = {name: self._read(name, data) for name, data in given.items()}
        if tree:
            _check_size(tree)
            try:
                arguments = with_zones(arguments, json.decode(tree))
            except Exception as error:
                raise TypeError(f"{self._where}: time zones: {error}") from None
        return arguments

    def _read(self, name: str, data: msgspec.Raw) -> object:
        if (decoder := self._decoders.get(name)) is None:
            raise TypeError(f"{self._where} has no parameter {quote_briefly(name)}")
        try:
            value = decoder.decode(data)
            if b"{" in bytes(data):
                _check_nothing_dropped(json.decode(data), value)
        except Exception as error:
            # Decoding runs attrs validators, which may raise anything.
            raise TypeError(f"{self._where}: argument {name}: {error}") from None
        return value


def _check_size(body: bytes) -> None:
    """Raise :exc:`ValueError` if a body would take too long to check and to apply."""
    if len(body) > MAX_BODY_BYTES:
        raise ValueError(f"the body is too large; the limit is {MAX_BODY_BYTES} bytes")
    # An object has two strings for each value.
    structure, strings = _STRING.subn(b"", body, 2 * MAX_VALUES + 1)
    values = structure.count(b",") + structure.count(b"[") + structure.count(b"{")
    if values > MAX_VALUES or strings > 2 * MAX_VALUES:
        raise ValueError(
            f"the arguments are too large: a remote call may have up to {MAX_VALUES} "
            "values, counting every item and field"
        )


def _check_nothing_dropped(given: Any, value: Any) -> None:
    """Raise :exc:`TypeError` if decoding has ignored a part of a JSON value."""
    if not given or not isinstance(given, (list, dict)):
        return
    if isinstance(given, dict) and isinstance(value, dict):
        # A TypedDict comes back in the order of its annotations.
        if len(given) > len(value):
            _refuse_unknown(given, value)
        is_by_name = given.keys() == value.keys()
        children = [value[key] for key in given] if is_by_name else [*value.values()]
        pairs = zip(given.values(), children, strict=True)
    elif isinstance(value, (list, tuple)):
        pairs = zip(given, value, strict=False)
    elif isinstance(given, dict):
        cls: Any = type(value)
        names = _attribute_names(cls)
        _refuse_unknown(given, names)
        children = [getattr(value, names[key], None) for key in given]
        pairs = zip(given.values(), children, strict=True)
    else:
        # A struct that is stored as an array, perhaps after its tag.
        children = [*msgspec.structs.astuple(value)]
        if value.__struct_config__.tag is not None:
            given = given[1:]
        if len(given) > len(children):
            raise TypeError(f"{type(value).__name__} has only {len(children)} fields")
        pairs = zip(given, children, strict=False)
    for item, decoded in pairs:
        if type(item) not in ATOMS:
            _check_nothing_dropped(item, decoded)


def _refuse_unknown(given: Collection[str], known: Collection[object]) -> None:
    for name in given:
        if name not in known:
            raise TypeError(f"unknown or repeated field {quote_briefly(name)}")


@cache
def _attribute_names(cls: Any) -> dict[str, str]:
    """Return the attribute for each name that the JSON form of an object may have."""
    if not issubclass(cls, msgspec.Struct):
        return {name: name for name in field_names(cls)}
    names = dict(zip(cls.__struct_encode_fields__, cls.__struct_fields__, strict=True))
    if (tag_field := cls.__struct_config__.tag_field) is not None:
        names[tag_field] = ""
    return names
