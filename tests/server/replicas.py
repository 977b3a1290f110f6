"""A model of a replica's data."""

from typing import TYPE_CHECKING

from attrs import evolve, frozen
from msgspec.structs import replace

from hraftd.interfaces import TermStart
from hraftd.raft.messages import Position
from hraftd.server.identity.comparison import decode_recovery, encode_recovery
from hraftd.server.identity.lineage import LogSummary

if TYPE_CHECKING:
    from random import Random


@frozen
class Disk:
    """A node's data, and for the judge, a random number for each committed entry."""

    log: LogSummary
    entries: frozenset[float] = frozenset()

    def write(self, rng: Random) -> Disk:
        """Commit an entry in a new term, as any copy of this disk might."""
        term, index = self.log.end
        start = TermStart(term + 1, index + 1, term, rng.getrandbits(31))
        starts = *self.log.starts, start
        log = replace(self.log, end=start.first, committed=start.first, starts=starts)
        return Disk(log, self.entries | {rng.random()})

    def recover(self, rng: Random, *, is_source: bool = True) -> Disk:
        """Recover with any clock and bump."""
        end = self.log.end
        cluster = f"id.{end.term}.{end.last_index}"
        if is_source:
            end = Position(*(it + rng.randrange(1, 10**6) for it in end))
            cluster += f".{end.last_index}.{rng.getrandbits(32):x}"
        recovery = decode_recovery(encode_recovery(cluster, self.log))
        log = LogSummary(end, end).of_node(cluster, is_voter=True, recovery=recovery)
        return evolve(self, log=log)


FIRST = Disk(LogSummary(Position(1, 1), Position(1, 1), cluster_id="id"))
