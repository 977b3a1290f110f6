"""Tells a failed history in words, and on a page that steps through it."""

import re
from collections.abc import Iterator
from contextlib import suppress
from html import escape
from importlib.resources import files
from itertools import groupby
from string import Template
from textwrap import fill, indent, shorten
from typing import Any

from attrs import frozen

from hraftd.course.host import InstallSnapshot, Snapshot
from hraftd.course.judging import membership, snapshots
from hraftd.course.judging.rules import MEMBERSHIP_STEP, RULES, Broken
from hraftd.course.judging.turns import (
    Disk,
    Message,
    Turn,
    common_length,
    label,
    label_members,
    label_request,
    label_snapshot,
)
from hraftd.course.marking.cluster import HANDLERS
from hraftd.course.marking.examiner import Run
from hraftd.course.program import say
from hraftd.raft.messages import Entry, RequestVote

_RULES = RULES | snapshots.RULES | membership.RULES

#: The events with which a client or an administrator asks for something.
_REQUESTS = ("command", "read", "add", "remove")

#: The events that replace much of what a server knows.
_UPHEAVALS = ("crash", "InstallSnapshot", "InstallSnapshotResponse")

#: A story of more than this many events points out its key events.
_LONG_STORY = 15
#: How many events it points out.
_KEY_EVENTS = 5

#: A set of names, whose own order changes from one process to the next.
_SET_OF_NAMES = re.compile(r"(?<=\{)'\w+'(?:, '\w+')+(?=\})")

#: So does the address in an object's representation.
_ADDRESS = re.compile(r" at 0x[0-9a-fA-F]+")

#: Each explanation is shown if the story contains its key.
_NOTATION = {
    "->": '"a -> b" is a message arriving. 2t4 is the entry at index 2, of term 4.',
    "after": """"after 1t1: 2t4; commit 1" is an AppendEntries, with its preceding
        entry, its entries ("-" for none) and its leader_commit.""",
    "lost": "A lost message does not arrive within this story.",
    ", snapshot through": """A yes to a snapshot is a response with the request's own
        term.""",
}

#: How many events are shown of a stretch that is too long to tell, such as a calm.
_EXCERPT = 10

#: The most lines that are shown of what a server printed in one turn.
_PRINTED_LINES = 10
#: The width of a paragraph.
_PARAGRAPH_WIDTH = 88
#: The greatest width of a value.
_VALUE_WIDTH = 80

_EVENTS = {
    "start": "{} starts",
    "timer": "{}'s timer fires",
    "crash": "{} crashes and restarts",
    "command": "a client sends {} {}",
    "read": "a client reads at {}",
    "compact": "{} is told to compact its log",
    "add": "{} is asked to add {}",
    "remove": "{} is asked to remove {}",
    "leave": "{} is cut off for good",
}


@frozen
class _Scene:
    """A turn that is told: its server, its text, and all disks after it."""

    server: str
    text: str
    disks: dict[str, Disk]
    #: Whether it happens to the culprit, or is an unusual event before a failed calm.
    is_suspect: bool


def _describe_event(turn: Turn) -> str:
    event = turn.event
    message = turn.message
    if message is None:
        return _EVENTS[event.kind].format(
            event.server, event.subject or turn.command.decode()
        )
    request = message.request
    if isinstance(request, RequestVote):
        asked = f"{'pre-vote' if request.pre_vote else 'vote'} in term {request.term}?"
        details = f" log ends with {request.last_log_index}t{request.last_log_term}"
    elif isinstance(request, InstallSnapshot):
        asked = f"term {request.term}, {label_snapshot(request.snapshot)}"
        details = ""
    else:
        asked = f"term {request.term}, {label_request(request)}"
        if event.lost_entries:
            asked += " (the rest is lost)"
        details = f"; commit {request.leader_commit}"
    route = f"{message.sender} -> {event.server}"
    if message.response:
        return f'{route}: {_describe_response(message)} to "{asked}"'
    return f"{route}: {asked}{details}"


def _describe_response(message: Message) -> str:
    return f"{'yes' if message.is_yes else 'no'} (term {message.response.term})"


def _describe_effects(turn: Turn, old: Disk, lost: list[Message]) -> Iterator[str]:
    """Yield a phrase for each thing that a server has done in a turn."""
    new = turn.disk
    if (old.current_term, old.voted_for) != (new.current_term, new.voted_for):
        yield f"saves term {new.current_term}, vote {new.voted_for}"
    yield from _describe_log_change(old, new)
    yield from _describe_applied(turn, old)
    if turn.answered:
        yield "answers a read"
    one_of_each_kind = {sent.kind: sent for sent in turn.sent}
    for kind, sent in one_of_each_kind.items():
        missed = ", ".join(message.receiver for message in lost if message.kind == kind)
        if sent.response:
            yield f"says {_describe_response(sent)}" + (" [lost]" if missed else "")
        else:
            yield f"sends {kind}" + (f" [lost: {missed}]" if missed else "")


def _describe_log_change(old: Disk, new: Disk) -> Iterator[str]:
    if new.saved.snapshot != old.saved.snapshot:
        log = f"the log {label(*new.saved.log)}" if new.saved.log else "an empty log"
        yield f"saves a {label_snapshot(new.saved.snapshot)}, and {log}"
        return
    unchanged = common_length(old, new)
    if deleted := old.log[unchanged:]:
        yield f"deletes {label(*deleted)}"
    if appended := new.log[unchanged:]:
        yield f"appends {label(*appended)}"


def _describe_applied(turn: Turn, old: Disk) -> Iterator[str]:
    for kind, group in groupby(turn.applied, type):
        applied: list[Any] = list(group)
        if kind is not Snapshot:
            yield f"applies {label(*applied)}"
        elif old.saved.snapshot != turn.disk.saved.snapshot == applied[-1]:
            yield "loads that snapshot"
        elif applied[-1].last_index:
            yield f"loads a {label_snapshot(applied[-1])}"


def _excerpts(run: Run) -> list[range]:
    """Return the positions of the turns to tell, as stretches that may overlap."""
    turns = run.cluster.turns
    calm_start = run.calm_start
    if run.broken and run.broken.rule == "repeat":
        # A history that cannot be repeated is not shortened, so only its end is told.
        return [range(max(0, len(turns) - _EXCERPT), len(turns))]
    if calm_start is None:
        return [range(len(turns))]
    # A calm repeats itself. It is told from its start, and again from its last client.
    clients = [i for i, it in enumerate(turns) if it.event.kind in _REQUESTS]
    last_client = max([calm_start, *clients])
    return [range(calm_start + _EXCERPT), range(last_client, last_client + _EXCERPT)]


def _scenes(run: Run) -> Iterator[_Scene]:
    """Replay a history to see what it prints, and yield the turns that are told."""
    cluster = run.new_cluster()
    turns = run.cluster.turns
    excerpts = _excerpts(run)
    disks = dict(cluster.judge.disks)
    arrived = {(turn.event.server, turn.event.message_id) for turn in turns}
    for position, turn in enumerate(turns[: excerpts[-1].stop]):
        with run.program.captured() as output, suppress(Broken):
            cluster.play(turn.event)
        me = turn.event.server
        is_last = turn is turns[-1]
        printed = output.getvalue()
        lost = [sent for sent in turn.sent if (sent.receiver, sent.id) not in arrived]
        effects = list(_describe_effects(turn, disks[me], [] if is_last else lost))
        if run.calm_start and turn.timer:
            effects.append(f"sets its timer to {turn.timer:.2f} s")
        disks = disks | {me: turn.disk}
        is_plain_start = turn.event.kind == "start" and not is_last and not printed
        if is_plain_start or not any(position in excerpt for excerpt in excerpts):
            continue
        text = _describe_event(turn)
        if position == run.calm_start:
            text += " (the faults have ended)"
        if position > 0 and position == excerpts[0].start:
            text += " (earlier events are left out)"
        if effects:
            text += f"\n  {me} {'; '.join(effects)}"
        for line in printed.splitlines()[:_PRINTED_LINES]:
            text += f"\n  | {line}"
        if run.calm_start and any(position == excerpt[-1] for excerpt in excerpts):
            text += "\n(time passes)"
        if run.calm_start:
            kinds = *_UPHEAVALS, "compact", "add", "remove", "leave"
            is_suspect = turn.event.kind in kinds and position in excerpts[0]
        else:
            is_suspect = me == turns[-1].event.server
        yield _Scene(me, text, disks, is_suspect)


def _key_events(scenes: list[_Scene]) -> list[int]:
    """Return the numbers of the events with which to begin reading a long story."""
    numbers = [number for number, scene in enumerate(scenes, 1) if scene.is_suspect]
    return numbers[-_KEY_EVENTS:] if len(scenes) > _LONG_STORY else []


def _paragraph(text: str) -> str:
    return fill(" ".join(text.split()), _PARAGRAPH_WIDTH)


def _notation(run: Run, story: str) -> str:
    texts = [text for key, text in _NOTATION.items() if key in story]
    if run.step >= MEMBERSHIP_STEP and "->" in story:
        founders = label_members(run.cluster.founders)
        texts += ["2t4{a,b} holds a configuration.", f"The first one is {founders}."]
    return " ".join(texts)


def _describe_value(value: object) -> str:
    if isinstance(value, list) and all(isinstance(each, Entry) for each in value):
        return f"[{label(*value)}]"
    if isinstance(value, Snapshot):
        members = label_members(value.members) if value.members else ""
        return f"{value.last_index}t{value.last_term}{members}"
    if isinstance(value, dict) and all(isinstance(key, str) for key in value):
        value = dict(sorted(value.items()))  # It may have been filled from a set.
    text = _SET_OF_NAMES.sub(
        lambda it: ", ".join(sorted(it[0].split(", "))), repr(value)
    )
    text = _ADDRESS.sub("", text)
    if isinstance(value, set) and value:
        # A set's own order changes from one process to the next.
        text = "{" + ", ".join(sorted(map(repr, value))) + "}"
    return shorten(text, _VALUE_WIDTH, placeholder=" ...")


def _suspects(run: Run) -> list[str]:
    """Return the student's methods that are likeliest to have broken the rule."""
    assert run.broken
    last = run.cluster.turns[-1].event
    suspects = list(run.broken.suspects)
    if run.calm_start:
        calm = run.cluster.turns[run.calm_start :]
        kinds = [turn.event.kind for turn in calm]
        if "InstallSnapshot" in kinds[len(kinds) // 2 :]:  # It is sent again and again.
            suspects[:0] = "on_snapshot_response", "on_install_snapshot"
        elif "InstallSnapshot" in kinds:
            suspects += "on_install_snapshot", "on_snapshot_response"
    elif run.broken.rule != "error":  # Its traceback names the event's method.
        suspects.insert(0, HANDLERS.get(last.kind, ""))
    if last.server in run.cluster.judge.membership.deleted:
        suspects.insert(0, "on_append_entries")
    # Every event of a short history matters, and these may do their harm much later.
    for event in run.events:
        if event.kind in _UPHEAVALS and (run.calm_start or event.server == last.server):
            suspects.insert(0, HANDLERS[event.kind])
    server = run.cluster.machines[last.server].server
    if not hasattr(server, "restore"):
        suspects = ["__init__" if name == "restore" else name for name in suspects]
    return [name for name in dict.fromkeys(suspects) if hasattr(server, name)]


def _culprits(run: Run) -> list[str]:
    cluster = run.cluster
    if run.calm_start:
        return sorted({*cluster.founders, *cluster.judge.membership.committed()})
    return [cluster.turns[-1].event.server]


def _variables(run: Run) -> Iterator[str]:
    """Yield a paragraph with the final state of each culprit."""
    for name in _culprits(run):
        if variables := getattr(run.cluster.machines[name].server, "__dict__", None):
            own = [key for key in variables if key not in ("me", "peers", "host")]
            shown = ", ".join(f"{key}={_describe_value(variables[key])}" for key in own)
            yield _paragraph(f"{name} ends with {shown}")


def _verdict(run: Run, scenes: list[_Scene]) -> Iterator[str]:
    """Yield what went wrong, the rule, and where to look."""
    assert run.broken
    cluster = run.cluster
    yield run.broken.reason
    if numbers := ", ".join(map(str, _key_events(scenes))):
        yield f"Most of this story only sets the scene. Key events: {numbers}."
    judge = cluster.judge
    rule = run.broken.rule
    disks = {name: cluster.machines[name].turn.disk for name in _culprits(run)}
    has_crash = any(event.kind == "crash" for event in run.events)
    yield from map(_paragraph, snapshots.reminders(rule, disks, has_crash))
    yield from map(_paragraph, judge.membership.reminders(rule, disks))
    yield _paragraph(_RULES[rule])
    yield from map(_paragraph, run.program.hints())
    suspects = _suspects(run)
    if empty := list(run.program.empty_methods(run.step)):
        yield _paragraph(f"Still empty, but needed for this step: {', '.join(empty)}.")
    elif suspects and run.broken.rule != "limit":
        yield f"Look at {', then '.join(suspects)}."


def tell(run: Run) -> str:
    """Return the story for a terminal."""
    scenes = list(_scenes(run))
    texts = [indent(scene.text, "     ").lstrip() for scene in scenes]
    story = "\n".join(f"{number:3}  {text}" for number, text in enumerate(texts, 1))
    reason, *verdict = _verdict(run, scenes)
    parts = story, _paragraph(_notation(run, story)), reason, *_variables(run), *verdict
    return "\n\n".join(part for part in parts if part)


def debug(run: Run) -> None:
    """Replay a history in the open, so that breakpoints stop it."""
    cluster = run.new_cluster()
    with suppress(Broken):
        for turn in run.cluster.turns:
            say(f"{_describe_event(turn)}\n")
            cluster.play(turn.event)


def draw(run: Run) -> str:
    """Return a page that steps through the story."""
    story = states = ""
    scenes = list(_scenes(run))
    has_members = run.step >= MEMBERSHIP_STEP
    key_events = _key_events(scenes)
    for number, scene in enumerate(scenes, 1):
        story += '<li class="key">' if number in key_events else "<li>"
        story += f"{escape(scene.text)}</li>"
        states += "<tbody>"
        for name, disk in scene.disks.items():
            log = "".join(
                f'<span style="--term: {entry.term}">{escape(label(entry))}</span>'
                for entry in disk.saved.log
            )
            if (snapshot := disk.saved.snapshot).last_index:
                log = f"<i>{label_snapshot(snapshot)}</i> {log}"
            vote = escape(str(disk.voted_for or "-"))
            states += '<tr class="active">' if name == scene.server else "<tr>"
            states += f"<th>{name}<td>{disk.current_term}<td>{vote}"
            if has_members:
                states += f"<td>{escape(label_members(disk.members))}"
            states += f"<td>{log}"
    reason, *verdict = _verdict(run, scenes)
    page = Template(files(__package__).joinpath("story.html").read_text("utf-8"))
    return page.substitute(
        story=story,
        states=states,
        notation=escape(_notation(run, tell(run))),
        members="<th>Members" if has_members else "",
        variables=escape("\n\n".join(_variables(run))),
        reason=escape(reason),
        verdict=escape("\n\n".join(verdict)),
    )
