"""
The order in which waiting work is served.

Work belongs to *flows*, such as a connection or a kind of request. The flows take turns
and get equal shares of the cost (deficit round robin), so a flood delays mainly itself.

Within a flow the oldest work goes first, for as long as all callers keep waiting. But
if the wait grows until callers give up, the oldest are about to give up too, and
serving them would waste the node's whole capacity. So for each caller that leaves, a
flow serves its newest work once (adaptive LIFO), unless it has to keep its order.
"""

from __future__ import annotations

from collections import OrderedDict
from typing import TYPE_CHECKING

from attrs import define, field

if TYPE_CHECKING:
    from collections.abc import Hashable


#: After this many of the newest items, the oldest goes next. So a caller that is
#: more patient than the crowd is served soon after it has outlasted them.
_NEWEST_IN_A_ROW = 15


@define(eq=False)
class _Flow[Item]:
    name: Hashable
    is_ordered: bool
    #: The cost of each item, oldest first. A flow without items is deleted.
    costs: OrderedDict[Item, int] = field(factory=OrderedDict)
    #: The cost that the flow has been served beyond its share.
    debt: int = 0
    #: How many of the newest items are due to go first, and how many just have.
    newest_due: int = 0
    newest_served: int = 0

    def next_item(self) -> Item:
        if self.newest_due and self.newest_served < _NEWEST_IN_A_ROW:
            self.newest_due -= 1
            self.newest_served += 1
            return next(reversed(self.costs))
        self.newest_served = 0
        return next(iter(self.costs))


@define(eq=False)
class FairQueue[Item]:
    """Waiting items, which must be hashable and distinct."""

    #: The cost that a flow is served in each round.
    _quantum: int = 1
    #: Whether a flow that had nothing waiting is served next, instead of last.
    _new_flows_first: bool = False
    #: By name, starting with the flow that goes next.
    _flows: OrderedDict[Hashable, _Flow[Item]] = field(factory=OrderedDict, init=False)
    _flow_of: dict[Item, _Flow[Item]] = field(factory=dict, init=False)

    def __len__(self) -> int:
        return len(self._flow_of)

    def count(self, name: Hashable) -> int:
        """Return how many items of this flow are waiting."""
        flow = self._flows.get(name)
        return 0 if flow is None else len(flow.costs)

    def add(
        self, item: Item, name: Hashable, cost: int = 1, *, is_ordered: bool = False
    ) -> None:
        """
        Add an item to the flow with the given name.

        :param is_ordered: whether the flow's items must never overtake each other.
        """
        if (flow := self._flows.get(name)) is None:
            flow = self._flows[name] = _Flow(name, is_ordered)
            self._flows.move_to_end(name, last=not self._new_flows_first)
        self._flow_of[item] = flow
        flow.costs[item] = cost

    def pop(self) -> tuple[Item, int]:
        """Remove the next item, and return it with its cost."""
        if len(self._flows) == 1:
            # The usual case needs no rotation.
            [flow] = self._flows.values()
            flow.debt %= self._quantum
        else:
            while (flow := next(iter(self._flows.values()))).debt >= self._quantum:
                flow.debt -= self._quantum
                self._flows.move_to_end(flow.name)
        item = flow.next_item()
        cost = flow.costs[item]
        flow.debt += cost
        self.remove(item)
        return item, cost

    def abandon(self, item: Item) -> None:
        """Remove an item whose caller has given up."""
        flow = self._flow_of[item]
        self.remove(item)
        if not flow.is_ordered:
            flow.newest_due = min(flow.newest_due + 1, len(flow.costs))

    def remove(self, item: Item) -> None:
        """Remove an item without affecting the order of the others."""
        flow = self._flow_of.pop(item)
        del flow.costs[item]
        if not flow.costs:
            del self._flows[flow.name]
