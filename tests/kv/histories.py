"""
Generates histories of every command from the types of their fields.

A new command or part is covered as soon as it is declared. Values come from small sets,
so that commands often meet each other's keys, leases and indexes.

A *narrow* history has only a few commands and keys, and no command that is newer than
some wire version (swarm testing). It stays in states that other histories soon leave.
"""

from contextlib import suppress
from functools import cache
from random import Random
from types import NoneType, UnionType
from typing import Union, get_args, get_origin

from msgspec import NODEFAULT
from msgspec import inspect as types
from msgspec.structs import fields

from hraftd.common.encoding.entries import CodecError
from hraftd.node.kv.accounts import Accounts
from hraftd.node.kv.codec import command_version, decode_command, encode_command
from hraftd.node.kv.commands import (
    NEWEST_VERSION,
    BackupChunk,
    Command,
    Delete,
    Timestamped,
)
from hraftd.node.kv.declarations import DECLARATIONS, needs_time
from hraftd.node.kv.etcd.commands import EtcdCommand
from hraftd.node.kv.etcd.layout import MINIMUM, MINIMUM_NEEDED
from hraftd.node.kv.etcd.requests import Operation
from hraftd.node.kv.staged_backup import encode_restore_name
from hraftd.node.kv.users import StoredUsers

_TEXTS = "a", "ab", "b", "etcd/key/a"
_LEASES = 1, 2

#: The values of the fields for which those of their type would rarely be useful.
_BY_NAME = {
    "ID": _LEASES,
    "lease": _LEASES,
    "TTL": (1, 9),
    "ttl": (None, 1, 700, 9000),
    "application": ("app",),
    "digest": (bytes(16),),
    "idempotency_key": tuple(f"request{number}" for number in range(20)),
    "read_bytes": (20, 9999),
    "result_bytes": (1, 9999),
    "version": tuple(range(NEWEST_VERSION + 1)),
    # A command in the log never reads an earlier revision, since nodes differ in those.
    "revision": (0,),
}

#: Exactly one field of these classes is set.
_ONE_OF = EtcdCommand, Operation

_fields_of = cache(fields)


def kinds_in(part):
    """Return the classes of a command and of all its parts."""
    parts = DECLARATIONS[type(part)].parts
    return {type(part)}.union(*map(kinds_in, parts(part) if parts else ()))


class History(Random):
    """Chooses the next entry of a store's log."""

    def __init__(self, seed, store, *, is_narrow):
        super().__init__(seed)
        self.log_index, self.kinds = 0, set()
        self._store, self._now = store, 0
        #: The rest of a restore, whose chunks come between other commands.
        self._upload = []
        self._commands = *get_args(Command), *[EtcdCommand] * 6
        self._texts, self._version = _TEXTS, NEWEST_VERSION
        if is_narrow:
            self._version = self.randint(
                DECLARATIONS[BackupChunk].version, NEWEST_VERSION
            )
            known = [
                it for it in self._commands if DECLARATIONS[it].version <= self._version
            ]
            self._commands = Timestamped, BackupChunk, *self.sample(known, 3)
            self._texts = self.sample(_TEXTS, 2)

    def next_entry(self):
        self.log_index += 1
        # The longest step is an outage.
        self._now += self.choice((0, 0, 5, 5, 300, 900))
        kind = self.choice(self._commands)
        while True:
            with suppress(CodecError, ValueError):
                command = self._command(kind)
                encoded = encode_command(command)
                if command_version(encoded) <= self._version:
                    self.kinds |= kinds_in(decode_command(encoded))
                    return encoded

    def _command(self, kind):
        revisions = self._store.history.revisions
        # A restore drops the announcement, so a node repeats it.
        if revisions.needs_minimum and not revisions.announced:
            return Delete(MINIMUM_NEEDED)
        if self.random() < 0.04:
            return Delete(
                MINIMUM
                if revisions.needs_minimum
                else self.choice((MINIMUM, MINIMUM_NEEDED))
            )
        if kind is Timestamped:
            return Timestamped(self._now)
        is_chunk = kind is BackupChunk or (self._upload and self.random() < 0.1)
        command = self._chunk() if is_chunk else self._struct(kind, 0)
        return Timestamped(self._now, command) if needs_time(command) else command

    def _chunk(self):
        # A client usually starts again if the store has dropped its upload.
        if not (self._upload and (self._store.is_restoring or self.random() < 0.2)):
            offset = self._store.restore_offset + self.choice((0, 1000))
            name = encode_restore_name(f"restore{self.log_index}", offset)
            chunks = enumerate([*self._store.snapshot(), b""])
            self._upload = [BackupChunk(name, *each) for each in chunks]
        return self._upload.pop(0)

    def _struct(self, kind, depth):
        chosen = _fields_of(kind)
        if kind in _ONE_OF:
            chosen = [self.choice([it for it in chosen if it.name != "writable"])]
        values = {}
        for field in chosen:
            is_usual = field.name in ("key", "value", "ID", "TTL", "ttl")
            is_needed = is_usual or kind in _ONE_OF or field.default is NODEFAULT
            if is_needed or self.random() < 0.3:
                values[field.name] = self._field(kind, field, depth)
        return kind(**values)

    def _field(self, kind, field, depth):
        if kind is Accounts and field.name == "revision":
            return (self._store.accounts or Accounts()).revision + 1
        if kind is StoredUsers and field.name == "revision":
            return self._store.users.revision + 1 if self._store.users else 1
        if field.name in _BY_NAME:
            value = self.choice(_BY_NAME[field.name])
            return str(value) if field.type is str else value
        return self._value(self.choice(_alternatives(field.type)), depth + 1)

    def _value(self, kind, depth):
        count = self.randrange(4) if depth < 5 else 0
        match kind:
            case types.StructType():
                return self._struct(kind.cls, depth)
            case types.UnionType():
                return self._value(self.choice(kind.types), depth)
            case types.VarTupleType():
                return tuple(self._value(kind.item_type, depth) for _ in range(count))
            case types.ListType():
                return [self._value(kind.item_type, depth) for _ in range(count)]
            case types.TupleType():
                return tuple(self._value(each, depth) for each in kind.item_types)
            case types.DictType():
                return {self.choice(self._texts): self._value(kind.value_type, depth)}
            case types.LiteralType():
                return self.choice(kind.values)
            case types.EnumType():
                return self.choice([*kind.cls])
        recent = self._store.client_index(self.log_index - self.randrange(2))
        choices = {
            types.StrType: self._texts,
            types.BytesType: (b"a", b"b", b"\xff"),
            types.IntType: (0, *_LEASES, recent),
            types.BoolType: (False, True),
        }
        return self.choice(choices[type(kind)])


@cache
def _alternatives(hint):
    """Describe each type that a field can have, except for ``None``."""
    members = get_args(hint) if get_origin(hint) in (Union, UnionType) else [hint]
    return [types.type_info(each) for each in members if each is not NoneType]
