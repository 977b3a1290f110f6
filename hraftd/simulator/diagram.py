"""
Draws a recorded simulation as SVG, with a column per server and time going down.

A message takes a millisecond, while an election timeout takes half a second. To show
both, the distance between two events grows with the logarithm of the time between them.
Labels that do not fit are omitted; tooltips have the full details.
"""

from __future__ import annotations

from bisect import bisect_left
from itertools import pairwise, product
from math import inf, log10
from textwrap import wrap
from typing import TYPE_CHECKING
from xml.etree.ElementTree import Element, SubElement, indent, tostring

from hraftd.interfaces import Applied
from hraftd.node.gateway.reads import ReadLevel
from hraftd.node.kv.commands import Delete, Set
from hraftd.server.requests.refusals import Refusal
from hraftd.simulator.story import WITHOUT_VOTE, message_label, part_of, sentences
from hraftd.testing.testbed.checks.linearizability import Read

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    from hraftd.simulator.recording import Message, Recording, State
    from hraftd.testing.testbed.checks.linearizability import Operation

#: The colour of each term, the same as on the HTML page.
_COLOURS = ("0072b2", "e69f00", "009e73", "cc79a7", "56b4e9", "7c6d1b")

#: The width of a lane for each role, and the roles whose lanes are hollow.
_WIDTHS = {"pre-candidate": 11, "candidate": 11, "leader": 17}
_HOLLOW = (*WITHOUT_VOTE, "pre-candidate", "candidate")

_LEGEND = (
    "A lane's colour shows the server's term. The lane is wide for a leader, hollow "
    "for a candidate or a non-voting server, and pale while the server is paused.",
    "Red lines beside a lane: some peers are unreachable. A cross: the server goes "
    "down, or the message is lost. =7: entries up to 7 are committed.",
    "An arrow is a message, from when it was sent to when it was handled; it is pale "
    "if it had no effect. A grey bar is a client request, filled if it succeeded.",
)

#: The width of the column of times.
_TIMES = 70
#: The width of one client's column.
_CLIENT = 160
#: The width of all servers' columns together.
_SERVERS = 720
#: The width of one server's column.
_SERVER = 150
#: The width of the narrative.
_STORY = 340

#: The width of one character in a label.
_CHAR_WIDTH = 5.7

_STYLE = """
text{font:10px Helvetica,Arial,'DejaVu Sans',sans-serif;fill:#222;
paint-order:stroke;stroke:#fff;stroke-width:2px}
.title{font-size:19px;font-weight:bold}.name{font-size:15px;font-weight:bold}
.command{font-family:monospace;font-size:11px}.story{font-size:11.5px}
.role{font-weight:bold}.time{fill:#777}text.good{fill:#20603d}text.bad{fill:#c1121f}
line{stroke-width:1.3}line.bad{stroke:#c1121f;stroke-width:2}rect.bad{fill:#c1121f}.grid{stroke:#ddd}
.vote{stroke-width:2.2}.pre-vote{stroke-dasharray:5 3}
.forwarded{stroke-dasharray:1.5 2.5}.none{stroke:#777;fill:#777}
.hollow{fill:#fff!important}.still{fill:#fff;opacity:.65}.pale{opacity:.35}
"""


def draw(
    recording: Recording,
    command: str,
    first: float | None = None,
    last: float | None = None,
) -> str:
    """
    Draw a period of a recorded simulation as SVG.

    :param command: the command that reproduces the history.
    :param first: the start time in seconds. If ``first`` or ``last`` is omitted, it is
        chosen automatically.
    :return: the text of an SVG file.
    """
    picture = _Picture(recording, command, *part_of(recording, first, last))
    picture.draw_times()
    picture.draw_servers()
    picture.draw_messages()
    picture.draw_requests()
    return picture.finished()


class _Picture:
    """The elements of a diagram, and the positions of its columns, times and labels."""

    def __init__(
        self, recording: Recording, command: str, first: float, last: float
    ) -> None:
        self._recording = recording
        self._first = first
        self._last = last
        is_seen = self._is_seen
        self._sentences = [
            one for one in sentences(recording) if is_seen(one.time, one.time)
        ]
        self._requests = [
            one
            for one in recording.schedule.clients.operations
            if is_seen(one.invoked, one.returned)
        ]
        #: The middle of each lane, by the name of its client or server.
        self._lanes: dict[str, float] = {}
        x = _TIMES
        for client in sorted({_client_of(one) for one in self._requests}):
            self._lanes[client] = x + 10
            x += _CLIENT
        # Servers that started after the period shown get no lane.
        self._servers = {
            server: states
            for server, states in sorted(recording.states.items())
            if states[0].time <= last
        }
        width = max(_SERVER, _SERVERS // len(self._servers))
        for server in self._servers:
            self._lanes[server] = x + width / 2
            x += width
        self._right = x
        self._svg = Element("svg", xmlns="http://www.w3.org/2000/svg", role="img")
        #: All text, which is drawn on top of everything else.
        self._words = Element("g")
        top = self._write_head(command)
        #: The distinct times in the diagram, and their vertical positions.
        self._moments = sorted({one for one in self._times() if first < one < last})
        self._moments = [first, *self._moments, last]
        self._places = [top]
        for before, later in pairwise(self._moments):
            gap = 3 + 9 * log10(1 + (later - before) / 0.0002)
            self._places.append(self._places[-1] + gap)
        #: The rectangles (left, top, right, bottom) that labels must not cover.
        self._taken = [(x - 13, 0.0, x + 13, inf) for x in self._lanes.values()]
        self._taken += [(-inf, 0.0, _TIMES, inf), (self._right, 0.0, inf, inf)]

    def _write_head(self, command: str) -> float:
        """Write the title and legend; return the y coordinate where columns begin."""
        SubElement(self._svg, "style").text = _STYLE + "".join(
            f".t{term}{{stroke:#{colour};fill:#{colour}}}"
            for term, colour in enumerate(_COLOURS)
        )
        arrow = {"id": "head", "orient": "auto", "markerUnits": "userSpaceOnUse"}
        size = {"markerWidth": "8", "markerHeight": "6", "refX": "7", "refY": "3"}
        marker = SubElement(self._svg, "marker", arrow | size)
        SubElement(marker, "path", d="M0,0L8,3L0,6Z", fill="#555")
        SubElement(self._svg, "rect", width="100%", height="100%", fill="#fff")
        self._write(
            f"Seed {self._recording.schedule.seed}, from {self._first:.3f} s to "
            f"{self._last:.3f} s of {self._recording.schedule.world.now:.1f} s",
            *(20, 32, "title"),
        )
        y = 52
        for text in (command, *_LEGEND):
            for line in wrap(text, (self._right + _STORY) // 7):
                self._write(line, 20, y, "command" if text == command else "story")
                y += 15
        return y + 40.0

    def _have_lanes(self, *servers: str) -> bool:
        return self._servers.keys() >= set(servers)

    def _is_seen(self, since: float, until: float | None) -> bool:
        """Whether an interval, possibly open-ended, overlaps the period shown."""
        return since <= self._last and (until is None or until >= self._first)

    def _times(self) -> Iterator[float]:
        """Yield the times of all events; each time becomes a row of the diagram."""
        yield from (one.time for one in self._sentences)
        for states in self._servers.values():
            yield from (state.time for state in states)
        for message in self._recording.messages:
            if message_label(message)[1]:
                yield from (message.sent, _end_of(message))
        for request in self._requests:
            yield from (request.invoked, request.returned or request.invoked)

    def _y(self, time: float) -> float:
        """Return the y coordinate of a time, clamped to the period shown."""
        time = min(max(time, self._first), self._last)
        at = max(1, bisect_left(self._moments, time))
        before, later = self._moments[at - 1 : at + 1]
        top, bottom = self._places[at - 1 : at + 1]
        return top + (bottom - top) * (time - before) / (later - before)

    # Elements.

    def _add(self, name: str, style: str, title: str, **places: float) -> Element:
        written = {key: f"{value:.1f}" for key, value in places.items()}
        element = SubElement(self._svg, name, {"class": style, **written})
        if title:
            SubElement(element, "title").text = title
        return element

    def _line(
        self, x1: float, y1: float, x2: float, y2: float, style: str, title: str = ""
    ) -> Element:
        return self._add("line", style, title, x1=x1, y1=y1, x2=x2, y2=y2)

    def _bar(
        self,
        x: float,
        width: float,
        since: float,
        until: float | None,
        style: str,
        title: str,
    ) -> None:
        """Draw a bar in a server's column; ``until=None`` extends it to the bottom."""
        y = self._y(since)
        height = max(2.0, self._y(until or self._last) - y)
        places = {"x": x - width / 2, "y": y, "width": width, "height": height}
        self._add("rect", style, title, **places)

    def _cross(self, x: float, y: float, title: str) -> None:
        self._line(x - 5, y - 5, x + 5, y + 5, "bad", title)
        self._line(x - 5, y + 5, x + 5, y - 5, "bad", title)

    def _write(self, text: str, x: float, y: float, style: str) -> None:
        places = {"x": f"{x:.1f}", "y": f"{y:.1f}", "class": style}
        SubElement(self._words, "text", places).text = text

    def _label(
        self, text: str, places: Iterable[tuple[float, float, float]], style: str = ""
    ) -> None:
        """
        Write a label at the first free position, or omit it if none is free.

        :param places: the candidate positions. Each is a point on the baseline and the
            fraction of the text that lies to the left of that point.
        """
        width = len(text) * _CHAR_WIDTH
        for x, y, share in places:
            x -= width * share
            if not any(
                x < right and left < x + width and y - 9 < bottom and top < y + 3
                for left, top, right, bottom in self._taken
            ):
                self._taken.append((x, y - 9, x + width, y + 3))
                self._write(text, x, y, style)
                return

    def _say(self, server: str, time: float, text: str, style: str = "") -> None:
        """Write a label beside a server's column at the given time."""
        x = self._lanes[server]
        y = self._y(time) + 4
        sides = ((x + 16, 0), (x - 16, 1))
        places = ((x, y + lift, share) for lift in (0, 12) for x, share in sides)
        self._label(text, places, style)

    # Drawing.

    def draw_times(self) -> None:
        """Draw the server names, the time axis and the event descriptions."""
        bottom = self._places[-1]
        for name, x in self._lanes.items():
            for y in (self._places[0] - 15, bottom + 20):
                self._write(name, x - 8, y, "name")
        y = 0.0
        for moment, place in zip(self._moments, self._places, strict=True):
            if place > y + 40:
                y = place
                self._line(_TIMES - 10, y, self._right, y, "grid")
                self._write(f"{moment:.3f}", 20, y + 4, "time")
        y = 0.0
        for one in self._sentences:
            place = self._y(one.time)
            y = max(y + 5, place + 4)
            self._line(self._right, place, self._right + 25, y - 4, "grid")
            for line in wrap(one.text, 46):
                self._write(line, self._right + 30, y, f"story {one.tone}")
                y += 14
        self._svg.set("width", str(self._right + _STORY))
        self._svg.set("height", f"{max(y, bottom + 30):.0f}")

    def draw_servers(self) -> None:
        """Draw each server's roles, terms and events."""
        for server, states in self._servers.items():
            x = self._lanes[server]
            before: State | None = None
            for state, later in zip(states, [*states[1:], None], strict=True):
                until = None if later is None else later.time
                if self._is_seen(state.time, until):
                    self._draw_state(server, before, state, until)
                    before = state
            for one in self._recording.pauses.get(server, ()):
                if self._is_seen(one.began, one.ended):
                    title = f"{server} is paused"
                    self._bar(x, 17, one.began, one.ended, "still", title)
        for line in self._recording.schedule.transcript.said:
            is_here = self._is_seen(line.time, line.time)
            if is_here and line.kind in ("compacted", "truncated"):
                self._say(line.who, line.time, line.what.partition(";")[0])
        for way, intervals in self._recording.blocks.items():
            for one in intervals:
                if self._is_seen(one.began, one.ended) and self._have_lanes(*way):
                    title = f"{way[0]} cannot reach {way[1]}"
                    for server, side in product(way, (-12, 12)):
                        x = self._lanes[server] + side
                        self._bar(x, 1, one.began, one.ended, "bad", title)

    def _draw_state(
        self, server: str, before: State | None, state: State, until: float | None
    ) -> None:
        x = self._lanes[server]
        time = state.time
        if state.role == "down":
            if before is not None:
                self._cross(x, self._y(time), f"{server} goes down")
            return
        seen = state.seen
        title = (
            f"{server}, {state.role}, from {time:.4f} s on\nterm: {state.term}\n"
            f"voted for: {seen['vote']}\ncommit index: {seen['commit']}\n"
            f"last entry: {seen['last']}"
        )
        style = _colour_of(state.term) + (" hollow" if state.role in _HOLLOW else "")
        self._bar(x, _WIDTHS.get(state.role, 6), time, until, style, title)
        if before is None or (before.role, before.term) != (state.role, state.term):
            role = "" if state.role == "follower" else f"{state.role}, "
            self._say(server, time, f"{server}: {role}term {state.term}", "role")
        elif seen["commit"] > before.seen["commit"]:
            self._say(server, time, f"={seen['commit']}")

    def draw_messages(self) -> None:
        """
        Draw an arrow for each message.

        Routine messages, such as heartbeats, get a pale arrow with no label.
        """
        for message in self._recording.messages:
            is_here = self._is_seen(message.sent, _end_of(message))
            if is_here and self._have_lanes(message.sender, message.receiver):
                self._draw_message(message)

    def _draw_message(self, message: Message) -> None:
        x1 = self._lanes[message.sender]
        x2 = self._lanes[message.receiver]
        side = 10 if x1 < x2 else -10
        x1 = x1 + side
        x2 = x2 - side
        y1 = self._y(message.sent)
        y2 = self._y(_end_of(message))
        is_there = message.arrived is not None and message.arrived <= self._last
        if not is_there:
            x2 = (x1 + x2) / 2
        kind, words = message_label(message)
        colour = _colour_of(getattr(message.content, "term", None))
        style = f"{colour} {kind}" if words else f"{colour} {kind} pale"
        title = _details(message)
        line = self._line(x1, y1, x2, y2, style, title)
        if is_there:
            line.set("marker-end", "url(#head)")
        elif message.arrived is None and not message.is_under_way:
            self._cross(x2, y2, title)
        if words:
            places = [
                (x1 + (x2 - x1) * share, y1 + (y2 - y1) * share + lift, 0.5)
                for share in (0.25, 0.4, 0.55, 0.7)
                for lift in (-3, 10)
            ]
            self._label(words, places)

    def draw_requests(self) -> None:
        """Draw each client request, from its start to its response."""
        #: When each client sent its next request, by which time it had abandoned this
        #: one.
        gave_up: dict[str, float] = {}
        for request in reversed(self._requests):
            client = _client_of(request)
            returned = request.returned
            x = self._lanes[client]
            until = returned or gave_up.get(client)
            gave_up[client] = request.invoked
            if not self._is_seen(request.invoked, until):
                continue
            is_done = isinstance(request.outcome, Applied | Read)
            style = "none" if is_done else "none hollow"
            self._bar(x, 7, request.invoked, until, style, str(request))
            for time, text in (
                (request.invoked, f"{_request_label(request)} at {request.server}"),
                (returned or inf, _response_label(request)),
            ):
                if self._is_seen(time, time):
                    y = self._y(time) + 4
                    self._label(text, ((x + 14, y, 0), (x + 14, y + 12, 0)))

    def finished(self) -> str:
        """Return the finished diagram as SVG text."""
        self._svg.append(self._words)
        indent(self._svg, "")
        return tostring(self._svg, "unicode") + "\n"


def _colour_of(term: int | None) -> str:
    return "none" if term is None else f"t{term % len(_COLOURS)}"


def _client_of(request: Operation) -> str:
    return request.client.partition(".")[0]


def _request_label(request: Operation) -> str:
    """Return a short label for a request."""
    match request.request:
        case ReadLevel() as level:
            return f"read {request.key} ({level.value})"
        case Set(pairs=((key, value),)):
            # Large values are padded with dots.
            return f"set {key}={value.rstrip('.')[:9]}"
        case Delete():
            return f"delete {request.key}"
        case other:
            return f"{type(other).__name__.lower()} {request.key}"


def _response_label(request: Operation) -> str:
    match request.outcome:
        case Applied(index=index):
            return f"done at {index}"
        case Read(found=found):
            return f"is {found.value.rstrip('.')[:9]}" if found else "not found"
        case Refusal(is_unknown=is_unknown):
            return "unknown" if is_unknown else "refused"
        case _:
            return "no answer"


def _end_of(message: Message) -> float:
    """
    Return the time at which a message's arrow ends.

    This is the arrival time, or 1 ms after sending if the message was lost, or infinity
    if it is still in flight.
    """
    if message.arrived is None:
        return inf if message.is_under_way else message.sent + 0.001
    return message.arrived


def _details(message: Message) -> str:
    """Return the tooltip of a message: its times, and the fields that are set."""
    content = message.content
    arrived = "never" if message.arrived is None else f"at {message.arrived:.4f} s"
    lines = [
        f"{type(content).__name__} from {message.sender} to {message.receiver}",
        f"sent at {message.sent:.4f} s, handled {arrived}",
    ]
    for one in getattr(type(content), "__attrs_attrs__", ()):
        if (value := getattr(content, one.name)) is not None:
            lines.append(f"{one.name}: {value!s:.160}")
    return "\n".join(lines)
