"""
How new nodes agree on a *founder*, the node that creates the cluster.

All nodes are started without data and with the same command, which specifies the
expected number of nodes. Each node repeatedly asks the others which node they have
*promised* to follow, and applies these rules:

1. A node that sees the expected number of nodes, itself included, and has the lowest id
   among them *nominates* itself as founder: it promises to follow itself.
2. A node that sees a nominee promises to follow it. If there are several nominees, it
   chooses the one with the lowest id.
3. A nominee that has promises from the expected number of nodes, itself included,
   *starts the cluster*. The others join it as they would join any cluster, and it
   accepts commands only when they have done so
   (:mod:`hraftd.server.identity.formation`).
4. A nominee that sees another nominee with a lower id withdraws, and promises to follow
   that node instead. It never nominates itself again, so the nodes that followed it
   also switch to that node.

With etcd's flags the members are known in advance, so the founder lists all of them as
voters at once (:mod:`hraftd.node.joining.unstarted`).

A node that finds an existing cluster joins it instead. An address that does not respond
may belong to such a cluster, so while there is one, a node applies the rules only after
a grace period. If that cluster takes even longer to come back, there are two clusters,
which :mod:`hraftd.node.joining.other_clusters` reports. For an address that accepts
connections but does not report its status, the joiner waits without a limit. It also
waits if a recovered node has announced itself, since that node has the cluster's data.

A node reveals its promise only after writing it to disk. Two clusters cannot form as
long as fewer than twice the expected number of nodes are started, because both founders
would need a promise from the same node. That node switches to the second founder only
after the first has withdrawn (rule 4), and a founder that has withdrawn never starts a
cluster.

The process always terminates, since a node only ever switches to a founder with a lower
id. But if a founder is lost after other nodes have promised to follow it and before
they have joined its cluster, those nodes wait for it. They must not choose another
founder on their own, because the lost founder may have started the cluster and may come
back. Only an operator can know that it is permanently lost. The operator can then start
a node with the same id and no data. Because the others have promised to follow that id,
the new node nominates itself even if its id is not the lowest, and they follow it (see
:class:`hraftd.server.problems.SilentFounder`).

A promise identifies a founder by its id and by a random number that the founder chose
when it nominated itself. So if two nodes have the same id, whether by mistake or
because one replaced the other, the promises made to them are never counted together.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Collection, Mapping, Sequence
    from random import Random

    from hraftd.raft.configuration import Server
    from hraftd.server.raft_server import RaftServer

#: The promise of a participating node that has not chosen a founder yet.
UNDECIDED = ""

#: Seconds for which nodes that could form a cluster wait for a silent address.
GRACE_SECONDS = 10.0

#: Seconds between a recovered node's attempts to reach its ``--join`` addresses.
ANNOUNCE_SECONDS = 0.5
#: Seconds for which a new node listens for such an attempt before it applies the rules.
LISTEN_SECONDS = 0.75


def node_of(promise: str) -> str:
    """Return the id of the founding node named in a bootstrap promise."""
    return promise.partition("/")[0]


def next_promise(name: str, mine: str, seen: Mapping[str, str], expected: int) -> str:
    """
    Choose the node that this node should support as the new cluster's founder.

    The result may be the same as its current choice.

    :param name: the value that identifies this node if it nominates itself: its id, a
        slash and its random number.
    :param mine: this node's current promise, or :data:`UNDECIDED`.
    :param seen: the promises of the other participating nodes, by node id.
    """
    me = node_of(name)
    standing = [promise for node, promise in seen.items() if node_of(promise) == node]
    if mine == UNDECIDED:
        if standing:
            return min(standing)
        # Others may have promised to follow an earlier node with this id, whose data
        # was lost.
        should_stand = me == min([me, *seen]) or me in map(node_of, seen.values())
        return name if should_stand and len(seen) + 1 >= expected else UNDECIDED
    if node_of(mine) == me:
        return min([mine, *standing])
    chosen = seen.get(node_of(mine)) or mine
    # Never adopt a promise to another node with our id: we would mistake it for a
    # promise to ourselves.
    return mine if node_of(chosen) == me else chosen


class Bootstrap:
    """One node's state while new nodes agree on which of them creates the cluster."""

    def __init__(
        self, server: RaftServer, me: Server, expected: int, rng: Random
    ) -> None:
        """
        Join the bootstrap process, resuming from the choice of founder saved on disk.

        :param expected: how many nodes have to take part.
        :param rng: generates the random number that distinguishes this node from any
            other node with the same id.
        """
        self._server = server
        self._me = me
        self._expected = expected
        self._name = f"{me.id}/{rng.getrandbits(64):016x}"
        #: When this node first saw enough nodes, or a promise, to apply the rules.
        self._ready_at: float | None = None
        server.health.take_part_in_founding()

    @property
    def is_ready(self) -> bool:
        """Whether :meth:`holds_back` has seen enough nodes to begin a grace period."""
        return self._ready_at is not None

    def holds_back(
        self, seen: Mapping[str, str], silent: Collection[str], now: float
    ) -> bool:
        """
        Return whether to wait for silent addresses instead of applying the rules.

        The grace period begins when a cluster could be formed, so that a node which
        started long before the others has not used it up.

        :param seen: as for :meth:`consider`.
        :param silent: the addresses whose cluster, if any, is unknown.
        """
        if self._ready_at is None:
            if len(seen) + 1 < self._expected and not any(seen.values()):
                return False
            self._ready_at = now
        return bool(silent) and now < self._ready_at + GRACE_SECONDS

    async def consider(
        self, seen: Mapping[str, str], others: Sequence[Server] = ()
    ) -> bool:
        """
        Apply the rules in the module docstring to the other nodes' latest promises.

        :param seen: the promises of the other participating nodes, by node id.
        :param others: the other voters with which the cluster would start.
        :return: whether this node has started the cluster.
        """
        mine = self._server.health.founder
        if mine is None:
            return False
        promises = 1 + list(seen.values()).count(mine)
        if node_of(mine) == self._me.id and promises >= self._expected:
            self._server.bootstrap(self._me, *others, expect=self._expected)
            self._server.wake()
            return True
        promise = next_promise(self._name, mine, seen, self._expected)
        if promise != mine:
            await self._server.promise(promise)
        return False
