"""
Parses YAML using PyYAML's low-level event API.

PyYAML's high-level loaders are not used, because they turn ``no`` into ``False``,
accept duplicate keys, and limit neither nesting depth nor alias expansion.
"""

from __future__ import annotations

import re
from typing import TYPE_CHECKING

import yaml

from hraftd.cli.config_files.tree import (
    MAX_DEPTH,
    MAX_NODES,
    MAX_SIZE,
    TOO_DEEP,
    TOO_MANY,
    Document,
    InvalidFile,
    Scalar,
    TableEntry,
    new_table,
    quoted,
)

if TYPE_CHECKING:
    from collections.abc import Iterator

    from hraftd.cli.config_files.tree import Node, Table

_STANDARD = "tag:yaml.org,2002:"
_PLAIN_TAGS = {_STANDARD + name for name in ("int", "float", "bool", "null", "merge")}
_OTHER_TAGS = {_STANDARD + name for name in ("str", "timestamp", "seq", "map")}
_TAGS = {None, "!", *_PLAIN_TAGS, *_OTHER_TAGS}

#: libyaml compares each of these directives with all earlier ones.
_MAX_TAG_DIRECTIVES = 1000

_MERGE_KEY = Scalar("<<", is_string=False)
_NOTHING = Scalar("", is_string=False)


def parse(text: str) -> list[Document]:
    """Return the documents that are not empty, or raise :exc:`InvalidFile`."""
    if text.count("\n%TAG") > _MAX_TAG_DIRECTIVES:
        raise InvalidFile(f"the file has more than {_MAX_TAG_DIRECTIVES} %TAG lines")
    loader = yaml.CSafeLoader if yaml.__with_libyaml__ else yaml.SafeLoader
    try:
        return list(_Composer(yaml.parse(text, loader)).documents())
    except yaml.MarkedYAMLError as error:
        reason = f"invalid YAML: {error.problem}"
        if error.context and error.context_mark:
            reason += f" ({error.context} from line {error.context_mark.line + 1})"
        line = error.problem_mark.line + 1 if error.problem_mark else None
        if line and re.match(" *\t", "".join(text.split("\n", line)[line - 1 : line])):
            reason = "invalid YAML: indent with spaces, not tabs"
        raise InvalidFile(reason, line) from None
    except yaml.reader.ReaderError as error:
        # The position is in bytes or in characters, depending on the loader.
        before, _, _ = text.partition(chr(error.character))
        reason = f"invalid YAML: the character U+{error.character:04X} is not allowed"
        raise InvalidFile(reason, before.count("\n") + 1) from None


def _line(event: yaml.Event) -> int:
    assert event.start_mark is not None
    return int(event.start_mark.line) + 1


class _Composer:
    """Builds a tree from YAML events, tracking its size with aliases expanded."""

    def __init__(self, events: Iterator[yaml.Event]) -> None:
        self._events = events
        self._nodes = self._characters = 0
        #: Each complete anchor, with its numbers of nodes and characters.
        self._anchors: dict[str | None, tuple[Node, int, int]] = {}

    def documents(self) -> Iterator[Document]:
        for event in self._events:
            if not isinstance(event, yaml.DocumentStartEvent):
                continue
            self._anchors.clear()
            first = next(self._events)
            node = self._node(first, depth=1)
            if node == _NOTHING:
                continue
            if not isinstance(node, dict):
                raise InvalidFile("expected a mapping (name: value)", _line(first))
            yield Document(node, _line(first))

    def _node(self, event: yaml.Event, depth: int) -> Node:
        if isinstance(event, yaml.AliasEvent):
            return self._alias(event)
        assert isinstance(event, yaml.ScalarEvent | yaml.CollectionStartEvent)
        if event.tag not in _TAGS:
            tag = quoted(str(event.tag).replace(_STANDARD, "!!"))
            reason = f"unsupported tag {tag}; quote the value to store it as text"
            raise InvalidFile(reason, _line(event))
        nodes = self._nodes
        characters = self._characters
        self._nodes += 1
        if self._nodes > MAX_NODES:
            raise InvalidFile(TOO_MANY, _line(event))
        node: Node
        if isinstance(event, yaml.ScalarEvent):
            self._characters += len(event.value)
            is_plain = event.tag in _PLAIN_TAGS if event.tag else not event.style
            node = Scalar(event.value, is_string=not is_plain)
        elif depth > MAX_DEPTH:
            raise InvalidFile(TOO_DEEP, _line(event))
        elif isinstance(event, yaml.SequenceStartEvent):
            node = [self._node(item, depth + 1) for item in self._children()]
        else:
            node = self._mapping(depth + 1)
        if event.anchor is not None:
            size = self._nodes - nodes, self._characters - characters
            self._anchors[event.anchor] = node, *size
        return node

    def _children(self) -> Iterator[yaml.Event]:
        while not isinstance(event := next(self._events), yaml.CollectionEndEvent):
            yield event

    def _alias(self, event: yaml.AliasEvent) -> Node:
        if event.anchor not in self._anchors:
            alias = quoted(f"*{event.anchor}")
            reason = f"the alias {alias} is undefined or recursive"
            raise InvalidFile(reason, _line(event))
        node, nodes, characters = self._anchors[event.anchor]
        self._nodes += nodes
        self._characters += characters
        if self._nodes > MAX_NODES or self._characters > MAX_SIZE:
            raise InvalidFile("the YAML aliases expand to too much data", _line(event))
        return node

    def _mapping(self, depth: int) -> Table:
        members: list[tuple[str, TableEntry]] = []
        merges: list[tuple[str, TableEntry]] = []
        for event in self._children():
            name = self._node(event, depth)
            if not isinstance(name, Scalar):
                reason = (
                    "a YAML key cannot be a list or a mapping; if this is a "
                    "{{ template }}, put it in quotes"
                )
                raise InvalidFile(reason, _line(event))
            if not name.is_string and name.text != name.text.strip():
                # YAML does not treat no-break spaces as indentation.
                reason = f"the name {quoted(name.text)} begins or ends with a space"
                raise InvalidFile(reason, _line(event))
            member = TableEntry(self._node(next(self._events), depth), _line(event))
            (merges if name == _MERGE_KEY else members).append((name.text, member))
        inherited: Table = {}
        for merge in new_table(merges).values():
            sources = merge.value if isinstance(merge.value, list) else [merge.value]
            # The first source wins.
            for source in reversed(sources):
                if not isinstance(source, dict):
                    raise InvalidFile(
                        "the merge key << accepts only mappings", merge.line
                    )
                inherited |= source
        return inherited | new_table(members)
