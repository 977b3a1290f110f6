"""Each state of a node's page, driven by mocked reports."""

import json
from typing import TYPE_CHECKING, Any

import pytest

from hraftd.node.web.page_files import DIRECTORY, KINDS
from hraftd.node.web.routes.page import POLICY

from .conftest import check_appearance

if TYPE_CHECKING:
    from collections.abc import Callable

pytestmark = pytest.mark.release

#: No server exists at this origin; the test supplies the responses.
ORIGIN = "http://made-up.test"

LONG = "the-third-node-of-the-cluster-in-the-cellar"


def status(
    count: int = 3, *, lost: tuple[str, ...] = (), **more: Any
) -> dict[str, object]:
    """Return what node0 reports each second."""
    names = [f"node{number}" if number != 2 else LONG for number in range(count)]
    members = [
        {
            "id": name,
            "http": f"{name}.example.com:11000",
            "raft": f"{name}.example.com:12000",
            "votes": True,
            "state": "lost" if name in lost else "up",
            "role": "follower" if number else "leader",
            "term": 7,
            "last": 48_211,
            "silent": 31_000 if name in lost else 40,
        }
        for number, name in enumerate(names)
    ]
    known = {"me": "node0", "cluster": "edfd8f6b", "leader": "node0", "term": 7}
    rates = {"writes": 212.0, "latency": 1.9}
    state = {"members": members, "keys": 3, "index": 48_211, "rates": rates}
    return {
        **{"kind": "status", "at": 90_000.0, "isFresh": True, "tolerates": count // 2},
        **{**known, **state, **more},
    }


def past(name: str) -> list[dict[str, object]]:
    role = {"kind": "role", "node": name, "term": 7, "before": None}
    return [
        {**role, "at": 100.0, "role": "follower"},
        {**role, "at": 40_000.0, "role": "candidate", "before": "follower"},
        {**role, "at": 41_000.0, "role": "leader", "before": "candidate"},
        {"kind": "process", "at": 60_000.0, "node": name, "state": "lost"},
    ]


#: Each report, and the headline that the page shows for it.
STATES = {
    "calm": (status(), "can lose 1 more node."),
    "one": (status(1, tolerates=0), "can lose no more nodes."),
    "nine": (status(9), "can lose 4 more nodes."),
    "fragile": (status(lost=(LONG,), tolerates=0), "can lose no more nodes."),
    "not-told": (status(tolerates=None), "It is not known how many"),
    "no-leader": (status(leader=None), "node0 has no leader"),
    "removed": (status(me="gone"), "gone is not in a cluster"),
    "alone": (status(0), "It is waiting to join one"),
}


@pytest.fixture
def show(new_page: Callable[..., Any]) -> Callable[..., Any]:
    """Return a function that opens the page of a node that reports given events."""

    def open_page(*events: dict[str, object], keys: object = None) -> Any:
        body = "".join(f"data: {json.dumps(one)}\n\n" for one in events)
        listed = {"keys": keys or [], "more": False, "index": 1}

        def answer(route: Any) -> None:
            name = route.request.url.removeprefix(ORIGIN).removeprefix("/page")
            name = name.partition("?")[0].strip("/") or "index.html"
            if name == "events":
                return route.fulfill(body=body) if events else route.abort()
            if name == "kept-prefixes":
                return route.fulfill(json={"prefixes": []})
            if name == "key":
                return route.fulfill(json=listed)
            file = DIRECTORY / name
            return route.fulfill(
                body=file.read_bytes(),
                content_type=KINDS[file.suffix].decode(),
                headers={"Content-Security-Policy": POLICY.decode()},
            )

        return new_page(ORIGIN, answer=answer)

    return open_page


@pytest.mark.parametrize("state", STATES)
def test_each_node_state_shows_the_right_headline_without_layout_errors(
    show: Callable[..., Any], state: str
) -> None:
    report, words = STATES[state]
    long = {"key": LONG * 9, "value": "x" * 900, "index": 9}
    page = show(*past("node0"), report, keys=[long])
    page.locator("#verdict", has_text=words).wait_for()
    check_appearance(page, f"node-{state}")


def test_page_shows_the_node_as_unresponsive_until_a_status_report_arrives(
    show: Callable[..., Any],
) -> None:
    page = show()
    page.locator("#verdict", has_text="made-up.test is not responding").wait_for()
    check_appearance(page, "node-lost")
    # The page retries every second, and the browser logs each failure.
    page.close()
    page.complaints.clear()


def test_page_does_not_show_an_empty_store_while_the_log_is_loading(
    show: Callable[..., Any],
) -> None:
    page = show(status(isFresh=False))
    page.locator("#keys", has_text="does not know yet").wait_for()
    assert "still reading its log" in page.locator("tr[data-node=node0]").inner_text()
    assert "no keys" not in page.locator("#keys").inner_text()


def test_page_of_a_removed_node_warns_that_its_keys_may_be_stale(show):
    page = show(status(me="gone"), keys=[{"key": "k", "value": "v", "index": 9}])
    page.locator("#keys > .note", has_text="may be out of date").wait_for()


def test_notice_goes_when_the_node_catches_up_during_a_listing(show) -> None:
    page = show(status(isFresh=False), status())
    page.locator("#keys > .note", has_text="There are no keys yet").wait_for()


def test_events_are_listed_newest_first_even_if_they_arrive_late(show):
    *_, campaigns, leads, lost = past("node0")
    page = show(lost, campaigns, leads, status())
    items = page.locator("#story li")
    items.nth(2).wait_for()
    texts = " ".join(items.all_inner_texts())
    assert texts.index("not respond") < texts.index("leads") < texts.index("asks for")


def test_restored_links_are_described_as_intact_in_the_event_log(show):
    wires = {"kind": "wires", "at": 1.0, "node": "node0", "state": "healthy"}
    page = show(wires | {"others": ["node1", "node2"]}, status())
    page.locator("#story", has_text="links to node1 and node2 are intact").wait_for()
