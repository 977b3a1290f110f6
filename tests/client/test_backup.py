"""Streaming backups and restores, against scripted nodes."""

from io import BytesIO
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any

import pytest
from twisted.internet.defer import CancelledError, Deferred
from twisted.logger import globalLogPublisher

from hraftd.client import NotAllowed, OutcomeUnknown, Refused, Restored, Unavailable
from tests.client import HEAD, LOST, SILENT, A, B, FakeResponse, World, busy, chunk
from tests.client.scripts import FORBIDDEN
from tests.tools.backups import backup_of

if TYPE_CHECKING:
    from pathlib import Path

END = b"0\r\n\r\n"

BACKUP = backup_of(b"one", b"two")

NO_ROOM = FakeResponse(503, {"error": "no room", "code": "unavailable"})


def serving(what: Any) -> Any:
    """Return a handler that serves ``/status``, and ``what`` for other requests."""

    def answer(asked: Any) -> Any:
        if asked.target == "/status":
            return FakeResponse(200, {"role": "leader"})
        return what(asked) if callable(what) else what

    return answer


def test_backup_skips_a_node_with_a_hung_disk() -> None:
    world = World(A, B)
    hung = {"me": {"id": "a"}, "slow": [{"problem": "hung_disk", "id": "a"}]}
    world[A].otherwise = FakeResponse(200, hung)
    world[B].otherwise = serving(HEAD + chunk(BACKUP) + END)
    assert world.result_of(world.client.backup(lambda piece: None)) == len(BACKUP)


@pytest.mark.parametrize("others_say", [None, "there is no leader"])
@pytest.mark.parametrize("order", [(A, B), (B, A)])
def test_backup_skips_a_removed_node(order: tuple[str, str], others_say: str) -> None:
    world = World(*order)
    world[A].otherwise = FakeResponse(200, {"role": "removed", "leaderless": "removed"})
    backup = serving(HEAD + chunk(BACKUP) + END)
    status = FakeResponse(200, {"role": "follower", "leaderless": others_say})
    world[B].otherwise = lambda one: status if one.target == "/status" else backup(one)
    assert world.result_of(world.client.backup(lambda piece: None)) == len(BACKUP)


def test_denial_fails_a_backup_only_if_no_node_has_another_reason() -> None:
    world = World(A, B)
    world[A].otherwise, world[B].otherwise = serving(FORBIDDEN), serving(NO_ROOM)
    with pytest.raises(Unavailable, match="no room"):
        world.result_of(world.client.backup(len))
    snapshot_busy = FakeResponse(503, {**NO_ROOM.content, "cause": "snapshot_busy"})
    answers = [snapshot_busy, FORBIDDEN]
    world[B].otherwise = serving(lambda _: answers.pop(0))
    with pytest.raises(NotAllowed):
        world.result_of(world.client.backup(len), 1)


@pytest.mark.parametrize("cluster", ["ours", "other"])
def test_backup_goes_on_only_to_nodes_of_the_same_cluster(cluster: str) -> None:
    world = World(A, B)
    status = FakeResponse(200, {"cluster": "ours"}, {"Hraftd-Cluster": "ours"})
    world[A].otherwise = lambda one: status if one.target == "/status" else NO_ROOM
    world[B].script.append(FakeResponse(200, {"cluster": cluster}))
    world[B].otherwise = HEAD + chunk(BACKUP) + END
    if cluster == "ours":
        assert world.result_of(world.client.backup(len)) == len(BACKUP)
    else:
        with pytest.raises(Unavailable, match="no room"):
            world.result_of(world.client.backup(len))


def test_backup_file_is_synced_outside_the_reactors_thread(tmp_path: Path) -> None:
    world, jobs, path = World(A), [], tmp_path / "backup"
    pool = SimpleNamespace(callInThreadWithCallback=lambda *job: jobs.append(job))
    world.clock.getThreadPool = lambda: pool
    world.clock.callFromThread = lambda function, *arguments: function(*arguments)
    world[A].otherwise = serving(HEAD + chunk(BACKUP) + END)
    backup = world.client.backup(path)
    world.until(lambda: bool(jobs), 1)
    assert not path.exists()
    [(report, work)] = jobs
    report(True, work())
    assert world.result_of(backup) == len(BACKUP)
    assert path.read_bytes() == BACKUP


def test_backup_waits_for_a_slow_consumer() -> None:
    """Neither the next chunk nor the end is delivered until the consumer is ready."""
    world = World(A)
    world[A].otherwise = serving(HEAD + chunk(BACKUP))
    writing: list[Deferred[None]] = []

    def write(piece: bytes) -> Deferred[None]:
        writing.append(Deferred())
        return writing[-1]

    backup = world.client.backup(write)
    # Much longer than a node may stay silent: here the consumer is the slow one.
    world.pass_time(100)
    assert len(writing) == 1
    world[A].open[-1].say(END)
    world.pass_time()
    assert not backup.called
    writing[0].callback(None)
    assert world.result_of(backup) == len(BACKUP)


@pytest.mark.parametrize("end", ["lost", "silent"])
def test_truncated_backup_is_an_error(end: str) -> None:
    world = World(A)
    world[A].otherwise = serving(HEAD + chunk(BACKUP))
    backup = world.client.backup(lambda piece: None, timeout=5)
    world.pass_time(1)
    if end == "lost":
        world[A].open[-1].say(LOST)
    with pytest.raises(Unavailable):
        world.result_of(backup, 5.5)
    world.pass_time()
    assert not [one for one in world[A].open if one.data]


def test_only_an_intact_backup_replaces_the_previous_one(tmp_path: Path) -> None:
    """A proxy may end a response normally although the node has broken it off."""
    (path := tmp_path / "backup").write_bytes(previous := backup_of(b"old"))
    world = World(A)
    truncated = (BACKUP[:end] for end in range(0, len(BACKUP), 3))
    for body in *truncated, BACKUP[:-1], BACKUP[:-1] + b"!", BACKUP * 2, b"OK\n":
        headers = {"Content-Type": "application/octet-stream"}
        world[A].otherwise = FakeResponse(200, body, headers)
        with pytest.raises(Unavailable, match="backup"):
            world.result_of(world.client.backup(path, endpoint=A))
        assert [it.read_bytes() for it in tmp_path.iterdir()] == [previous]
    world[A].otherwise = FakeResponse(200, BACKUP, {"Content-Type": "text/html"})
    world.result_of(world.client.backup(path, endpoint=A))
    assert path.read_bytes() == BACKUP


def test_cancelling_a_backup_closes_the_connection() -> None:
    """The node holds on to a snapshot for as long as a backup is running."""
    world = World(A)
    world[A].otherwise = serving(HEAD + chunk(BACKUP))
    backup = world.client.backup(lambda piece: None)
    world.pass_time(1)
    connection = world[A].open[-1]
    backup.cancel()
    with pytest.raises(CancelledError):
        world.result_of(backup)
    world.pass_time()
    assert not connection.is_open


def test_backup_raises_refused_on_404_and_unavailable_on_503() -> None:
    """The node responds with 404 and 503 respectively."""
    world = World(A)
    world[A].otherwise = serving(FakeResponse(404, {"error": "nothing"}))
    with pytest.raises(Refused):
        world.result_of(world.client.backup(lambda piece: None))
    world[A].otherwise = serving(busy(2))
    with pytest.raises(Unavailable) as raised:
        world.result_of(world.client.backup(lambda piece: None))
    assert raised.value.retry_after == 2


def test_restore_is_streamed_to_a_reachable_node() -> None:
    """It is sent in chunks of bounded size, and the node forwards it to the leader."""
    world = World(B, A)
    del world.network.sites[B]
    world[A].otherwise = serving(FakeResponse(200, {"index": 9, "keys": 2}))
    body = b"0123456789abcdef" * 20_000
    file = BytesIO(body)
    sizes: list[int] = []

    def read(size: int) -> bytes:
        sizes.append(size)
        return file.read(size)

    assert world.result_of(world.client.restore(read)) == Restored(9, 2)
    assert world[A].asked[-1].target == "/restore?forward=true"
    assert world[A].asked[-1].body == body
    assert max(sizes) <= 65536


@pytest.mark.parametrize("option", ["allow_other_cluster", "resume_ttls"])
def test_option_of_a_restore_reaches_the_node(option: str) -> None:
    world = World(A)
    world[A].otherwise = serving(FakeResponse(200, {"index": 9, "keys": 2}))
    world.result_of(world.client.restore(BytesIO(b"all").read, **{option: True}))
    assert world[A].asked[-1].target == f"/restore?{option}=true&forward=true"


@pytest.mark.parametrize(
    ("bump", "error"), [(-1, ValueError), (1.5, TypeError), (True, TypeError)]
)
def test_invalid_bump_is_not_sent(bump: Any, error: type[Exception]) -> None:
    world = World(A)
    with pytest.raises(error, match="bump_index"):
        world.result_of(world.client.restore(BytesIO(b"x").read, bump_index=bump))
    assert not world[A].asked


@pytest.mark.parametrize(
    ("answer", "error"),
    [
        (LOST, OutcomeUnknown),
        (SILENT, OutcomeUnknown),
        (FakeResponse(504, {"error": "unknown"}), OutcomeUnknown),
        (FakeResponse(200, {"index": 9}), OutcomeUnknown),
        (busy(), Unavailable),
        (FakeResponse(421, {"error": "not the leader"}), Unavailable),
        (FakeResponse(400, {"error": "damaged"}), Refused),
        (FakeResponse(409, {"error": "overtaken"}), Refused),
    ],
)
def test_uploaded_restore_has_an_unknown_outcome_unless_confirmed_or_rejected(
    answer: Any, error: type[Exception]
) -> None:
    world = World(A)
    world[A].otherwise = serving(answer)
    with pytest.raises(error):
        world.result_of(world.client.restore(BytesIO(b"all").read, timeout=5), 6)


def test_partially_uploaded_restore_is_reported_as_a_definite_failure() -> None:
    """The connection may break or stall, or reading the source may fail."""
    world = World(A)
    world[A].otherwise = serving(SILENT)
    never: Deferred[bytes] = Deferred()
    pieces = [b"half", never]
    restore = world.client.restore(lambda size: pieces.pop(0), timeout=5)
    world.pass_time(1)
    world[A].open[-1].say(LOST)
    with pytest.raises(Unavailable):
        world.result_of(restore, 1)
    pieces = [b"half", Deferred()]
    with pytest.raises(Unavailable, match="stalled"):
        world.result_of(world.client.restore(lambda size: pieces.pop(0), timeout=5), 6)

    def read(size: int) -> bytes:
        raise OSError("disk error")

    with pytest.raises(OSError, match="disk error"):
        world.result_of(world.client.restore(read))
    assert not [asked for asked in world.asked if asked.method == "POST"]


@pytest.mark.parametrize("is_cancelled", [True, False])
def test_cancelled_or_rejected_restore_logs_no_error(is_cancelled: bool) -> None:
    """
    If a restore is cancelled, or a node rejects it early, the wait for the next chunk
    is cancelled too, and nothing is logged.
    """
    world = World(A)
    world[A].otherwise = serving(SILENT)
    stopped: list[Any] = []
    pieces = [b"first", Deferred(stopped.append)]
    restoring = world.client.restore(lambda _: pieces.pop(0))
    world.pass_time()
    connection = world[A].open[-1]
    logged: list[Any] = []
    globalLogPublisher.addObserver(logged.append)
    try:
        if is_cancelled:
            restoring.cancel()
            expected: Any = CancelledError
        else:
            connection.say(FakeResponse(400, {"error": "this is no backup"}))
            expected = Refused
        with pytest.raises(expected):
            world.result_of(restoring)
        world.pass_time()
        assert not connection.is_open
    finally:
        globalLogPublisher.removeObserver(logged.append)
    assert len(stopped) == 1
    assert [one for one in logged if "log_failure" in one] == []
