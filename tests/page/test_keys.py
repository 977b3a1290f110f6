"""Listing and editing keys on the page of a real node."""

import subprocess
from random import Random
from typing import TYPE_CHECKING, Any
from urllib.parse import quote

import pytest

from tests.tools.nodes import ProcessCluster
from tests.tools.processes import command, until

from .conftest import check_appearance
from .editing import WRITES, is_saved, press, rows, save, says, sign_in

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

    from tests.tools.nodes import NodeProcess

pytestmark = pytest.mark.release


@pytest.fixture(scope="module")
def node(processes: ProcessCluster) -> NodeProcess:
    node = processes.start("alone")
    until(node.leads, "it leads")
    return node


@pytest.fixture
def search(new_page: Callable[..., Any], node: NodeProcess) -> Callable[[str], Any]:
    """Return a function that opens the page, and searches for a prefix."""

    def open_page(prefix: str) -> Any:
        page = new_page(f"http://{node.http}/")
        page.get_by_label("Keys that begin with").fill(prefix)
        return page

    return open_page


def stored(node: NodeProcess, prefix: str) -> dict[str, str]:
    keys = node.ask("GET", f"/key?prefix={quote(prefix)}").content["keys"]
    return {pair["key"]: pair["value"] for pair in keys}


def test_names_that_look_alike_are_told_apart_and_edited_exactly(search, node) -> None:
    names = {
        "w/a\nb": r"w/a\nb",
        "w/a\\nb": r"w/a\\nb",
        "w/ab": "w/ab",
        "w/a b": "w/a b",
        "w/a  b": "w/a␣␣b",
        "w/a\N{NO-BREAK SPACE}b": r"w/a\u{a0}b",
        "w/a\N{ZERO WIDTH SPACE}b": r"w/a\u{200b}b",
        "w/ab ": "w/ab␣",
        "w/👩\N{ZWJ}💻": "w/👩\N{ZWJ}💻",
    }
    expected = dict.fromkeys(names, "old")
    node.set(**expected)
    page = search("w/")
    for key, shown in names.items():
        press(page, shown)
        save(page, "new")
        is_saved(page)
        expected[key] = "new"
        assert stored(node, "w/") == expected
    # A name can be searched for as it is displayed.
    for key, shown in names.items():
        page.get_by_label("Keys that begin with").fill(shown)
        count = sum(other.startswith(key) for other in names)
        until(lambda: [len(rows(page)), rows(page)[0][0]] == [count, shown], shown)  # noqa: B023
    page.get_by_label("Keys that begin with").fill("w/")
    press(page, r"w/a\nb")
    page.get_by_role("button", name="Delete …").dblclick()
    says(page, r"Delete w/a\nb on all nodes?")
    assert stored(node, "w/") == expected
    press(page, "Yes, delete it")
    del expected["w/a\nb"]
    # The focus moves to the row that has taken its place.
    page.locator("#keys tbody button:focus", has_text="w/a␣␣b").wait_for()
    assert stored(node, "w/") == expected


def test_typing_changes_no_other_character_or_line_ending(search, node) -> None:
    """The model is a list of the characters that the caret steps over."""
    random = Random(1)
    page = search("lines")
    field = page.get_by_label("Value", exact=True)
    for number in range(6):
        model = random.choices(["a", "\rb", "\r\n", "\n"], k=14)
        model = [part for it in model for part in ([it] if it != "\rb" else it)]
        node.set(**{f"lines{number}": "".join(model)})
        press(page, f"lines{number}")
        for _ in range(5):
            place = random.randrange(1, len(model))
            field.evaluate("(field, at) => field.setSelectionRange(at, at)", place)
            key = random.choice(["a", "Backspace", "Delete"])
            page.keyboard.press(key)
            if key == "a":
                model.insert(place, key)
            else:
                del model[place - (key == "Backspace")]
        save(page)
        is_saved(page)
        assert node.get(f"lines{number}") == "".join(model)


def test_pasted_text_keeps_its_line_endings_and_enter_follows_them(
    search, node
) -> None:
    page = search("pasted")
    text = "a\r\nb\nc\rd"
    page.evaluate(
        """(text) => document.addEventListener("copy", (event) => {
            event.clipboardData.setData("text/plain", text);
            event.preventDefault();
        })""",
        text,
    )
    page.keyboard.press("Control+a")
    page.keyboard.press("Control+c")
    press(page, "New key")
    page.get_by_label("Value", exact=True).press("Control+v")
    page.keyboard.press("Enter")
    save(page)
    is_saved(page)
    assert node.get("pasted") == text + "\r\n"
    press(page, "New key")
    page.get_by_label("Key", exact=True).press("Control+v")
    says(page, "The pasted line breaks are gone")


def test_moved_lines_keep_their_endings_and_escape_asks_first(search, node) -> None:
    node.set(moved="a\r\nb\nc\r\n")
    page = search("moved")
    press(page, "moved")
    whole = "Control+a", "Control+c", "Control+v"
    first_line = "Control+Home", "Shift+ArrowDown", "Control+x"
    for key in (*whole, *first_line, "Control+End", "Control+v", "Escape"):
        page.keyboard.press(key)
    says(page, "Press Escape again")
    save(page)
    is_saved(page)
    assert node.get("moved") == "b\nc\r\na\r\n"
    press(page, "moved")
    for key in ("x", "Escape", "Escape"):
        page.keyboard.press(key)
    page.locator("#editor").wait_for(state="hidden")


def test_new_key_is_refused_if_its_name_is_taken_or_too_long(search, node) -> None:
    node.set(taken="theirs")
    page = search("taken")
    press(page, "New key")
    save(page, "mine")
    says(page, "Not saved: a key with this name already exists.")
    name = page.get_by_label("Key", exact=True)
    name.fill("taken" + "n" * 1_028)
    press(page, "Save …")
    check_appearance(page, "node-long-name")
    press(page, "Yes, save it")
    says(page, "Not saved: ")
    name.fill("taken2")
    save(page)
    is_saved(page)
    assert stored(node, "taken") == {"taken": "theirs", "taken2": "mine"}
    page.complaints.clear()


def test_pages_lead_through_all_keys_and_back(search, node) -> None:
    names = [f"config/production/service-{number:03}" for number in range(250)]
    node.set(**dict.fromkeys(names, "v"), other="v")
    page = search("config/")
    buttons = page.locator("#keys tbody button")
    seen = []
    for first in names[::100]:
        if seen:
            press(page, "Next")
        buttons.first.filter(has_text=first).wait_for()
        seen += buttons.all_inner_texts()
    assert seen == names
    assert page.get_by_role("button", name="Next").is_disabled()
    check_appearance(page, "node-pages")
    assert buttons.evaluate_all("(all) => all.every((b) => b.scrollWidth <= 160)")
    # When the last page becomes empty, the one before it appears.
    node.ask("DELETE", "/key?prefix=config/production/service-2")
    says(page, "Page 2", "#keys")
    press(page, "Previous")
    buttons.first.filter(has_text=names[0]).wait_for()


@pytest.mark.parametrize("count", [1000, 1001, 2100])
def test_last_page_is_one_click_away(search, node, count: int) -> None:
    names = [f"many{count}/{number:04}" for number in range(count)]
    for start in range(0, count, 500):
        node.set(**dict.fromkeys(names[start : start + 500], "v"))
    page = search(f"many{count}/")
    page.get_by_role("button", name=names[0]).wait_for()
    press(page, "Last", names[-1])
    assert [name for name, *_ in rows(page)] == names[(count - 1) // 100 * 100 :]
    assert page.inner_text("#keys output") == f"Page {(count + 99) // 100}"
    save(page, "low")
    is_saved(page)
    assert page.locator("#keys > .outcome").bounding_box()["y"] >= 0


@pytest.mark.parametrize("is_conflict", [False, True])
def test_late_response_does_not_reach_the_next_edit(
    search, node, is_conflict: bool
) -> None:
    node.set(late1="old", late2="old")
    page = search("late")
    held = []
    page.route(WRITES, lambda route: held.append(route))
    press(page, "late1")
    save(page, "first")
    says(page, "Saving … Closing this dialog does not stop that.")
    until(lambda: page.title() and held, "the request")
    press(page, "Close", "late2")
    field = page.get_by_label("Value", exact=True)
    field.fill("second")
    if is_conflict:
        node.set(late1="theirs")
    held.pop().continue_()
    says(page, "late1: Not saved" if is_conflict else "late1: saved", "#keys")
    assert (field.is_visible(), field.input_value()) == (True, "second")
    assert page.inner_text("#editor .outcome") == ""
    assert page.get_by_label("The value that is stored now").is_hidden()


@pytest.mark.parametrize("has_arrived", [False, True])
@pytest.mark.parametrize("second", ["first", "second"])
def test_saving_again_after_an_unknown_outcome_succeeds(
    search, node, has_arrived: bool, second: str
) -> None:
    node.set(doubt="old")
    page = search("doubt")
    held = []
    page.route(WRITES, lambda route: held.append(route))
    press(page, "doubt")
    save(page, "first")
    until(lambda: page.title() and held, "the request")
    if has_arrived:
        held[0].fetch()
    held[0].abort()
    says(page, f"Perhaps saved: {node.http} did not respond.")
    page.unroute(WRITES)
    save(page, second)
    is_saved(page)
    assert node.get("doubt") == second
    page.complaints.clear()


def test_retry_says_if_another_value_has_replaced_the_saved_one(search, node) -> None:
    node.set(replaced="old")
    page = search("replaced")
    page.route(WRITES, lambda route: (route.fetch(), route.abort()), times=1)
    press(page, "replaced")
    save(page, "mine")
    says(page, "Perhaps saved")
    node.set(replaced="theirs")
    save(page)
    says(page, "replaced: saved, but it has changed again since.", "#keys")
    assert node.get("replaced") == "theirs"
    page.complaints.clear()


def test_key_that_expires_in_the_editor_does_not_become_permanent(search, node) -> None:
    def set_ttl(ttl: str) -> None:
        node.ask("POST", "/txn", {"then": [{"set": "brief", "value": "v", "ttl": ttl}]})

    set_ttl("30m")
    page = search("brief")
    press(page, "brief")
    says(page, "It expires in 30 min")
    set_ttl("6s")
    until(lambda: node.get("brief") is None, "it expires")
    save(page, "again")
    says(page, "Not saved: it has expired.")
    press(page, "Save …")
    says(page, "Create brief again on all nodes, to expire in 30 min?")
    press(page, "Yes, save it")
    is_saved(page)
    [pair] = node.ask("GET", "/key?prefix=brief").content["keys"]
    assert pair["ttl"] == pytest.approx(30 * 60, abs=60)


def test_restarted_follower_becomes_current_and_saves_while_a_member_is_down(
    new_page: Callable[..., Any], processes: ProcessCluster
) -> None:
    leader, follower, third = processes.cluster(3)
    leader.set(k="old")
    page = new_page(f"http://{follower.http}/")
    press(page, "k")
    follower.kill()
    says(page, "is not responding", "#verdict")
    leader.set(other="missed")
    third.kill()
    follower.start()
    says(page, "leads term", "#verdict")
    says(page, "missed", "#keys > table")
    page.locator("#keys > .note:empty").wait_for(state="attached")
    save(page, "new")
    is_saved(page)
    leader.learns("k", "new")
    page.complaints.clear()


def test_everything_of_a_user_goes_with_their_rights_or_their_session(
    new_page: Callable[..., Any], tmp_path: Path, processes: ProcessCluster
) -> None:
    secure = str(tmp_path / "secure")

    def hraftd(*words: str) -> str:
        line = [command("hraftd"), *words]
        if words[0] == "user":
            line += "--endpoint", node.http
        return subprocess.run(line, check=True, capture_output=True, text=True).stdout

    hraftd("secure", secure)
    node = processes.prepare("secure", options=["--secure", secure])
    users = [hraftd("user", secure, name, "write:hr/") for name in ("ann", "bob")]
    node.launch()
    until(lambda: "HTTP on" in node.log, "it listens")
    page = new_page(f"https://{node.http}/", ignore_https_errors=True)
    prefix = page.get_by_label("Keys that begin with")

    def begin(user: str) -> None:
        sign_in(page, *user.split()[0].split(":"))
        says(page, "the keys that you may not read, outside 'hr/'.", "#keys")
        assert prefix.input_value() == ""
        prefix.fill("hr/salary")

    def has_no_trace() -> bool:
        fields = "[...document.querySelectorAll('input, textarea')].map((f) => f.value)"
        texts = page.evaluate(f"[document.body.textContent, history.state, {fields}]")
        return "salary" not in str(texts) and "classified" not in str(texts)

    begin(users[0])
    assert "--secure SECURITY_DIRECTORY" in page.inner_text("#second pre")
    press(page, "New key")
    save(page, "classified")
    is_saved(page)
    press(page, "Sign out")
    says(page, "Sign in to", "#verdict")
    assert has_no_trace()

    begin(users[1])
    press(page, "hr/salary")
    hraftd("user", secure, "--set-rights", "bob", "read:hr/")
    says(page, "You may only read this key.")
    assert page.locator("#editor button:visible").all_inner_texts() == ["Close"]
    assert page.get_by_role("button", name="New key").is_hidden()
    hraftd(
        "user", secure, "--set-rights", "bob", "read:other/", "read:hr/", "deny:hr/s"
    )
    says(page, "Your access to the key that was open has ended.", "#keys")
    says(page, "begin with other/ and hr/", "#keys")
    prefix.fill("")
    says(page, "not read, outside 'hr/', 'other/' and under 'hr/s'.", "#keys")
    assert has_no_trace()

    hraftd("user", secure, "--set-rights", "bob", "write:hr/")
    prefix.fill("hr/salary")
    press(page, "hr/salary")
    hraftd("user", secure, "--remove", "bob")
    says(page, "Your access has ended.", "#sign-in")
    assert has_no_trace()
    # The browser logs refused requests by itself.
    assert all("Failed to load resource" in said for said in page.complaints)
    page.complaints.clear()
