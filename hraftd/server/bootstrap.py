"""
How nodes without data agree on the one that begins their cluster.

All are started with the same command, which says how many there are. Each asks the
others again and again whom they have *promised* to follow, and these rules decide:

1. A node that sees the expected number of nodes, itself included, and has the lowest id
   of them, *stands*: it promises itself.
2. A node that sees one that stands promises that one, the lowest if there are several.
3. A node that stands, and has the promises of the expected number of nodes, its own
   included, *begins the cluster*. The others join it as they would join any other.
4. A node that stands, and sees a lower one that stands, promises that one instead. Then
   it will never stand again, so those that have promised it follow to the same one.

A node says whom it has promised only when that is on its disk. So there cannot be two
clusters as long as fewer than twice the expected number of nodes start: two nodes that
begin one would need a promise of the same node. That node has left the first of them
only after that one had given up, and who has given up begins no cluster.

It always ends, since each promise after the first is to a lower node. But if a node is
lost after others have promised it, and before they have joined its cluster, they wait
for it. They must not choose another one by themselves: it may have begun the cluster,
and come back. Only people know that it is lost for good. Then they can start a node
without data that has its id. It stands, whatever its id is, because others have
promised one of that name, and these follow it (:func:`advice`).

A promise names a node by its id and a number that it has drawn when it stood. So the
promises to two nodes that have the same id, one after the other or by mistake, are
never counted together.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Mapping
    from random import Random

    from hraftd.raft.configuration import Server
    from hraftd.server.raft_server import RaftServer

#: The promise of a node that takes part and has promised nobody yet.
UNDECIDED = ""


def node_of(promise: str) -> str:
    """Return the id of the node that was promised."""
    return promise.partition("/")[0]


def next_promise(name: str, mine: str, seen: Mapping[str, str], expected: int) -> str:
    """
    Return whom a node promises next; its present promise if nothing changes.

    :param name: the promise to itself that it makes if it stands: its id, a slash, and
        the number that it has drawn.
    :param mine: whom it has promised, or :data:`UNDECIDED`.
    :param seen: by the id of each other node that takes part, whom that has promised.
    """
    me = node_of(name)
    standing = [promise for node, promise in seen.items() if node_of(promise) == node]
    if mine == UNDECIDED:
        if standing:
            return min(standing)
        # Others may have promised a node of this id whose data was lost.
        is_due = me == min([me, *seen]) or me in map(node_of, seen.values())
        return name if is_due and len(seen) + 1 >= expected else UNDECIDED
    if node_of(mine) == me:
        return min([mine, *standing])
    next_one = seen.get(node_of(mine)) or mine
    # It would take a promise to another node of its own id for one to itself.
    return mine if node_of(next_one) == me else next_one


def advice(founder: str) -> str:
    """
    Return what people can do if nodes wait for a founder that does not answer.

    :param founder: its id.
    """
    return (
        f"start {founder} again; if its data is lost for good, start it with an empty "
        f"data directory, or another node with --id {founder} at its address, and with "
        "the same --expect and --join"
    )


class Bootstrap:
    """One node's part in the agreement."""

    def __init__(
        self, server: RaftServer, me: Server, expected: int, rng: Random
    ) -> None:
        """
        Take part from now on, with the promise that is on disk.

        :param expected: how many nodes have to take part.
        :param rng: draws the number of this node.
        """
        self._server = server
        self._me = me
        self._expected = expected
        self._name = f"{me.id}/{rng.getrandbits(64):016x}"
        server.take_part_in_founding()

    async def consider(self, seen: Mapping[str, str]) -> bool:
        """
        Do what follows from the answers of the others.

        :param seen: as for :func:`next_promise`.
        :return: whether this node has begun the cluster.
        """
        mine = self._server.founder
        if mine is None:
            return False
        promises = 1 + list(seen.values()).count(mine)
        if node_of(mine) == self._me.id and promises >= self._expected:
            self._server.bootstrap(self._me)
            self._server.wake()
            return True
        promise = next_promise(self._name, mine, seen, self._expected)
        if promise != mine:
            await self._server.promise(promise)
        return False
