"""``hraftd dev`` and the client commands, run as real processes."""

import json
import os
import re
import shlex
import signal
import socket
import subprocess
import sys
import threading
from contextlib import closing, suppress
from functools import partial
from http.client import HTTPConnection
from pathlib import Path
from typing import TYPE_CHECKING

import pytest

from hraftd.cli.arguments.parsing import read_options
from hraftd.cli.closed_pipe import BROKEN_PIPE
from hraftd.cli.exit_codes import CONDITION_FAILED, FAILED, INTERRUPTED, UNKNOWN, USAGE
from hraftd.lab.browser import can_show_browser
from hraftd.lab.children import Child, LogQueue
from hraftd.lab.command import chosen_options
from tests.cli.dev_output import pids_of
from tests.tools.other_processes import OWN_CONSOLE, ctrl_c, is_running, kill

from .real import DEADLINE, ROOT, Process, command, free_base, run, run_line, until

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

pytestmark = pytest.mark.release

needs_signals = pytest.mark.skipif(sys.platform == "win32", reason="needs signals")

#: The last line that is printed once the cluster is ready.
READY = "Ctrl-C stops it."


def exchange(method: str, port: int, path: str, body: str | None) -> tuple[int, str]:
    """Make a request, as curl would."""
    with closing(HTTPConnection("127.0.0.1", port, timeout=DEADLINE)) as http:
        http.request(method, path, body)
        response = http.getresponse()
        return response.status, response.read().decode()


@pytest.fixture
def start() -> Iterator[Callable[..., Process]]:
    """Return a function that starts commands, and kill them after the test."""
    processes: list[Process] = []

    def start(*words: str, until: str = "") -> Process:
        processes.append(Process(*words))
        processes[-1].says(until)
        return processes[-1]

    yield start
    for process in processes:
        process.end()


@pytest.fixture(scope="module")
def cluster() -> Iterator[tuple[Process, str]]:
    """Run a cluster shared by many tests; yield its process and an address."""
    port = free_base()
    dev = Process("dev", "--port", str(port))
    try:
        dev.says(READY)
        yield dev, f"localhost:{port}"
        dev.ctrl_c()
        assert dev.ended() == 0
    finally:
        dev.end()


@pytest.mark.every_change
def test_commands_suggested_at_startup_work(cluster: tuple[Process, str]) -> None:
    dev, _ = cluster
    typed = re.findall(r"^    ((?:curl|.*\bhraftd\S*) (?!--id).+)$", dev.text, re.M)
    assert len(typed) == 5
    # This line only sets up the commands that follow it.
    exported = dict(re.findall(r"^    (?:export|set) (\w+)=(\S+)$", dev.text, re.M))
    assert exported["HRAFTD_ENDPOINTS"].count(",") == 2
    answers = []
    for line in typed:
        # Some shells treat a word that contains one of these as a glob pattern.
        assert not set("?*[]") & set(re.sub(r'".*?"', "", line))
        name, *words = shlex.split(line.replace("\\", "\\\\"))
        if name != "curl":
            done = run_line([name, *words], env={**os.environ, **exported})
            assert (done.returncode, done.stderr) == (0, ""), line
            answers.append(done.stdout)
            continue
        method = "PUT" if "-XPUT" in words else "GET"
        [url] = [word for word in words if word.startswith("localhost:")]
        host, _, path = url.partition("/")
        body = words[words.index("-d") + 1] if "-d" in words else None
        # A follower may be a moment behind.
        ask = partial(exchange, method, int(host.rpartition(":")[2]), f"/{path}", body)
        until(lambda ask=ask: ask()[0] == 200, line)
        answers.append(ask()[1])
    assert '"index"' in answers[0]
    assert answers[1].strip() == answers[2].strip() == '{"greeting": "hello"}'
    assert "greeting" in answers[3]
    assert "3 of 3 members reachable" in answers[4]
    assert "Leader: node" in answers[4]


def test_commands_give_the_output_and_exit_status_that_scripts_expect(
    cluster: tuple[Process, str],
) -> None:
    _, address = cluster
    at = ("--endpoint", address)
    done = run("set", "from/stdin", "-", *at, given="first\nsecond\n")
    assert (done.returncode, done.stderr) == (0, "")
    done = run("get", "from/stdin", "--raw", *at)
    assert (done.returncode, done.stdout, done.stderr) == (0, "first\nsecond\n", "")
    done = run("get", "no/such", *at)
    assert (done.returncode, done.stdout) == (CONDITION_FAILED, "")
    assert done.stderr == "hraftd get: key 'no/such' not found\n"
    done = run("get", *at)
    assert (done.returncode, done.stdout) == (USAGE, "")
    assert done.stderr.count("\n") == 1


@pytest.mark.skipif(sys.platform != "linux", reason="needs /dev/full")
@pytest.mark.parametrize(
    ("streams", "words", "status", "said"),
    [
        # The status must not claim that the write changed nothing.
        (">/dev/full", ["set", "on/full", "x"], UNKNOWN, "No space left on device"),
        (">/dev/full", ["backup", "-"], FAILED, "No space left on device"),
        # A closed input must not be mistaken for an empty one.
        ("0<&-", ["set", "k", "-"], USAGE, "hraftd set: "),
        ("1>&-", ["set", "k", "x"], 0, ""),
        ("2>&-", ["get", "no/such"], CONDITION_FAILED, ""),
    ],
)
def test_unwritable_or_closed_standard_stream_causes_at_most_one_error_line(
    cluster: tuple[Process, str], streams: str, words: list[str], status: int, said: str
) -> None:
    line = shlex.join(command(*words, "--endpoint", cluster[1]))
    done = run_line(["/bin/sh", "-c", f"{line} {streams}"])
    assert (done.returncode, done.stdout) == (status, "")
    assert done.stderr.count("\n") == bool(said)
    assert said in done.stderr


@needs_signals
def test_list_exits_quietly_when_its_output_pipe_is_closed(
    cluster: tuple[Process, str],
) -> None:
    """An example is ``hraftd list | head -1``."""
    _, address = cluster
    at = ("--endpoint", address)
    # More than fits into any pipe.
    for number in range(3):
        big = run("set", f"big/{number}", "-", *at, given="x" * 500_000)
        assert big.returncode == 0
    lister = subprocess.Popen(
        command("list", "big/", *at),
        cwd=ROOT,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
    )
    assert lister.stdout is not None
    assert lister.stderr is not None
    assert lister.stdout.readline().startswith(b"KEY")
    lister.stdout.close()
    assert lister.wait(DEADLINE) == BROKEN_PIPE
    assert lister.stderr.read() == b""
    lister.stderr.close()


def test_ctrl_c_ends_a_watch(
    cluster: tuple[Process, str], start: Callable[..., Process]
) -> None:
    """The exit status is 0, and only the changes are printed."""
    _, address = cluster
    watch = start("watch", "seen/", "--after", "1", "--endpoint", address)
    run("set", "seen/1", "x", "--endpoint", address)
    watch.says("set     seen/1 = x")
    watch.ctrl_c()
    assert watch.ended() == 0
    assert len(watch.lines) == 1


def test_ctrl_c_during_a_write_reports_an_unknown_outcome(
    start: Callable[..., Process],
) -> None:
    with closing(socket.socket()) as silent:
        silent.bind(("127.0.0.1", 0))
        silent.listen()
        asked = threading.Event()

        def take() -> None:
            connection, _ = silent.accept()
            with connection:
                assert connection.recv(10)
                asked.set()
                with suppress(ConnectionResetError):
                    while connection.recv(1000):
                        pass

        threading.Thread(target=take, daemon=True).start()
        address = f"localhost:{silent.getsockname()[1]}"
        write = start("set", "a", "b", "--endpoint", address)
        assert asked.wait(DEADLINE)
        write.ctrl_c()
        assert write.ended() == (
            INTERRUPTED if sys.platform == "win32" else -signal.SIGINT
        )
        assert write.lines == ["hraftd set: interrupted; the outcome is unknown"]


# The life cycle of the nodes.


def test_ctrl_c_stops_all_nodes_cleanly_even_if_one_was_killed(
    start: Callable[..., Process],
) -> None:
    dev = start("dev", "--port", str(free_base()), until=READY)
    pids = pids_of(dev)
    assert list(pids) == ["node0", "node1", "node2"]
    [directory] = re.findall(r"^The data is in (\S+) until it stops", dev.text, re.M)
    assert sorted(path.name for path in Path(directory).iterdir()) == list(pids)
    # Every log line names the node that wrote it.
    assert all(re.search(rf"^{name} \| .*HTTP on", dev.text, re.M) for name in pids)
    assert "\x1b" not in dev.text
    kill(pids["node1"])
    dev.says("node1 | exited ")
    dev.ctrl_c()
    assert dev.ended() == 0, dev.text
    assert "Traceback" not in dev.text
    assert dev.text.count("exited with status 0") == 2
    assert not any(map(is_running, pids.values()))
    assert not Path(directory).exists()


@needs_signals
@pytest.mark.parametrize("module", ["hraftd.cli.process", "hraftd.lab.cluster"])
def test_ctrl_c_while_python_modules_are_loading_exits_quietly(module: str) -> None:
    interrupted = (
        "import os, signal, sys\n"
        "class Importer:\n"
        "    def find_spec(self, name, *_):\n"
        f"        if name == {module!r}: os.kill(os.getpid(), signal.SIGINT)\n"
        "sys.meta_path.insert(0, Importer())\n"
        "from hraftd.__main__ import main; main()"
    )
    done = run_line([sys.executable, "-c", interrupted, "dev"])
    assert (done.returncode, done.stdout, done.stderr) == (-signal.SIGINT, "", "")


@needs_signals
def test_second_ctrl_c_kills_a_node_that_does_not_stop(
    start: Callable[..., Process], monkeypatch: pytest.MonkeyPatch
) -> None:
    """The command's own timeout is raised to an hour, so only Ctrl-C can end it."""
    patient = (
        "from hraftd.lab import cluster; assert cluster.STOP_TIMEOUT\n"
        "cluster.STOP_TIMEOUT = 3600\n"
        "from hraftd.__main__ import main; main()"
    )
    line = sys.executable, "-c", patient
    monkeypatch.setattr("tests.cli.real.command", lambda *words: [*line, *words])
    dev = start("dev", "--port", str(free_base()), "--nodes", "2", until=READY)
    pids = pids_of(dev)
    os.kill(pids["node1"], signal.SIGSTOP)
    dev.ctrl_c()
    dev.says("node0 | exited")
    assert is_running(pids["node1"])
    dev.ctrl_c()
    assert dev.ended() == 0
    assert "node1 was killed" in dev.text
    assert not is_running(pids["node1"])


def test_json_option_prints_one_line_when_the_cluster_is_ready() -> None:
    dev = subprocess.Popen(
        command("dev", "--json", "--nodes", "2", "--port", str(free_base())),
        cwd=ROOT,
        stdout=subprocess.PIPE,
        stderr=subprocess.DEVNULL,
        text=True,
        **OWN_CONSOLE,
    )
    assert dev.stdout is not None
    with dev.stdout:
        ready = json.loads(dev.stdout.readline())
        assert [node["id"] for node in ready["nodes"]] == ["node0", "node1"]
        [leader] = [one for one in ready["nodes"] if one["id"] == ready["leader"]]
        assert run("set", "k", "v", "--endpoint", leader["http"]).returncode == 0
        assert all(is_running(node["pid"]) for node in ready["nodes"])
        ctrl_c(dev.pid)
        assert dev.stdout.read() == ""
    assert dev.wait(DEADLINE) == 0
    assert not Path(ready["data_dir"]).exists()


def test_nodes_stop_when_the_parent_process_is_killed(
    start: Callable[..., Process], tmp_path: Path
) -> None:
    for kept in ([], ["--data-dir", str(tmp_path / "data")]):
        words = ("--port", str(free_base()), "--nodes", "2", *kept)
        dev = start("dev", *words, until=READY)
        pids = pids_of(dev)
        assert len(pids) == 2
        [directory] = re.findall(r"^The data is in ([^ ,]+)", dev.text, re.M)
        dev.process.kill()
        until(lambda pids=pids: not any(map(is_running, pids.values())), "all ended")
        # Temporary data is removed even though the parent could not do it.
        assert Path(directory).exists() == bool(kept)


@needs_signals
def test_nodes_stop_when_the_output_pipe_is_closed() -> None:
    """``hraftd dev | head`` stops the nodes as soon as there is a line to print."""
    dev = subprocess.Popen(
        command("dev", "--port", str(free_base()), "--nodes", "2"),
        cwd=ROOT,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
    )
    assert dev.stdout is not None
    assert dev.stderr is not None
    seen = ""
    while READY not in seen:
        line = dev.stdout.readline().decode()
        assert line, seen
        seen += line
    dev.stdout.close()
    first, second = map(int, re.findall(r"process (\d+)$", seen, re.M))
    kill(second)
    assert dev.wait(DEADLINE) == BROKEN_PIPE
    assert not is_running(first)
    assert dev.stderr.read() == b""
    dev.stderr.close()


def test_data_directory_is_kept_and_shown_as_an_absolute_path(
    start: Callable[..., Process], tmp_path: Path
) -> None:
    """The printed commands may be run from another directory."""
    port = free_base()
    at = ("--endpoint", f"localhost:{port}")
    directory = tmp_path.resolve() / "kept"
    # On Windows it may be on another drive.
    short = directory if sys.platform == "win32" else os.path.relpath(directory, ROOT)
    kept = ("--data-dir", str(short), "--nodes", "1")
    for word in ("first", "second"):
        dev = start("dev", "--port", str(port), *kept, until=READY)
        where = re.escape(str(directory))
        assert re.search(rf"^    .*hraftd\S* --id node0 .* {where}", dev.text, re.M)
        if word == "second":
            assert run("get", "first", *at).stdout == "x\n"
        assert run("set", word, "x", *at).returncode == 0
        dev.ctrl_c()
        assert dev.ended() == 0
        assert f"the data is kept in {directory}" in dev.text


def test_port_in_use_is_reported_and_no_node_is_started() -> None:
    port = free_base()
    # bind() alone is not enough: it refuses a port with recently closed connections.
    with socket.create_server(("127.0.0.1", port + 1002)):
        done = run("dev", "--port", str(port))
    assert (done.returncode, done.stdout) == (FAILED, "")
    assert done.stderr == (
        f"hraftd dev: port {port + 1002} is already in use; stop the process that is "
        "using it, or use --free-ports or another --port\n"
    )


def test_all_nodes_stop_if_one_fails_to_start(
    start: Callable[..., Process], tmp_path: Path
) -> None:
    """The error quotes the last line that the failed node printed."""
    kept = ("--data-dir", str(tmp_path / "data"))
    port = ("--port", str(free_base()))
    dev = start("dev", *port, *kept, "--nodes", "2", until=READY)
    dev.ctrl_c()
    dev.ended()
    [database] = (tmp_path / "data" / "node1").glob("hraftd.sqlite3")
    database.write_bytes(b"x" * 8192)
    dev = start("dev", *kept)
    assert dev.ended() == FAILED
    assert re.search(r"^node1 \| .*hraftd: .*hraftd.sqlite3", dev.text, re.M), dev.text
    assert "hraftd dev: node1 has exited; see its log lines above" in dev.text
    # The other node may have been told to stop while it was still starting.
    assert dev.text.count("| exited ") == 2


@pytest.mark.skipif(sys.platform != "win32", reason="only Windows has cmd.exe")
def test_commands_run_from_cmd_exe_preserve_quotes_paths_and_unicode(
    cluster: tuple[Process, str], tmp_path: Path
) -> None:
    path = f"{Path(sys.executable).parent};{os.environ['PATH']}"
    given = {**os.environ, "PATH": path, "HRAFTD_ENDPOINTS": cluster[1]}
    typed = f"list {{ --level linearizable\nbackup {tmp_path}\\a\\ copy\nget nö\n"
    (tmp_path / "typed").write_text(typed, "utf-8")
    for line in (
        r'hraftd set "{\"ü\":1}" "100% & a^b $x! 日本"',
        'hraftd shell < typed > "what it says" 2>&1',
    ):
        run_line(line, shell=True, cwd=tmp_path, env=given)
    said = (tmp_path / "what it says").read_text("utf-8")
    _, row, copied, missing = said.splitlines()
    assert row.split(None, 2)[::2] == ['{"ü":1}', "100% & a^b $x! 日本"]
    assert copied.endswith(f" bytes in {tmp_path / 'a copy'}")
    assert missing.endswith("key 'nö' not found")


@needs_signals
def test_pausing_a_process_that_has_exited_is_not_an_error() -> None:
    """The process may exit by itself just before it is paused."""
    child = Child("node0", ["--no-such-option"], LogQueue(), lambda report: None)
    until(lambda: not child.is_running, "it has ended")
    child.pause()
    assert not child.is_running


@pytest.mark.skipif(sys.platform != "linux", reason="others always have a display")
@pytest.mark.parametrize(
    ("environment", "is_terminal", "expected"),
    [
        ({"DISPLAY": ":0"}, True, True),
        ({"WAYLAND_DISPLAY": "wayland-0"}, True, True),
        ({}, True, False),
        ({"DISPLAY": ":0"}, False, False),
        ({"DISPLAY": ":0", "CI": "true"}, True, False),
        ({"DISPLAY": "localhost:10.0", "SSH_CONNECTION": "a 1 b 2"}, True, False),
    ],
)
def test_browser_opens_only_in_a_local_interactive_session(
    environment: dict[str, str], is_terminal: bool, expected: bool
) -> None:
    """It stays closed without a display or a terminal, over ssh, and in CI."""
    assert can_show_browser(environment, is_terminal=is_terminal) is expected


def test_no_browser_and_secure_options_are_parsed() -> None:
    plain = chosen_options(read_options("dev", []))
    assert (plain.browser, plain.secure) == (True, False)
    other = chosen_options(read_options("dev", ["--no-browser", "--secure"]))
    assert (other.browser, other.secure) == (False, True)
