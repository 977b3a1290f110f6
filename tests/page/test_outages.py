"""What the page of a node says while nodes are killed or paused, also through nginx."""

import sys

import pytest

from tests.integration.secure import as_tls_admin, secure_directory
from tests.security.authority import Authority
from tests.tools.nodes import ProcessCluster, leader_among
from tests.tools.ports import free_port
from tests.tools.processes import Program, until
from tests.tools.proxies import command_line, configuration, program_at

from .editing import WRITES, is_saved, press, rows, save, says, sign_in

__all__ = ["as_tls_admin", "secure_directory"]

pytestmark = [
    pytest.mark.release,
    pytest.mark.skipif(sys.platform == "win32", reason="needs SIGSTOP"),
]

#: Returns the members whose lanes in the time diagram end as thick as a leader's.
LEADERS = """() => {
    const canvas = document.querySelector("canvas");
    const paint = canvas.getContext("2d");
    const isDrawn = (x, y) => paint.getImageData(x, y, 1, 1).data[3] > 0;
    // Only the line that marks the present reaches below the last lane.
    let present = canvas.width - 1;
    while (present && !isDrawn(present, 130)) present -= 1;
    return [...document.querySelectorAll("#members tbody tr")]
        .filter((_, lane) => isDrawn(present - 4, 49 + 28 * lane))
        .map((row) => row.dataset.node);
}"""


@pytest.fixture
def processes(browser, tmp_path):
    processes = ProcessCluster(tmp_path)
    yield processes
    processes.end()


def test_change_in_doubt_is_never_called_not_saved(new_page, processes):
    nodes = processes.cluster(3, options=("--election-timeout", "2s"))
    leader = leader_among(nodes)
    leader.set(k="old")
    follower, third = (node for node in nodes if node is not leader)
    page = new_page(f"http://{follower.http}/")
    press(page, "k")
    third.kill()
    page.get_by_label("Value", exact=True).fill("new")
    press(page, "Save …")
    # The write must leave while the follower still believes in its leader.
    page.route("**/key?*", lambda route: route.abort())
    page.get_by_role("button", name="Yes, save it").hover()
    with leader.suspended():
        press(page, "Yes, save it")
        says(page, "Perhaps saved")
        says(page, "has no leader", "#verdict")
        # The doubt outlasts the dialog.
        press(page, "Cancel", "k")
        with page.expect_response("**/txn?forward") as retry:
            save(page, "new")
        assert retry.value.status == 503
        says(page, "Perhaps saved")
        press(page, "Delete …", "Yes, delete it")
        says(page, "Your earlier change may still take effect.")
        says(page, "Not deleted")
    page.unroute("**/key?*")
    says(page, "leads term", "#verdict")
    save(page)
    is_saved(page)
    follower.learns("k", "new")
    page.close()
    page.complaints.clear()


@pytest.mark.skipif(program_at("nginx") is None, reason="needs nginx")
@pytest.mark.usefixtures("as_tls_admin")
def test_page_behind_nginx_follows_whichever_node_answers(
    new_page, processes, secure_directory, tmp_path
):
    options = ("--secure", str(secure_directory), "--on-follower", "forward")
    options += ("--trust-proxy", "127.0.0.1", "--election-timeout", "2s")
    nodes = processes.cluster(3, options=options)
    leader = leader_among(nodes)
    leader.set(k="0")
    port, certificate = free_port(), tmp_path / "proxy.pem"
    certificate.write_bytes(Authority().issue(["localhost"]))
    ports = [node.http_port for node in nodes]
    text = configuration("nginx", port, ports, secure_directory / "ca.pem", certificate)
    nginx = Program(tmp_path / "nginx", line=command_line("nginx", text, tmp_path))
    password = (secure_directory / "admin.password").read_text().strip()
    with nginx.running():
        until((tmp_path / "nginx.pid").exists, "nginx listens")
        page = new_page(f"https://localhost:{port}/", ignore_https_errors=True)

        def is_fed_by_leader():
            page.reload()
            sign_in(page, "admin", password)
            return page.inner_text("#identity").startswith(f"{leader.id} through")

        until(is_fed_by_leader, "the leader sends the events")
        assert page.locator("#members a").count() == 0

        # nginx sends every third request to the paused node.
        paused = next(node for node in nodes if node is not leader)
        press(page, "k")
        with paused.suspended():
            for value in "123":
                save(page, value)
                until(lambda: settle(page), "the value is saved", 120)
                assert rows(page) == [["k", "", value]]
                press(page, "k")
        press(page, "Cancel")

        leader = leader_among(nodes)
        until(is_fed_by_leader, "the leader sends the events")
        leader.kill()
        successor = leader_among([node for node in nodes if node is not leader])
        says(page, f"{successor.id} leads term", "#verdict")
        says(page, "no answer", f"#members tr[data-node={leader.id}]")
        assert page.inner_text("#members tbody b") != leader.id
        until(lambda: page.evaluate(LEADERS) == [successor.id], "one lane leads")
    says(page, f"localhost:{port} is not responding", "#verdict")
    page.close()
    page.complaints.clear()


def settle(page):
    """Return whether a save is done. Repeat it if the paused node has swallowed it."""
    outcome = page.inner_text("#editor .outcome")
    assert not outcome.startswith("Not saved")
    if outcome.startswith("Perhaps saved"):
        save(page)
    return page.locator("#editor").is_hidden()


def test_listing_is_never_older_than_a_save(new_page, processes):
    node = processes.start("node0")
    until(node.leads, "it leads")
    node.set(k="old")
    stale = node.ask("GET", "/key").content
    page = new_page(f"http://{node.http}/")
    press(page, "k")
    # Like a node that has lost its leader, this answers only reads without a level.
    page.route(
        lambda url: "/key?" in url and "level=" not in url,
        lambda route: route.fulfill(json=stale),
    )
    for value in ("first", "second"):
        save(page, value)
        is_saved(page)
        node.set(other=value)
        expected = [["k", "", value], ["other", "", value]]
        until(lambda: rows(page) == expected, "the latest keys are listed")  # noqa: B023
        press(page, "k")
    page.unroute_all(behavior="ignoreErrors")
    page.close()


def test_change_stays_in_doubt_after_the_cluster_has_forgotten_it(new_page, processes):
    node = processes.start("node0")
    until(node.leads, "it leads")
    node.set(k="old")
    page = new_page(f"http://{node.http}/")
    press(page, "k")
    page.route(WRITES, lambda route: (route.fetch(), route.abort()), times=1)
    save(page, "new")
    says(page, "Perhaps saved")
    refusal = {"error": "too old", "code": "attempt_too_old", "index": 1}
    page.route(WRITES, lambda route: route.fulfill(status=409, json=refusal), times=1)
    save(page)
    says(page, "Perhaps saved: too old")
    save(page)
    is_saved(page)
    page.close()
    page.complaints.clear()
