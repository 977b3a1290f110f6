"""
A faster, optional replacement for Twisted's AMP box encoder and decoder.

It produces the same bytes as Twisted, with fewer Python function calls. Those calls
dominate the latency of a write, and Twisted makes about half a dozen for each value in
a box, on both the sending and the receiving server.
"""

from __future__ import annotations

from struct import Struct
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any, ClassVar

from attrs import define
from twisted.protocols import amp
from twisted.protocols.amp import ANSWER, ASK, COMMAND, MAX_VALUE_LENGTH

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence

_written_length = Struct(">H").pack


def _written(string: bytes) -> bytes:
    return _written_length(len(string)) + string


#: An empty key ends a box.
_END = (b"\0\0",)


class StrictArgument(amp.Argument):
    """An argument type that decodes only bytes that it could have encoded."""

    def __init__(self, *, optional: bool = False) -> None:
        amp.Argument.__init__(self, optional)

    def toString(self, inObject: Any) -> bytes:
        """Encode a value as bytes, or raise :exc:`ValueError`."""
        raise NotImplementedError

    def fromString(self, inString: bytes) -> Any:
        """Decode a value from bytes, or raise :exc:`ValueError`."""
        raise NotImplementedError


@define(eq=False)
class _Field:
    """One field of an AMP Command, with its latest value and encoding cached."""

    key: bytes
    written_key: bytes
    #: Its name in Python.
    name: str
    argument: amp.Argument
    #: The value that was written last, and its encoded key and value.
    value: Any = None
    written: tuple[bytes, ...] = ()
    #: The bytes that were read last, and their decoded value.
    string: bytes | None = None
    read: Any = None


class Schema:
    """
    Encodes objects of one type as AMP boxes, and decodes them.

    Each AMP key in a box corresponds to an attribute of the object. Attributes that are
    ``None`` are omitted. An AMP value has at most 65,535 bytes, so a longer value is
    split over several AMP keys of the same box: ``name``, ``name.1``, ``name.2`` and so
    on. All parts but the last have the maximum length.

    Most values are the same as in the previous box: a leader sends its followers the
    same arguments, and most results stay the same during a term. So each field caches
    its latest value and bytes, unless the value was split, and only changed values are
    encoded or decoded.
    """

    def __init__(
        self,
        described: Sequence[tuple[bytes, amp.Argument]],
        make: Callable[..., Any],
        flat: Callable[[Any], object] | None,
        kind: bytes,
        *rest: bytes,
    ) -> None:
        """
        Create a schema for AMP boxes with the given fields.

        :param make: a function that builds the decoded object, given the fields as
            keyword arguments.
        :param flat: a function that flattens an object before it is encoded, so that
            each field is an attribute of the result. Pass ``None`` if the objects are
            already flat.
        :param kind: the AMP key that holds the box's tag: ``ASK`` for a request, or
            ``ANSWER`` for a response.
        :param rest: additional keys and values to write at the beginning of each box.
        """
        self._make = make
        self._flat = flat
        self._kind = _written(kind)
        self._rest = b"".join(_written(string) for string in rest)
        #: Sorted by key, as Twisted writes them.
        self._fields = tuple(
            _Field(key, _written(key), key.decode("ascii"), argument)
            for key, argument in sorted(described, key=lambda pair: pair[0])
        )
        self._keys = frozenset(key for key, _ in described)

    def write(self, tag: bytes, thing: object) -> bytes:
        """Encode an object as an AMP box, or raise :exc:`ValueError`."""
        if self._flat is not None:
            thing = self._flat(thing)
        parts: list[bytes | memoryview]
        parts = [self._kind, _written_length(len(tag)), tag, self._rest]
        for field in self._fields:
            value = getattr(thing, field.name)
            if value is None:
                continue
            if value == field.value:
                parts += field.written
                continue
            string = field.argument.toString(value)
            size = len(string)
            if size > MAX_VALUE_LENGTH:
                parts += _split_value(field.key, string)
            else:
                field.written = (field.written_key, _written_length(size), string)
                field.value = value
                parts += field.written
        parts += _END
        return b"".join(parts)

    def read(self, box: Mapping[bytes, bytes]) -> Any:
        """
        Decode an object from an AMP box.

        Unknown AMP keys, which a later version may have added, are ignored.

        :param box: the box without its tag and Command name.
        :raises KeyError: if a value is missing.
        :raises ValueError: if a value cannot be decoded.
        """
        # Counting the keys would not do, since optional ones may be missing.
        may_be_long = not self._keys.issuperset(box)
        if may_be_long:
            box = self._join_parts(box)
        attributes = {}
        for field in self._fields:
            key = field.key
            if key not in box:
                if not field.argument.optional:
                    raise KeyError(key)
                value = None
            elif (string := box[key]) == field.string:
                value = field.read
            else:
                value = field.argument.fromString(string)
                if not may_be_long:
                    field.string = string
                    field.read = value
            attributes[field.name] = value
        return self._make(**attributes)

    def _join_parts(self, box: Mapping[bytes, bytes]) -> dict[bytes, bytes]:
        """
        Reassemble values that were split over several AMP keys.

        This also checks that no part is missing or too short.
        """
        joined = dict(box)
        for field in self._fields:
            key = field.key
            parts = [joined.get(key, b"")]
            while (part := joined.pop(b"%b.%d" % (key, len(parts)), None)) is not None:
                if len(parts[-1]) != MAX_VALUE_LENGTH or not part:
                    raise ValueError(
                        f"the multi-part AMP field {key.decode()} is truncated"
                    )
                parts.append(part)
            if len(parts) > 1:
                joined[key] = b"".join(parts)
            if any(other.startswith(key + b".") for other in joined):
                raise ValueError(
                    f"the multi-part AMP field {key.decode()} is missing one of its "
                    "parts"
                )
        return joined


def _split_value(key: bytes, string: bytes) -> list[bytes | memoryview]:
    """Encode a long value as several AMP key-value pairs, sorted by key."""
    view = memoryview(string)
    offsets = {
        b"%b.%d" % (key, start // MAX_VALUE_LENGTH) if start else key: start
        for start in range(0, len(string), MAX_VALUE_LENGTH)
    }
    parts: list[bytes | memoryview] = []
    for part_key, start in sorted(offsets.items()):
        part = view[start : start + MAX_VALUE_LENGTH]
        parts += (_written(part_key), _written_length(len(part)), part)
    return parts


class PeerCommand(amp.Command):
    """
    The base class of the AMP Commands that hraftd servers send each other.

    Each Command's name on the wire is the name of its class. Its arguments are decoded
    into a *request* object, and its response into an *outcome* object.
    """

    #: Build the request and the outcome from their attributes. These are usually just
    #: the classes.
    request: ClassVar[Any] = SimpleNamespace
    outcome: ClassVar[Any] = SimpleNamespace
    #: Convert a request or an outcome to an object with the Command's attributes, if it
    #: does not have them itself.
    flat_request: ClassVar[Any] = None
    flat_outcome: ClassVar[Any] = None

    #: Derived by Twisted from ``errors`` and ``fatalErrors``: the code for each class,
    #: and the class for each code.
    allErrors: ClassVar[dict[type, bytes]]
    reverseErrors: ClassVar[dict[bytes, type[Exception]]]

    #: The schemas that encode and decode requests and outcomes.
    question: ClassVar[Schema]
    answer: ClassVar[Schema]

    def __init_subclass__(cls) -> None:
        """Build the request and response schemas for a new Command subclass."""
        head = ASK, COMMAND, cls.commandName
        cls.question = Schema(cls.arguments, cls.request, cls.flat_request, *head)
        cls.answer = Schema(cls.response, cls.outcome, cls.flat_outcome, ANSWER)
