"""
The optional methods of a storage, a state machine and the peers.

:mod:`hraftd.interfaces` describes these methods, and this is the only module that
checks whether they exist. Each is looked up once, when the server is built, so code
that wraps such a method has to do so before then.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Any

from msgspec import Struct
from twisted.internet.defer import succeed

from hraftd.interfaces import IFloorChecks, IFloorStorage

if TYPE_CHECKING:
    from collections.abc import Callable, Generator, Mapping

    from twisted.internet.defer import Deferred

    from hraftd.interfaces import IPeers, IStateMachine, IStorage, Lineage, Restoration
    from hraftd.raft.messages import Position

type ApplyInSteps = Callable[[int, bytes], Generator[None, None, object] | None]
type SaveFloors = Callable[
    [str | None, Mapping[str, Position], Lineage], Deferred[None]
]
#: Returns how many bytes a snapshot may have, given its likely size.
type MeasureRoom = Callable[[int], Deferred[int]]


class StorageCapabilities(Struct, frozen=True):
    """A storage's optional methods; ``None`` stands for a method that it lacks."""

    note_committed: Callable[[int], Deferred[None]] | None
    trim_log: Callable[[int], Deferred[None]] | None
    room_to_take: MeasureRoom | None
    room_to_receive: MeasureRoom | None
    #: Does nothing if the storage cannot keep floors.
    save_floors: SaveFloors

    @classmethod
    def of(cls, storage: IStorage) -> StorageCapabilities:
        return cls(
            note_committed=getattr(storage, "note_committed", None),
            trim_log=getattr(storage, "trim_log", None),
            room_to_take=getattr(storage, "room_to_take", None),
            room_to_receive=getattr(storage, "room_to_receive", None),
            save_floors=_save_floors_of(storage),
        )


def _save_floors_of(storage: object) -> SaveFloors:
    """Adapt the method that ``IStorage`` documents, which takes no lineage."""
    if IFloorStorage.providedBy(storage):
        return IFloorStorage(storage).save_floors
    save = getattr(storage, "save_floors", lambda *_: succeed(None))
    return lambda cluster_id, floors, _lineage: save(cluster_id, floors)


def apply_in_one_step(index: int, command: bytes) -> None:
    """Decline to apply a command in steps, so that ``apply`` is called for it."""


class MachineCapabilities(Struct, frozen=True):
    """A state machine's optional methods, with a neutral default for each."""

    apply_in_steps: ApplyInSteps
    #: Returns whether the server should take a snapshot.
    apply_no_op: Callable[[int, int], bool]
    #: ``None`` if all commands weigh the same, which saves a call for each entry.
    command_weight: Callable[[bytes], int] | None
    least_snapshot_size: Callable[[], int]
    #: Frees some of what large deletes have left, and returns whether more remains.
    free_garbage: Callable[[], bool]
    #: Returns what the state machine adds to a log index for its clients. Only the
    #: key-value store has such an offset; see :mod:`hraftd.node.kv.staged_backup`.
    index_offset: Callable[[], int]

    @classmethod
    def of(cls, machine: IStateMachine) -> MachineCapabilities:
        return cls(
            apply_in_steps=getattr(machine, "apply_in_steps", apply_in_one_step),
            apply_no_op=getattr(machine, "apply_no_op", lambda *_: False),
            command_weight=getattr(machine, "command_weight", None),
            least_snapshot_size=getattr(machine, "least_snapshot_size", lambda: 0),
            free_garbage=getattr(machine, "free_garbage", lambda: False),
            index_offset=partial(getattr, machine, "index_offset", 0),
        )


def abandon(restoration: Restoration) -> None:
    """Notify a restoration that it will never be finished, if it has that method."""
    getattr(restoration, "abandon", lambda: None)()


class PeerCapabilities(Struct, frozen=True):
    """The peers' optional methods, with a neutral default for each."""

    honours_leases: Callable[[str], bool]
    enforce_floors: Callable[[Any], None]

    @classmethod
    def of(cls, peers: IPeers) -> PeerCapabilities:
        checks_floors = IFloorChecks.providedBy(peers)
        return cls(
            honours_leases=getattr(peers, "honours_leases", lambda _: False),
            enforce_floors=(
                IFloorChecks(peers).enforce_floors if checks_floors else lambda _: None
            ),
        )
