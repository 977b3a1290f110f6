"""
Writes traces in TLA+.

A trace has thousands of events, and most of its values, such as requests and server
states, occur more than once. The generated module therefore defines a name for each
such value, ordered so that each definition refers only to earlier ones.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from attrs import frozen

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence


@frozen(eq=False)
class Named:
    """A repeated value that the TLA+ module defines once and refers to by name."""

    value: dict[str, Any] | tuple[Any, ...]


#: The values that can be written in TLA+. A dictionary becomes a record.
type Value = (
    Named | bool | int | str | tuple[Any, ...] | frozenset[Any] | dict[str, Any] | None
)


@frozen
class Event:
    """One step of the specification, as taken by a server."""

    #: The virtual time in seconds.
    time: float
    #: The step's name in ``Raft.tla``.
    step: str
    #: The server, or ``*`` for the network.
    server_id: str
    #: The step's remaining arguments.
    arguments: tuple[Value, ...]
    #: The server's state after the step; ``None`` if it was not observed.
    seen: Named | None = None


def literal(value: Value, name: Callable[[Named], str] | None = None) -> str:
    """
    Format a value as a TLA+ expression.

    :param name: a function that returns the name to write for a ``Named`` value. If
        omitted, such values are written out in full.
    """

    def each(values: Iterable[Value]) -> str:
        return ", ".join(literal(one, name) for one in values)

    match value:
        case None:
            return "None"
        case bool():
            return str(value).upper()
        case int():
            return str(value)
        case str():
            return f'"{value}"'
        case tuple():
            return f"<<{each(value)}>>"
        case frozenset():
            return f"{{{each(sorted(value))}}}"
        case dict():
            fields = (f"{key} |-> {literal(one, name)}" for key, one in value.items())
            return f"[{', '.join(fields)}]"
        case Named():
            return literal(value.value) if name is None else name(value)


def module(traces: Sequence[tuple[frozenset[str], Sequence[Event]]]) -> str:
    """
    Format traces as a TLA+ module.

    Each trace is a pair: the cluster's initial members, and the events.
    """
    lines = ["---- MODULE Traces ----", "EXTENDS Raft"]
    names: dict[str, str] = {}

    def name(value: Named) -> str:
        text = literal(value.value, name)
        if text not in names:
            names[text] = f"v{len(names)}"
            lines.append(f"{names[text]} == {text}")
        return names[text]

    for number, (founders, events) in enumerate(traces, 1):
        written = ",\n".join(
            literal((one.step, one.seen, one.server_id, *one.arguments), name)
            for one in events
        )
        lines.append(
            f"t{number} == [founders |-> {literal(founders)}, events |-> <<\n"
            f"{written}>>]"
        )
    numbers = range(1, len(traces) + 1)
    lines += [f"Traces == <<{', '.join(f't{one}' for one in numbers)}>>", "====", ""]
    return "\n".join(lines)
