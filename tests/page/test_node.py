"""Using the web page of a real node."""

import json
import re
import subprocess
from typing import TYPE_CHECKING, Any

import pytest

from tests.security.authority import Authority
from tests.tools.nodes import ProcessCluster
from tests.tools.processes import command, until

from .conftest import check_appearance

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

    from tests.tools.nodes import NodeProcess

pytestmark = pytest.mark.release

MARKUP = "<img src=x onerror=alert(1)>"


@pytest.fixture(scope="module")
def node(processes: ProcessCluster) -> NodeProcess:
    """Start one node for most tests."""
    node = processes.start("node0")
    until(node.leads, "it leads")
    return node


def say(page: Any, words: str) -> None:
    """Wait until the page's headline contains these words."""
    page.locator("#verdict", has_text=words).wait_for()


def test_keys_and_values_that_look_like_markup_are_escaped(
    new_page: Callable[..., Any], node: NodeProcess
) -> None:
    text = f"</td>{MARKUP}\r\n"
    node.set(**{MARKUP: text})
    page = new_page(f"http://{node.http}/")
    say(page, "node0 leads term")
    row = page.locator("#keys tbody tr", has_text=MARKUP).first
    assert row.inner_text().split("\t")[:2] == [MARKUP, f"</td>{MARKUP}"]
    row.get_by_role("button").click()
    assert page.locator("#editor-title").inner_text() == MARKUP
    assert page.locator("img").count() == 0
    # Saving does not change the value.
    page.get_by_role("button", name="Save …").click()
    page.get_by_role("button", name="Yes, save it").click()
    page.locator("#editor").wait_for(state="hidden")
    [pair] = node.ask("GET", "/key?prefix=%3Cimg").content["keys"]
    assert pair["value"] == text


@pytest.mark.every_change
def test_keys_can_be_edited_by_keyboard_and_conflicts_are_detected(
    new_page: Callable[..., Any], node: NodeProcess
) -> None:
    """A change needs confirmation, and fails if someone else changed the key."""
    page = new_page(f"http://{node.http}/")
    say(page, "node0 leads term")
    keys = page.keyboard
    page.get_by_role("button", name="New key").focus()
    keys.press("Enter")
    keys.type("colour")
    keys.press("Tab")
    keys.type("blue")
    while page.evaluate("document.activeElement.name") != "save":
        keys.press("Tab")
    keys.press("Enter")
    page.get_by_role("button", name="Yes, save it").wait_for()
    assert node.ask("GET", "/key/colour").status == 404
    keys.press("Enter")
    row = page.locator("#keys tbody tr", has_text="colour")
    row.wait_for()
    assert node.get("colour") == "blue"
    # The table follows other clients' changes, and so does the next write's condition.
    node.set(colour="green")
    row.filter(has_text="green").wait_for()
    row.get_by_role("button").focus()
    keys.press("Enter")
    node.set(colour="red")
    typed = page.get_by_label("Value", exact=True)
    typed.fill("yellow")
    page.get_by_role("button", name="Delete …").focus()
    keys.press("Enter")
    keys.press("Enter")
    outcome = page.locator("#editor .outcome", has_text="Not deleted: someone else")
    outcome.wait_for()
    assert node.get("colour") == "red"
    # Both values are shown, and the user can then save the one that they typed.
    assert typed.input_value() == "yellow"
    assert page.get_by_label("The value that is stored now").input_value() == "red"
    check_appearance(page, "node-newer-value")
    page.get_by_role("button", name="Save …").click()
    page.get_by_role("button", name="Yes, save it").click()
    row.filter(has_text="yellow").wait_for()
    node.ask("DELETE", "/key/colour")
    row.wait_for(state="detached")


def test_ttl_is_displayed_and_preserved_when_the_value_is_edited(
    new_page: Callable[..., Any], node: NodeProcess
) -> None:
    node.set(colour="blue")
    page = new_page(f"http://{node.http}/")
    page.get_by_role("button", name="colour").wait_for()
    assert page.get_by_text("Expires in").is_hidden()
    operation = {"set": "session/7", "value": "alice", "ttl": "30m"}
    assert node.ask("POST", "/txn", {"then": [operation]}).status == 200
    row = page.locator("#keys tbody tr", has_text="30 min")
    row.wait_for()
    check_appearance(page, "node-ttl")
    page.get_by_role("button", name="session/7").click()
    page.get_by_label("Value", exact=True).fill("bob")
    page.get_by_role("button", name="Save …").click()
    page.get_by_role("button", name="Yes, save it").click()
    row.filter(has_text="bob").wait_for()


def test_highlighted_row_stays_readable_when_the_colour_scheme_changes(
    new_page: Callable[..., Any], node: NodeProcess
) -> None:
    node.set(colour="blue")
    page = new_page(f"http://{node.http}/")
    row = page.locator("#keys tbody tr", has_text="colour")
    row.wait_for()
    # Stop time for animations, so that the highlight stays at its strongest.
    devtools = page.context.new_cdp_session(page)
    devtools.send("Animation.setPlaybackRate", {"playbackRate": 0})
    background = "(row) => getComputedStyle(row).backgroundColor"
    plain = row.evaluate(background)
    node.set(colour="green")
    row.filter(has_text="green").wait_for()
    check_appearance(page, "node-highlight")
    assert row.evaluate(background) != plain


def test_long_value_does_not_hide_other_keys_that_match_the_prefix_filter(
    new_page: Callable[..., Any], node: NodeProcess
) -> None:
    """They are also listed after a reload, and after navigating back."""
    node.set(long="x" * 1_000_000, longer="1", other="1")
    page = new_page(f"http://{node.http}/")
    rows = page.locator("#keys tbody tr")
    rows.filter(has_text="other").wait_for()
    page.get_by_label("Keys that begin with").fill("long")
    for come_again in (lambda: None, page.reload, page.go_back):
        if come_again == page.go_back:
            page.goto("about:blank")
        come_again()
        assert page.get_by_label("Keys that begin with").input_value() == "long"
        rows.filter(has_text="longer").wait_for()
        rows.filter(has_text="other").wait_for(state="detached")
        assert rows.count() == 2
    check_appearance(page, "node-long-value")


def test_page_warns_when_the_node_is_open_to_everyone(
    new_page: Callable[..., Any], processes: ProcessCluster
) -> None:
    node = processes.prepare("open")
    node.options = ("--haddr", f"0.0.0.0:{node.http_port}", "--hadv", node.http)
    node.start()
    page = new_page(f"http://{node.http}/")
    say(page, "Anyone who can reach the HTTP port over the network has full access")


def test_instructions_for_adding_a_second_node_work(
    new_page: Callable[..., Any], processes: ProcessCluster
) -> None:
    first = processes.start("node1")
    page = new_page(f"http://{first.http}/")
    page.locator("#second").wait_for()
    taken = {first.http_port, first.raft_port}
    for name in ("node2", "node3"):
        page.locator("#second pre", has_text=name).wait_for()
        added = processes.prepare(name, folder=f"added-{name}")
        typed = page.locator("#second pre").inner_text()
        # The suggested ports follow the first node's, and another test may use them.
        ports = {int(port) for port in re.findall(r"addr localhost:(\d+)", typed)}
        assert len(ports - taken) == 2
        for option, free in (("--haddr", added.http), ("--raddr", added.raft)):
            typed = re.sub(rf"{option} \S+", f"{option} {free}", typed)
        added.line = [command("hraftd"), *typed.split()[1:]]
        added.start()
        taken |= {added.http_port, added.raft_port}
        page.locator(f"#members tr[data-node={name}]", has_text="follower").wait_for()
    page.locator("#second").wait_for(state="hidden")


@pytest.mark.parametrize(
    ("status", "expected"),
    [(503, "Not saved: no leader."), (504, "Perhaps saved: no leader.")],
)
def test_failed_save_is_distinguished_from_an_unknown_outcome(
    new_page: Callable[..., Any], node: NodeProcess, status: int, expected: str
) -> None:
    page = new_page(f"http://{node.http}/")
    say(page, "node0 leads term")
    answer = {"status": status, "json": {"error": "no leader"}}
    page.route("**/txn?forward", lambda route: route.fulfill(**answer))
    page.get_by_role("button", name="New key").click()
    page.get_by_label("Key", exact=True).fill("colour")
    page.get_by_role("button", name="Save …").click()
    page.get_by_role("button", name="Yes, save it").click()
    page.locator("#editor .outcome", has_text=expected).wait_for()
    page.complaints.clear()


def test_page_updates_after_a_failed_key_listing_or_a_member_address_change(
    new_page: Callable[..., Any], node: NodeProcess
) -> None:
    node.set(first="1")
    page = new_page(f"http://{node.http}/")
    page.route(
        "**/key?*", lambda route: route.fulfill(status=503, json={"error": "no"})
    )
    page.reload()
    page.locator("#keys > .note", has_text="cannot be listed: no").wait_for()
    page.unroute("**/key?*")
    page.locator("#keys tbody tr", has_text="first").wait_for()
    page.complaints.clear()
    status = {"kind": "status", "at": 1, "me": "a", "cluster": "c", "leader": "a"}
    status |= {"rates": {"writes": None, "latency": None}, "keys": 0, "index": 0}
    told = [
        {**status, "members": [member("a", node.http), member("b", address)]}
        for address in ("b:1", "b:2")
    ]
    body = "".join(f"data: {json.dumps(one)}\n\n" for one in told)
    page.route("**/events", lambda route: route.fulfill(body=body))
    page.reload()
    page.locator("#members a[href='http://b:2/']").wait_for()
    refused = []

    def refuse(route: Any) -> None:
        refused.append(route)
        route.fulfill(status=403, json={"error": "you may not"})

    page.route("**/key?*", refuse)
    page.reload()
    page.locator("#keys > .note", has_text="cannot be listed: you may not").wait_for()
    # Each of these connections brings further reports.
    for _ in range(3):
        page.wait_for_event("requestfinished", lambda asked: "events" in asked.url)
    assert len(refused) == 1
    page.complaints.clear()


def member(name: str, address: str) -> dict[str, object]:
    up = {"votes": True, "state": "up", "role": "follower", "term": 1, "last": 1}
    return {"id": name, "http": address, **up, "silent": 0}


def test_page_reports_a_killed_node_and_reconnects(
    new_page: Callable[..., Any], node: NodeProcess
) -> None:
    """Meanwhile it keeps showing what it last knew."""
    page = new_page(f"http://{node.http}/")
    say(page, "node0 leads term")
    node.kill()
    say(page, "node0 is not responding")
    assert "What you see is from" in page.locator("#verdict").inner_text()
    assert "leader" not in page.locator("#members").inner_text()
    check_appearance(page, "node-killed")
    node.start()
    say(page, "node0 leads term")
    # The browser logs failed requests by itself.
    assert all("Failed to load resource" in said for said in page.complaints)
    page.complaints.clear()


def test_secure_page_asks_for_a_login_and_keeps_the_password_private(
    new_page: Callable[..., Any], tmp_path: Path, processes: ProcessCluster
) -> None:
    secure = tmp_path / "secure"
    subprocess.run([command("hraftd"), "secure", str(secure)], check=True)
    (secure / "http.pem").touch(0o600)
    (secure / "http.pem").write_bytes(Authority().issue(days=-1))
    node = processes.prepare("secure", options=["--secure", str(secure)])
    node.launch()
    until(lambda: "HTTP on" in node.log, "it listens")
    page = new_page(f"https://{node.http}/", ignore_https_errors=True)
    say(page, "Sign in to localhost")
    assert page.evaluate("document.activeElement.name") == "name"
    check_appearance(page, "node-sign-in")
    [right] = (secure / "admin.password").read_text().split()
    for password in ("ö", right):
        page.get_by_label("Name").fill("admin")
        page.get_by_label("Password").fill(password)
        page.keyboard.press("Enter")
        if password != right:
            page.locator("#sign-in", has_text="name or password is wrong").wait_for()
    say(page, "secure leads term")
    say(page, "Some files in")
    page.locator("#keys", has_text="There are no keys yet").wait_for()
    check_appearance(page, "node-signed-in")
    assert page.get_by_label("Password").input_value() == ""
    assert page.evaluate("[localStorage.length, document.cookie]") == [0, ""]
    page.get_by_role("button", name="Sign out").click()
    say(page, "Sign in to localhost")

    def is_throttled() -> bool:
        page.get_by_label("Name").fill("admin")
        page.get_by_label("Password").fill(f"wrong {len(page.complaints)}")
        with page.expect_response("**/events") as response:
            page.keyboard.press("Enter")
        return bool(response.value.status == 429)

    until(is_throttled, "the node refuses further attempts")
    page.locator("#sign-in", has_text="too many wrong passwords").wait_for()
    # The browser logs refused requests by itself.
    assert all("401" in said or "429" in said for said in page.complaints)
    page.complaints.clear()
