"""A copy of a mirror shows one state, and any other read shows the latest."""

from _thread import start_joinable_thread
from collections import OrderedDict
from functools import partial
from itertools import count
from threading import Thread

import pytest

from hraftd.client.mirroring.state import MirrorState
from hraftd.client.mirrors import Mirrored


class Restless(Mirrored):
    """A mirror that has new values at each read, and has replaced one of its keys."""

    def __init__(self) -> None:
        super().__init__("")
        self._numbers = count()
        self.latest = ""

    def _now(self) -> MirrorState:
        self.latest = str(next(self._numbers))
        return MirrorState(dict.fromkeys(("a", "b", self.latest, "c"), self.latest))


def updated(mirror):
    copy = {}
    copy.update(mirror)
    return copy


def merged(mirror):
    copy = {}
    copy |= mirror
    return copy


COPIES = {
    "dict": dict,
    "display": lambda mirror: {**mirror},
    "arguments": lambda mirror: dict(**mirror),
    "update": updated,
    "merge": merged,
    "OrderedDict": OrderedDict,
    "items": lambda mirror: dict(mirror.items()),
}


@pytest.mark.parametrize("copy", COPIES.values(), ids=COPIES)
def test_copy_shows_the_latest_state(copy) -> None:
    mirror = Restless()
    # Python specializes an instruction once it has run often enough.
    for _ in range(100):
        made = copy(mirror)
        assert made == dict.fromkeys(("a", "b", mirror.latest, "c"), mirror.latest)
        assert {type(key) for key in made} == {str}


def test_lookup_after_listing_the_keys_shows_the_latest_value() -> None:
    mirror = Restless()
    for keys in list(mirror.keys()), dict(mirror), mirror.keys(), mirror:
        first = next(iter(keys))
        listed = int(mirror.latest)
        assert int(mirror[first]) == listed + 1


def test_lookup_out_of_order_shows_that_the_same_instruction_is_not_copying() -> None:
    mirror = Restless()
    lookups = [partial(mirror.__getitem__, key) for key in "cb"]
    *_, value = [call() for call in (partial(list, mirror.keys()), *lookups)]
    assert value == mirror.latest


def test_mirror_can_be_copied_without_a_caller_in_python() -> None:
    mirror, copy = Restless(), {}
    mirror._now = lambda: MirrorState({"a": "1"})
    start_joinable_thread(partial(copy.update, mirror)).join()
    assert copy == {"a": "1"}


def test_view_of_the_keys_stays_up_to_date() -> None:
    keys = Restless().keys()
    assert [*keys] != [*keys]


def test_reads_in_another_thread_do_not_disturb_a_copy() -> None:
    mirror = Restless()

    class Interrupted(OrderedDict):
        def __setitem__(self, key, value) -> None:
            super().__setitem__(key, value)
            thread = Thread(target=lambda: (dict(mirror), mirror["a"]))
            thread.start()
            thread.join()

    assert set(Interrupted(mirror).values()) == {"0"}
