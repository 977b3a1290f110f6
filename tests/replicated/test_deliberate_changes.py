"""``hraftd_accept_changes``: it lets one edit through, and no other."""

from dataclasses import field, make_dataclass
from decimal import Decimal
from enum import Enum

import pytest

from hraftd.replicated import command
from hraftd.replicated.classes import Application
from tests.replicated.versions import suggested
from tests.replicated.virtual import VirtualMembers
from tests.tools.processes import ROOT

ORIGINAL = Enum("State", "HELD PAID")
RENAMED = Enum("State", "HELD SOLD")
SHIFTED = Enum("State", "HELD RESERVED SOLD")


def shop(item, accepted=(), *, has_note=True):
    """Return a class that keeps the arguments of ``add``, and counts them."""

    def add(self, state):
        self.states.append(state)
        self.count += 1

    def annotate(self, note: str) -> None:
        self.note = note

    add.__annotations__ = {"state": item}
    fields = [("states", list[item], field(default_factory=list)), ("count", int, 0)]
    members = {"add": command(add), "annotate": command(annotate)}
    return make_dataclass(
        "Shop",
        [*fields, ("note", str, "")] if has_note else fields,
        namespace={**members, "hraftd_accept_changes": accepted},
    )


def follow_advice(cluster, name, make):
    """Restart a member with each switch that it suggests, and return the last one."""
    accepted = []
    cluster.restart(name, make(accepted))
    while name in cluster.stopped:
        assert set(accepted) < set(suggested(cluster.stopped[name]))
        accepted = suggested(cluster.stopped[name])
        cluster.restart(name, make(accepted))
    return accepted


def paths(accepted):
    return {entry.partition("@")[0] for entry in accepted}


@pytest.mark.medium
@pytest.mark.parametrize("is_clean", [True, False])
def test_enum_member_is_renamed_in_a_rolling_restart_while_all_members_call(is_clean):
    cluster = VirtualMembers(shop(ORIGINAL))
    states = dict.fromkeys("abc", ORIGINAL.PAID)
    cluster.call("a", "add", ORIGINAL.PAID)
    cluster.until_checkpoint()
    if is_clean:
        cluster.stop("a")
    accepted = follow_advice(cluster, "a", lambda entries: shop(RENAMED, entries))
    assert paths(accepted) == {"states[]", "add(state)"}
    for upgraded in "abc":
        if upgraded != "a":
            (cluster.stop if is_clean else cluster.kill)(upgraded)
            cluster.restart(upgraded, shop(RENAMED, accepted))
        states[upgraded] = RENAMED.SOLD
        for name, state in states.items():
            cluster.call(name, "add", state)
        cluster.until_checkpoint()
        assert not cluster.stopped
    # The first call, and one from each member after each upgrade.
    calls = 1 + len(states) ** 2
    for name in "abc":
        assert cluster.state(name).states == [RENAMED.SOLD] * calls
        assert not cluster.warnings(name)
    for name in "abc":
        cluster.stop(name)
        cluster.restart(name, shop(RENAMED))
    assert not cluster.stopped


@pytest.mark.medium
def test_old_member_that_was_down_is_not_sent_the_changed_data():
    cluster = VirtualMembers(shop(ORIGINAL), trailing=0)
    cluster.call("a", "annotate", "to be dropped")
    cluster.stop("a")
    without_note = lambda entries: shop(ORIGINAL, entries, has_note=False)  # noqa: E731
    assert paths(follow_advice(cluster, "a", without_note)) == {"note"}
    cluster.lead("a")
    cluster.kill("c")
    cluster.call("a", "add", ORIGINAL.PAID)
    cluster.until_checkpoint()
    cluster.snapshot("a")
    cluster.restart("c", shop(ORIGINAL))
    assert not cluster.stopped
    assert cluster.state("c").note == "to be dropped"
    assert "does not have the change of note" in cluster.warnings("a")


def paying(states, accepted=()):
    """Return a class whose command names an enum member in its code."""

    def pay(self) -> None:
        self.states.append(states.PAID)

    fields = [("states", list[states], field(default_factory=list))]
    members = {"pay": command(pay), "hraftd_accept_changes": accepted}
    return make_dataclass("Shop", fields, namespace=members)


def with_first_member_shifted():
    """Return a cluster in which ``a`` reads the stored PAID as RESERVED."""
    cluster = VirtualMembers(paying(ORIGINAL))
    cluster.call("a", "pay")
    cluster.stop("a")
    shifted = Enum("State", "HELD RESERVED PAID")
    accepted = follow_advice(cluster, "a", lambda entries: paying(shifted, entries))
    return cluster, paying(shifted, accepted)


def names(cluster):
    return [[state.name for state in cluster.state(name).states] for name in "abc"]


@pytest.mark.medium
def test_members_of_an_idle_cluster_all_make_the_change_in_the_same_data():
    cluster, new = with_first_member_shifted()
    for name in "bc":
        cluster.stop(name)
        cluster.restart(name, new)
    cluster.until_checkpoint()
    assert names(cluster) == [["RESERVED"]] * 3


@pytest.mark.medium
def test_change_that_depends_on_its_timing_stops_a_member_whose_advice_works():
    cluster, new = with_first_member_shifted()
    cluster.call("c", "pay")
    cluster.stop("b")
    cluster.restart("b", new)
    cluster.until(lambda: cluster.stopped)
    assert "depends on when it is made" in cluster.stopped["b"]
    for name in "ba":
        cluster.restart(name, paying(ORIGINAL))
    assert names(cluster) == [["PAID", "PAID"]] * 3
    for name in "abc":
        cluster.stop(name)
    cluster.restart_all(new)
    cluster.until_checkpoint()
    assert names(cluster) == [["RESERVED", "RESERVED"]] * 3


@pytest.mark.medium
def test_old_member_replays_the_calls_of_an_upgraded_one_after_a_crash():
    cluster = VirtualMembers(shop(ORIGINAL))
    cluster.call("a", "add", ORIGINAL.PAID)
    cluster.stop("a")
    follow_advice(cluster, "a", lambda entries: shop(RENAMED, entries))
    cluster.call("a", "add", RENAMED.SOLD)
    cluster.restart("b", shop(ORIGINAL))
    assert cluster.state("b").states == [ORIGINAL.PAID] * 2


def renamed_alone():
    """Return a cluster of one member that is still to be restarted, and the switch."""
    trial, cluster = (VirtualMembers(shop(ORIGINAL), "a") for _ in range(2))
    for each in trial, cluster:
        each.call("a", "add", ORIGINAL.PAID)
        each.stop("a")
    return cluster, follow_advice(trial, "a", lambda entries: shop(RENAMED, entries))


@pytest.mark.medium
@pytest.mark.parametrize("has_run", [True, False])
@pytest.mark.parametrize("accident", [SHIFTED, Enum("State", "HELD LOST"), int])
def test_switch_that_is_left_on_does_not_accept_a_later_edit(has_run, accident):
    cluster, accepted = renamed_alone()
    if has_run:
        cluster.restart("a", shop(RENAMED, accepted))
        cluster.stop("a")
    cluster.restart("a", shop(accident, accepted))
    assert "a" in cluster.stopped


def test_switch_that_is_left_on_does_not_accept_undoing_the_edit():
    cluster, accepted = renamed_alone()
    cluster.restart("a", shop(RENAMED, accepted))
    cluster.stop("a")
    cluster.restart("a", shop(ORIGINAL, accepted))
    assert "would change the stored states[]" in cluster.stopped["a"]


def test_calls_since_a_finished_change_are_not_replayed_with_the_former_type():
    cluster, accepted = renamed_alone()
    cluster.restart("a", shop(RENAMED, accepted))
    cluster.call("a", "add", RENAMED.SOLD)
    cluster.restart("a", shop(ORIGINAL))
    assert "has already used add(state): SOLD" in cluster.stopped["a"]


def test_switch_survives_an_edit_of_another_field():
    cluster, accepted = renamed_alone()
    cluster.restart("a", shop(RENAMED, accepted, has_note=False))
    assert cluster.state("a").states == [RENAMED.SOLD]


def holding(first, second, **attributes):
    pair = make_dataclass("Pair", [("a", first, "1.5"), ("b", second, "2.5")])

    def fill(self) -> None:
        self.pairs.append(pair())

    fields = [("pairs", list[pair], field(default_factory=list))]
    return make_dataclass(
        "App", fields, namespace={"fill": command(fill), **attributes}
    )


def test_switch_accepts_only_the_paths_that_it_names():
    cluster = VirtualMembers(holding(str, str), "a")
    cluster.call("a", "fill")
    cluster.stop("a")
    cluster.restart("a", holding(Decimal, Decimal))
    first, second = suggested(cluster.stopped["a"])
    cluster.restart("a", holding(Decimal, Decimal, hraftd_accept_changes=[first]))
    assert "would change the stored pairs[].b;" in cluster.stopped["a"]
    assert suggested(cluster.stopped["a"]) == [first, second]


def test_accepting_replays_does_not_accept_changes_of_stored_values():
    cluster = VirtualMembers(holding(str, str), "a")
    cluster.call("a", "fill")
    cluster.stop("a")
    cluster.restart("a", holding(Decimal, str, hraftd_accept_replay=True))
    assert "would change the stored pairs[].a;" in cluster.stopped["a"]


def test_manual_shows_the_entry_that_its_example_needs():
    def version(states):
        seats = "seats", dict[str, states], field(default_factory=dict)
        return Application(make_dataclass("Theatre", [seats])).stored_version

    [entry] = suggested(version(RENAMED).advice(["seats[]"], version(ORIGINAL)))
    manual = (ROOT / "docs" / "classes/replicated-classes.rst").read_text("utf-8")
    assert f'hraftd_accept_changes = ["{entry}"]' in manual


@pytest.mark.parametrize(
    "value", [True, "states[]@5d1f03aa", ["states[]"], ["states[]@*"], [None]]
)
def test_malformed_switch_is_refused_with_an_example(value):
    with pytest.raises(TypeError, match="must be a list of entries such as"):
        Application(shop(ORIGINAL, value))
