"""The tour of the laboratory, with real processes."""

import json
import os
import re
import shlex
from contextlib import contextmanager, suppress
from functools import partial
from threading import Event, Thread
from typing import TYPE_CHECKING, Any
from urllib.request import urlopen

import pytest

from tests.cli.real import Process, free_base, until

from .conftest import check_appearance

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from pathlib import Path

pytestmark = pytest.mark.release

#: How many times the whole tour is played. Ten rounds take a quarter of an hour.
ROUNDS = int(os.environ.get("ROUNDS", "1"))

#: Words from the reason that each question is about.
REASONS = {
    1: "majority of 3",
    2: "timeouts are random",
    3: "term",
    4: "pre-vote",
    5: "at least as up to date",
    6: "majority",
    7: "log",
    8: "like a crash",
    9: "majority is enough",
    10: "needed a slow link",
    11: "Without a majority",
}

#: What the page shows for each node: role, term and last committed entry.
SEEN = """() => {
    const [head, ...rows] = document.querySelectorAll("#logs tr");
    return Object.fromEntries([...document.querySelectorAll(".node")].map((one) => {
        const [name, term] = one.children;
        const role = one.nextElementSibling.firstChild.textContent;
        if (role === "not running") return [name.textContent, [role, null, null]];
        const row = rows.find((row) => row.firstChild.textContent === name.textContent);
        const last = head.children[row.querySelector(".commit")?.cellIndex];
        const numbers = [term.textContent.slice(5), last?.textContent].map(Number);
        return [name.textContent, [role, ...numbers]];
    }));
}"""

#: Hides or shows a tab, which a headless browser never does by itself.
SET_HIDDEN = """(value) => {
    Object.defineProperty(document, "hidden", { value, configurable: true });
    document.dispatchEvent(new Event("visibilitychange"));
}"""


class ReportedState:
    """The state that the nodes themselves report over HTTP."""

    def __init__(self, text: str) -> None:
        self.text = text
        self.http = dict(re.findall(r"^    (node\d)  http://(\S+) ", text, re.M))

    def status(self, name: str) -> dict[str, Any]:
        """Return a node's status, which is empty if the node does not respond."""
        try:
            with urlopen(f"http://{self.http[name]}/status", timeout=1) as answer:
                found: dict[str, Any] = json.load(answer)
                return found
        except OSError:
            return {"role": "not running"}

    def leader(self) -> dict[str, Any]:
        """Return the leader's status, or a placeholder if there is no leader."""
        every = [self.status(name) | {"name": name} for name in self.http]
        leaders = [one for one in every if one["role"] == "leader"]
        return max(leaders, key=lambda one: one["term"], default={"name": None})

    def x(self) -> str:
        """Return the leader's value for x, as soon as it can serve reads."""

        def read() -> str | None:
            leader = self.leader()["name"]
            if leader is None:
                return None
            try:
                with urlopen(f"http://{self.http[leader]}/key/x", timeout=5) as answer:
                    return str(json.load(answer)["x"])
            except OSError:
                return None

        found: str = until(read, "a leader that answers")
        return found

    def seen(self) -> dict[str, list[object]]:
        """Return what the page should say of each node now."""
        names = ("role", "term", "commit_index")
        every = {name: self.status(name) for name in self.http}
        return {name: [one.get(what) for what in names] for name, one in every.items()}

    def headline(self) -> str:
        """Return what the page should say now."""
        leader = self.leader()
        if leader["name"] is None:
            return "There is no leader, so writes are not possible."
        more = leader["failures_tolerated"]
        leads = f"{leader['name']} leads term {leader['term']}. "
        if more is None:
            return f"{leads}It is not known how many nodes the cluster can lose."
        nodes = f"{more or 'no'} more node{'' if more == 1 else 's'}"
        return f"{leads}It reports that the cluster can lose {nodes}."


@pytest.fixture
def start() -> Iterator[Callable[..., tuple[str, ReportedState]]]:
    """Return a function that starts a cluster, which is stopped after the test."""
    running = []

    def begin(*options: str) -> tuple[str, ReportedState]:
        dev = Process("dev", "--port", str(free_base()), *options)
        running.append(dev)
        dev.says("Ctrl-C stops it.")
        [address] = re.findall(r"^    (http://127\.0\.0\.1:\S+)$", dev.text, re.M)
        return address, ReportedState(dev.text)

    yield begin
    for dev in running:
        dev.process.terminate()
        dev.ended()
        dev.end()


def is_true(number: int, question: str, answer: str, nodes: ReportedState) -> bool:
    """Return whether an answer matches what the nodes report."""
    [victim, *_] = [*re.findall(r"node\d", question), None]
    match number:
        case 1:
            return int(answer) == len(nodes.http) // 2 + 1
        case 2 | 3 | 4 | 5:
            return answer == nodes.leader()["name"]
        case 6:
            return answer == ("yes" if nodes.x() == "lost" else "no")
        case 7:
            return answer == ("all get it" if nodes.x() == "lost" else "it is replaced")
        case 8:
            return (answer == victim) is (nodes.leader()["name"] == victim)
        case 9 | 10:
            return answer == ("no" if number == 9 else "yes")
        case _:
            return answer == "no" and nodes.leader()["name"] is None


@pytest.mark.parametrize("options", [(), ("--slow", "5")])
def test_tutorial_answers_and_headlines_match_the_running_cluster(
    new_page: Callable[..., Any],
    start: Callable[..., tuple[str, ReportedState]],
    options: tuple[str, ...],
) -> None:
    address, nodes = start(*options)
    page = new_page(address, viewport={"width": 1280, "height": 720})
    text, buttons = page.locator("#caption p"), page.locator("#caption button")
    headline = page.locator("#headline")
    for _ in range(ROUNDS):
        for number in range(1, 12):
            page.locator("#caption", has_text=" of 11.").wait_for()
            question = text.inner_text()
            assert question.startswith(f"{number} of")
            while " of 11. " in (asked := text.inner_text()):
                # The question is repeated if the leader has changed meanwhile.
                question = asked
                buttons.first.click()
                answered = re.compile(r" of 11\. |^Right: |^You said: |x=lost arrived")
                page.locator("#caption p", has_text=answered).wait_for()
                if "x=lost arrived" in text.inner_text():
                    page.get_by_role("button", name="Repair, and ask again").click()
                    text.filter(has_text=" of 11. ").wait_for()
            said = text.inner_text()
            [answer] = re.findall(
                r"^(?:Right: |You said: .*?\. The answer: )(.*?)\. ", said
            )
            until(partial(is_true, number, question, answer, nodes), said)
            if "had it on disk by then" in said:
                having = re.findall(r"node\d", said.partition("It took")[2])
                assert len(having) > len(nodes.http) // 2, said
            assert REASONS[number] in said
            until(lambda: headline.inner_text() == nodes.headline(), "the same")
            until(lambda: page.evaluate(SEEN) == nodes.seen(), "the same of each")
            buttons.first.click()
        page.locator("#caption", has_text="the end of the tour").wait_for()
        page.locator("#ring .slow").first.wait_for(state="detached")
        # After the last question, the others have to be started again.
        for name in nodes.http:
            page.locator(".node", has_text=name).click()
            page.locator("#menu button").first.wait_for()
            for start_it in page.locator("#menu button", has_text="start").all():
                start_it.click()
            page.keyboard.press("Escape")
            page.locator("#menu").wait_for(state="hidden")
        page.get_by_role("button", name="Start again").click()
    # Leave before the server stops, or the browser would log an error.
    page.close()
    # It also logs a write whose outcome one of the tour's faults has left unknown.
    page.complaints[:] = [it for it in page.complaints if "status of 504" not in it]


def set_all_wires(page: Any, state: str) -> None:
    """Use the stage's API, since the ring is redrawn whenever the caption changes."""
    for node, *others in (("node0", "node1", "node2"), ("node1", "node2")):
        request = {
            "method": "POST",
            "headers": {"Content-Type": "application/json"},
            "body": json.dumps({"node": node, "others": others, "state": state}),
        }
        assert page.evaluate("async (r) => (await fetch('wires', r)).ok", request)


def test_tutorial_repeats_a_question_if_the_leader_steps_down(
    new_page: Callable[..., Any], start: Callable[..., tuple[str, ReportedState]]
) -> None:
    """If its write was not committed, the question moves to the next leader."""
    address, _ = start()
    page = new_page(address, viewport={"width": 1280, "height": 720})
    question = page.locator("#caption p", has_text="1 of 11.")
    question.wait_for()
    # The question disappears when the leader steps down, so answer it before the links
    # are cut, and keep its write from being committed.
    page.route("**/txn?forward", lambda route: route.abort(), times=1)
    page.get_by_role("button", name="2", exact=True).click()
    page.locator("#caption p", has_text="You say 2.").wait_for()
    set_all_wires(page, "cut")
    page.locator("#headline", has_text="There is no leader").wait_for()
    set_all_wires(page, "healthy")
    question.wait_for()

    def is_answered() -> bool:
        # The question comes yet again if there is another election.
        page.evaluate("document.querySelectorAll('#caption button')[1]?.click()")
        return page.locator("#caption p").inner_text().startswith("Right: 2.")

    until(is_answered, "the repeated question is answered")
    page.close()
    # The browser has complained about the failed write.
    page.complaints.clear()


def test_tutorial_can_change_the_leader_even_if_earlier_questions_were_skipped(
    new_page: Callable[..., Any], start: Callable[..., tuple[str, ReportedState]]
) -> None:
    """One of the skipped questions would have repaired the links."""
    address, _ = start()
    page = new_page(address, viewport={"width": 1280, "height": 720})
    text, buttons = page.locator("#caption p"), page.locator("#caption button")
    number = 0
    while number < 8:
        text.filter(has_text=re.compile(rf"^(?!{number} )\d+ of 11")).wait_for()
        number = int(text.inner_text().split()[0])
        if number not in (6, 8):
            buttons.last.click()
            continue
        while " of 11. " in text.inner_text():
            buttons.first.click()
        text.filter(has_text=re.compile("^Right: |^You said: |arrived")).wait_for()
        buttons.first.click()
    assert number == 8
    page.close()


def stroke(page: Any, start: float, end: float, height: float) -> None:
    """Draw a line with the mouse, from left to right."""
    page.mouse.move(start, height)
    page.mouse.down()
    page.mouse.move(end, height, steps=50)
    page.mouse.up()


def test_ui_can_control_links_nodes_and_speed_and_can_save_a_recording(
    new_page: Callable[..., Any],
    start: Callable[..., tuple[str, ReportedState]],
    tmp_path: Path,
) -> None:
    """They also work without a mouse."""
    address, nodes = start()
    page = new_page(address, viewport={"width": 1280, "height": 720})
    page.locator("#headline", has_text="leads term").wait_for()
    wire = page.locator("#ring g g:has(.hit-area)").first
    for state in ("cut", "slow", "healthy"):
        wire.locator(".hit-area").click(force=True)
        page.wait_for_function(
            "([one, state]) => one.getAttribute('class') === state",
            arg=[wire.element_handle(), state],
        )
    page.get_by_label("Write x =").fill("</script>")
    page.keyboard.press("Enter")
    page.locator("#logs", has_text="x=</script>").wait_for()
    page.get_by_label("Slow motion").fill("5")
    page.keyboard.press("Tab")
    leader = nodes.leader()["name"]
    page.locator(".node", has_text=leader).focus()
    page.keyboard.press("Enter")
    link = page.get_by_role("link", name="open its page")
    assert link.get_attribute("href") == f"http://{nodes.http[leader]}/"
    page.keyboard.press("Enter")
    page.locator("#headline", has_text="There is no leader").wait_for()
    with page.expect_download() as download:
        page.get_by_role("button", name="Save", exact=True).click()
    file = tmp_path / "raft.html"
    download.value.save_as(file)
    # Dragging the diagram goes back in time.
    film = page.locator("canvas").bounding_box()
    stroke(page, film["x"] + 150, film["x"] + 300, film["y"] + 20)
    page.locator("#time", has_text=" ago").wait_for()
    page.get_by_role("button", name="Now").click()
    # A line across two wires cuts both.
    ring = page.locator("#ring").bounding_box()
    lowest = max(one.bounding_box()["y"] for one in page.locator(".node").all())
    stroke(page, ring["x"] + 9, ring["x"] + ring["width"] - 9, lowest - 60)
    page.locator("#ring .cut").nth(1).wait_for(state="attached")
    check_appearance(page, "stage-real")
    page.close()
    saved = new_page(file.as_uri(), reduced_motion="reduce")
    saved.locator("canvas").press("End")
    saved.locator("#headline", has_text="There is no leader").wait_for()
    saved.locator("#logs", has_text="x=</script>").wait_for()


def choose(page: Any, node: str, action: str) -> None:
    """Choose an item in the menu of a node."""
    page.locator(".node", has_text=node).click()
    page.get_by_role("button", name=action).click()


def test_slow_and_hung_disks_are_displayed_and_can_be_repaired(
    new_page: Callable[..., Any], start: Callable[..., tuple[str, ReportedState]]
) -> None:
    address, nodes = start()
    page = new_page(address, viewport={"width": 1280, "height": 720})
    page.locator("#headline", has_text="leads term").wait_for()
    leader = nodes.leader()["name"]
    follower = next(name for name in nodes.http if name != leader)
    choose(page, leader, "slow down the disk")
    choose(page, follower, "hang the disk")
    for state, name in (("slow", leader), ("hung", follower)):
        page.locator(f".node:has-text('{name}') + .labels").get_by_text(
            state
        ).wait_for()
        page.locator(f"#ring svg .{state}-disk").wait_for()
    page.get_by_label("Write x =").fill("new")
    page.get_by_role("button", name="Write").click()
    page.locator("#logs tr", has_text=follower).locator(".unsaved").first.wait_for()
    check_appearance(page, "stage-disks")
    # Even narrow cells show the whole entry that the tour asks about.
    page.wait_for_function(
        """() => [...document.querySelectorAll("#logs td span")].some((text) =>
            text.innerText === "x=new" && text.scrollWidth <= text.clientWidth)"""
    )
    choose(page, follower, "heal the disk")
    page.locator("#logs .unsaved").first.wait_for(state="detached")
    # The sixth question first heals everything.
    text, buttons = page.locator("#caption p"), page.locator("#caption button")
    while not text.inner_text().startswith("6 of"):
        question = text.inner_text()
        buttons.last.click()
        text.filter(has_not_text=question).wait_for()
    buttons.first.click()
    page.locator("#ring svg .slow-disk").wait_for(state="detached")
    page.close()
    # The browser may have complained that the outcome of a write is unknown.
    page.complaints[:] = [said for said in page.complaints if "status of" not in said]


def test_tutorial_explains_a_commit_that_did_not_wait_for_the_leaders_disk(
    new_page: Callable[..., Any], start: Callable[..., tuple[str, ReportedState]]
) -> None:
    address, nodes = start()
    page = new_page(address, viewport={"width": 1280, "height": 720})
    page.locator("#caption p", has_text="1 of 11.").wait_for()
    leader = nodes.leader()["name"]
    choose(page, leader, "hang the disk")
    page.get_by_text("hung disk").wait_for()
    page.get_by_role("button", name="2", exact=True).click()
    answer = page.locator("#caption p", has_text="Right: 2.").inner_text()
    assert set(re.findall(r"node\d", answer)) == set(nodes.http) - {leader}
    assert answer.endswith("The leader did not wait for its own disk.")
    row = page.locator("#logs tr", has_text=leader)
    row.locator(".done.unsaved", has_text="x=1").wait_for()
    page.close()


def skip_to(page: Any, number: int) -> None:
    text = page.locator("#caption p")
    while not (question := text.inner_text()).startswith(f"{number} of"):
        if " of 11. " in question:
            page.get_by_role("button", name="Skip").click()
        text.filter(has_not_text=question or "?").wait_for()


def guess(page: Any) -> None:
    """Choose the first answer. The question is repeated if the leader has changed."""
    while " of 11. " in page.inner_text("#caption p"):
        page.locator("#caption button").first.click()


def test_tour_and_history_are_the_same_in_every_tab_and_after_a_reload(
    new_page: Callable[..., Any], start: Callable[..., tuple[str, ReportedState]]
) -> None:
    address, nodes = start()
    page, hidden = new_page(address), new_page(address)
    hidden.locator("#caption", has_text="1 of 11.").wait_for()
    hidden.evaluate(SET_HIDDEN, True)
    first_headline = hidden.inner_text("#headline").partition(".")[0]
    skip_to(page, 4)
    guess(page)
    page.locator("#caption", has_text="pre-vote").wait_for()
    page.reload()
    page.get_by_role("button", name="Next question").click()
    page.locator("#caption", has_text="5 of 11.").wait_for()
    killed = nodes.leader()["name"]
    guess(page)
    answer = page.locator("#caption p", has_text="Its log ended at").inner_text()
    behind, ahead = map(int, re.findall(r"entry (\d+)", answer))
    assert behind < ahead
    assert "there may be a leader" not in answer
    hidden.evaluate(SET_HIDDEN, False)
    for tab in (page, hidden):
        tab.locator("#caption p", has_text=answer).wait_for()
        assert tab.evaluate(SEEN)[killed][0] == "not running"
        tab.locator("#logs", has_text="x=new").wait_for()
        tab.locator("canvas").press("Home")
        assert tab.inner_text("#headline").startswith(first_headline)
        tab.close()


def test_experiment_on_a_broken_cluster_ends_with_a_verdict_or_a_reason(
    new_page: Callable[..., Any], start: Callable[..., tuple[str, ReportedState]]
) -> None:
    address, nodes = start()
    page = new_page(address, viewport={"width": 1280, "height": 720})
    page.locator("#caption p", has_text="1 of 11.").wait_for()
    followers = [name for name in nodes.http if name != nodes.leader()["name"]]
    # No majority can save the write of the first question.
    for name in followers:
        choose(page, name, "hang the disk")
    page.route("**/txn?forward", lambda route: route.abort(), times=1)
    guess(page)
    reason = page.locator("#caption p", has_text="had no result after").inner_text()
    assert all(f"{name} has a hung disk" in reason for name in followers)
    check_appearance(page, "stage-no-result")
    page.get_by_role("button", name="Repair, and ask again").click()
    skip_to(page, 2)
    follower = next(name for name in nodes.http if name != nodes.leader()["name"])
    choose(page, follower, "cut all links")
    guess(page)
    page.locator("#caption p", has_text="nobody. No node can reach a").wait_for()
    page.get_by_role("button", name="Next question").click()
    page.get_by_role("button", name="Repair everything").click()
    page.locator("#caption p", has_text=" of 11.").wait_for()
    page.close()
    page.complaints.clear()


def test_tour_survives_a_double_click_a_failed_step_and_a_hidden_tab(
    new_page: Callable[..., Any], start: Callable[..., tuple[str, ReportedState]]
) -> None:
    address, nodes = start()
    page = new_page(address, viewport={"width": 1024, "height": 768})
    text = page.locator("#caption p")
    updates = []
    page.on("request", lambda it: it.url.endswith("/tour") and updates.append(it))
    text.filter(has_text="1 of 11.").wait_for()
    # The second click of a double click lands on a button of the next question.
    page.get_by_role("button", name="Skip").click()
    text.filter(has_text="2 of 11.").wait_for()
    page.get_by_role("button", name="Skip").dispatch_event("click", {"detail": 2})
    page.locator("#caption button").first.focus()
    page.keyboard.press("Enter")
    text.filter(has_text="timeouts are random").wait_for()

    # The repair starts the node that question 3 is about, so question 2 comes first.
    page.get_by_role("button", name="Next question").click()
    text.filter(has_text="3 of 11.").wait_for()
    page.route("**/process", lambda route: route.abort(), times=1)
    guess(page)
    page.get_by_role("button", name="Repair, and ask again").click()
    assert text.filter(has_text=" of 11.").inner_text().startswith("2 of")

    # Nothing resumes the paused leader while the tab is hidden.
    skip_to(page, 8)
    page.evaluate(
        f"""() => {{
            document.querySelector("#caption button").click();
            ({SET_HIDDEN})(true);
        }}"""
    )

    def progress() -> dict[str, Any]:
        page.title()
        found: dict[str, Any] = updates[-1].post_data_json["progress"]
        return found

    until(lambda: "ranAt" in progress(), "the leader is paused")
    until(lambda: nodes.leader()["name"], "there is a new leader")
    # The user returns after the deadline.
    late = progress()
    late["startedAt"] -= 60_000
    late["revision"] += 1
    assert page.request.post(f"{address}tour", data={"progress": late}).ok
    with page.expect_request("**/events"):
        page.evaluate(SET_HIDDEN, False)
    page.get_by_role("button", name="Next question").wait_for()
    assert REASONS[8] in text.inner_text()
    page.close()
    page.complaints.clear()


def test_no_question_is_skipped_or_misjudged_and_a_saved_lesson_lists_them(
    new_page: Callable[..., Any],
    start: Callable[..., tuple[str, ReportedState]],
    tmp_path: Path,
) -> None:
    address, _ = start("--slow", "3")
    page = new_page(address, viewport={"width": 1024, "height": 768})
    text = page.locator("#caption p")
    skip_to(page, 4)
    assert page.locator("#logs thead th:not(:first-child)").count() >= 5
    [isolated] = re.findall(r"node\d", text.inner_text())
    guess(page)
    page.get_by_role("button", name="Next question").click()
    text.filter(has_text="5 of 11. Write x=new").wait_for()
    choose(page, isolated, "pause")
    text.filter(has_text="5 of 11. This question needs").wait_for()
    # The menu is about the present, even while the past is shown.
    page.locator("canvas").press("Home")
    choose(page, isolated, "resume")
    text.filter(has_text="5 of 11. Write x=new").wait_for()

    # A reload cuts the experiment short, which is said at once.
    page.route("**/txn?forward", lambda route: None, times=1)
    with page.expect_response("**/tour"):
        guess(page)
    page.reload()
    text.filter(has_text="had no result. It was interrupted").wait_for()
    page.get_by_role("button", name="Next question").click()

    text.filter(has_text="6 of 11.").wait_for()
    page.route("**/nodes/*/txn", lambda route: route.abort())
    guess(page)
    text.filter(has_text="before x=lost arrived, so no log has it").wait_for()
    page.get_by_role("button", name="Next question").click()
    text.filter(has_text="7 of 11. This question needs").wait_for()

    with page.expect_download() as download:
        page.get_by_role("button", name="Save", exact=True).click()
    download.value.save_as(tmp_path / "raft.html")
    page.close()
    page.complaints.clear()
    saved = new_page((tmp_path / "raft.html").as_uri(), reduced_motion="reduce")
    *skipped, fourth, fifth, sixth = saved.locator("#answers li").all_inner_texts()
    assert skipped == [f"{number} of 11. Skipped." for number in (1, 2, 3)]
    assert all(it in fourth for it in (f"Cut off {isolated}", "pre-vote"))
    assert all(it in fifth for it in ("x=new", "You said: ", "interrupted"))
    assert all(it in sixth for it in ("be committed?", "You said: yes", "no log"))
    assert "with a result: 1 of 11" in saved.inner_text("#answers")
    check_appearance(saved, "stage-answers")


@contextmanager
def writing(nodes: ReportedState) -> Iterator[None]:
    """Write up to ten times a second at each node, without awaiting responses."""
    has_ended = Event()

    def write(address: str) -> None:
        while not has_ended.wait(0.1):
            with suppress(OSError):
                urlopen(f"http://{address}/key", b'{"other": "1"}', timeout=0.1).close()

    threads = [Thread(target=write, args=[it]) for it in nodes.http.values()]
    for thread in threads:
        thread.start()
    try:
        yield
    finally:
        has_ended.set()
        for thread in threads:
            thread.join()


def test_experiments_end_while_another_client_writes(
    new_page: Callable[..., Any], start: Callable[..., tuple[str, ReportedState]]
) -> None:
    address, nodes = start("--slow", "10")
    page = new_page(address, viewport={"width": 1280, "height": 720})
    text = page.locator("#caption p")
    with writing(nodes):
        for number in (2, 3, 6, 7, 8):
            skip_to(page, number)
            guess(page)
            page.get_by_role("button", name="Next question").wait_for(timeout=120_000)
            said = text.inner_text()
            assert re.match("Right: |You said: ", said)
            assert REASONS[number] in said
            page.get_by_role("button", name="Next question").click()
    page.close()
    page.complaints.clear()


def test_tour_says_why_it_waits_while_a_node_runs_in_another_terminal(
    new_page: Callable[..., Any], start: Callable[..., tuple[str, ReportedState]]
) -> None:
    address, nodes = start()
    page = new_page(address)
    [(line, name)] = re.findall(r"hraftd\S* (--id (\w+) .*)", nodes.text)
    choose(page, name, "kill -9")
    until(lambda: nodes.status(name)["role"] == "not running", "it is down")
    outside = Process(*shlex.split(line.replace("\\", "\\\\")))
    try:
        page.locator("#caption", has_text=f"{name} runs in another terminal").wait_for()
    finally:
        outside.end()
    page.locator("#caption p", has_text="1 of 11.").wait_for()
    page.close()


def test_leader_with_a_hung_disk_announces_its_handover(
    new_page: Callable[..., Any], start: Callable[..., tuple[str, ReportedState]]
) -> None:
    address, nodes = start("--slow", "2")
    page = new_page(address)
    page.locator("#headline", has_text="leads term").wait_for()
    leader = nodes.leader()["name"]
    choose(page, leader, "hang the disk")
    page.locator("#headline", has_text="Its disk hangs").wait_for()
    page.get_by_role("button", name="Write").click()
    page.locator("#headline", has_text=re.compile(r"hand over within \d+ s")).wait_for()
    page.locator("#headline", has_text="It reports", has_not_text=leader).wait_for()
    page.close()
    page.complaints[:] = [said for said in page.complaints if "status of" not in said]
