"""The description of one bug to plant."""

from attrs import frozen


@frozen
class Mutant:
    #: A short phrase that describes the bug.
    name: str
    #: The module, the text to replace, and its replacement.
    module: str
    right: str
    wrong: str
    #: Which implementation had it, or the section that says why it matters.
    source: str
    #: The only events that its schedules may have, if the bug shows only in a rare
    #: combination of them; ``None`` to let each seed choose.
    only: tuple[str, ...] | None = None
    #: Whether all its schedules start with nodes that negotiate which of them creates
    #: the cluster; ``None`` to let each seed choose.
    agrees: bool | None = None
    #: Whether it takes complete nodes and clients (``--whole``) to find it.
    is_whole: bool = False
    #: How long the faults of such a schedule must go on, if longer than usual.
    seconds: float | None = None
    #: A test module whose ``run(seed)`` finds it, if the simulator seldom does.
    test: str | None = None
    #: The file or the test, as pytest names it, that must detect it in place of the
    #: simulator.
    caught_by: str | None = None
