"""
The examples for Django, FastAPI and Celery, with warnings as errors.

Each runs in a project outside the checkout, on three nodes whose leader is killed.
"""

import os
import re
import shutil
import signal
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from functools import partial
from http.client import HTTPConnection
from typing import TYPE_CHECKING

import pytest

from hraftd import Client
from tests.project.pages import blocks, sections, text_of
from tests.tools.nodes import leader_among
from tests.tools.ports import free_port
from tests.tools.processes import DEADLINE, ROOT, Program, environment, until

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

    from tests.tools.nodes import NodeProcess

pytestmark = [
    pytest.mark.release,
    pytest.mark.skipif(sys.platform == "win32", reason="the workers fork"),
]

EXAMPLES = ROOT / "docs" / "examples"
RECIPES = sections(text_of("docs/reference/recipes.rst"))

#: Spawned workers inherit this, as they do not inherit every option of ``python``.
STRICT = {"PYTHONWARNINGS": "error", "PYTHONUNBUFFERED": "1"}

#: Python warns about any fork in a process with threads. Celery's main process has its
#: own threads, and gunicorn's has a mirror's thread if it preloads the site.
FORKS = "ignore:This process (pid=:DeprecationWarning"

#: Django accepts a POST if its cookie and its header have the same token.
_CSRF = {"Cookie": f"csrftoken={'a' * 32}", "X-CSRFToken": "a" * 32}


@pytest.fixture(autouse=True)
def _home(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Keep the recipes' caches out of the real home directory."""
    monkeypatch.setitem(STRICT, "HOME", str(tmp_path))


def needs(*modules: str) -> None:
    for module in modules:
        pytest.importorskip(module, reason='pip install ".[slow]"')


def python(folder: Path, *arguments: str, **variables: str) -> str:
    """Run Python until it exits successfully, and return its output."""
    done = subprocess.run(
        [sys.executable, *arguments],
        cwd=folder,
        env=environment(STRICT | variables),
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        timeout=5 * DEADLINE,
    )
    assert done.returncode == 0, done.stdout
    return done.stdout


@contextmanager
def server(
    folder: Path, nodes: list[NodeProcess], *arguments: str, **variables: str
) -> Iterator[Program]:
    """Run a module in a copy of a project, and check that it issues no warning."""
    variables["HRAFTD_ENDPOINTS"] = ",".join(node.http for node in nodes)
    copy = shutil.copytree(folder, folder.with_name(f"server{free_port()}"))
    line = [sys.executable, "-m", *arguments]
    with Program(copy, line=line, environment=STRICT | variables).running() as program:
        yield program
    assert not re.search(r"\wWarning: ", program.log)


def copy_of(example: str, tmp_path: Path) -> Path:
    return shutil.copytree(EXAMPLES / example, tmp_path / "project", dirs_exist_ok=True)


def request(port: int, method: str, path: str) -> tuple[int, str] | None:
    """Return the status and body of a response, or ``None`` if nothing listens."""
    connection = HTTPConnection("127.0.0.1", port, timeout=DEADLINE)
    try:
        connection.request(method, path, headers=_CSRF)
        response = connection.getresponse()
        return response.status, response.read().decode()
    except ConnectionRefusedError:
        return None
    finally:
        connection.close()


def check_invoices_while_the_leader_dies(
    ports: list[int], nodes: list[NodeProcess]
) -> None:
    """Overlapping requests never get the same number, before or after the kill."""
    numbers: list[int] = []
    is_finished = False

    def order(port: int) -> None:
        while not is_finished:
            status, body = request(port, "POST", "/invoices")
            assert status in (200, 503), body
            if status == 200:
                numbers.append(int(body))

    with ThreadPoolExecutor(2 * len(ports)) as threads:
        customers = [threads.submit(order, port) for port in 2 * ports]
        try:
            until(lambda: len(numbers) > 10, "invoices are numbered")
            leader_among(nodes).kill()
            before = len(numbers)
            until(lambda: len(numbers) > before + 20, "they are numbered again")
        finally:
            is_finished = True
            for customer in customers:
                customer.result()
    assert len(set(numbers)) == len(numbers)


def tokens(program: Program) -> list[int]:
    return [int(token) for token in re.findall(r"with token (\d+)\n", program.log)]


# Django.


@pytest.fixture
def shop(tmp_path: Path) -> Path:
    """Return a new Django project with the example's files."""
    needs("django")
    (tmp_path / "project").mkdir()
    python(tmp_path, "-m", "django", "startproject", "shop", "project")
    return copy_of("django_site", tmp_path)


def test_django_site_boots_in_an_outage_and_survives_a_killed_leader(
    shop: Path, trio: list[NodeProcess]
) -> None:
    needs("gunicorn")
    with Client([node.http for node in trio]) as client:
        client.set("flags/new-checkout", "on")
        for node in trio:
            node.kill()
        port = free_port()

        def shows(page: str) -> bool:
            return request(port, "GET", "/checkout") == (200, page)

        options = f"--bind=127.0.0.1:{port}", "--workers=2", "--threads=2"
        with server(shop, trio, "gunicorn", *options, "shop.wsgi"):
            until(lambda: shows("old"), "the site has its defaults")
            for node in trio:
                node.launch()
            until(lambda: shows("new"), "the site has the flag")
            check_invoices_while_the_leader_dies([port], trio)
            client.delete("flags/new-checkout", timeout=DEADLINE)
            until(lambda: shows("old"), "the flag is off")


@pytest.mark.parametrize("preload", [[], ["--preload"]], ids=["plain", "preload"])
def test_django_site_keeps_its_settings_and_flags_when_workers_are_replaced(
    shop: Path, trio: list[NodeProcess], preload: list[str]
) -> None:
    needs("gunicorn")
    with (shop / "shop/settings.py").open("a") as settings:
        settings.writelines(blocks(RECIPES["Settings for Django"], "python"))
    port = free_port()
    options = f"--bind=127.0.0.1:{port}", "--workers=2", "--max-requests=1", *preload
    # gunicorn's synchronous workers exit without closing their listening socket.
    lenient = {"PYTHONWARNINGS": "error,ignore::ResourceWarning"}
    if preload:
        lenient["PYTHONWARNINGS"] += f",{FORKS}"
    site = partial(server, shop, trio, "gunicorn", *options, "shop.wsgi", **lenient)
    checkout = partial(request, port, "GET", "/checkout")

    with Client([node.http for node in trio], timeout=DEADLINE) as client:
        client.delete_prefix("site/")
        with site() as program:
            program.ended()
        assert "KeyError: 'site/secret_key'" in program.log

        client.set_all({"site/secret_key": "secret", "site/hosts": "127.0.0.1"})
        client.set("flags/new-checkout", "on")
        with site() as program:
            assert until(checkout, "the site listens") == (200, "new")
            for node in trio:
                node.kill()
            assert [checkout() for _ in range(5)] == [(200, "new")] * 5
            assert "is not current" in program.log
        with site():
            assert until(checkout, "the site boots in the outage") == (200, "new")
            for node in trio:
                node.launch()
            client.delete("flags/new-checkout")
            until(lambda: checkout() == (200, "old"), "the site catches up")


#: Two more test cases, which pass only if they run at once and have separate stores.
PARALLEL_TESTS = """
import pathlib, time

class First(ShopTests):
    def test_store_is_not_shared(self):
        name = type(self).__name__
        client.set("owner", name)
        pathlib.Path(f"{name}.started").touch()
        end = time.monotonic() + 60
        while len(list(pathlib.Path().glob("*.started"))) < 2:
            self.assertLess(time.monotonic(), end)
            time.sleep(0.02)
        self.assertEqual(client.value("owner"), name)

class Second(First):
    pass
"""


@pytest.mark.parametrize("is_parallel", [False, True])
def test_django_tests_pass_with_the_documented_command(
    shop: Path, is_parallel: bool
) -> None:
    """The settings read keys, as in the recipe "Settings for Django"."""
    with (shop / "shop/settings.py").open("a") as settings:
        settings.writelines(blocks(RECIPES["Settings for Django"], "python"))
    [command] = re.findall(r"``python (manage.py test .+?)``", RECIPES["Django"], re.S)
    if is_parallel:
        with (shop / "shop/tests.py").open("a") as tests:
            tests.write(PARALLEL_TESTS)
    output = python(shop, *command.split(), f"--parallel={2 if is_parallel else 1}")
    assert f"Ran {8 if is_parallel else 2} tests" in output
    assert "Warning" not in output


# FastAPI.


def test_fastapi_workers_survive_killed_leaders(
    tmp_path: Path, trio: list[NodeProcess]
) -> None:
    """First the cluster's leader is killed, and then the application's."""
    needs("fastapi", "uvicorn")
    project, ports = copy_of("fastapi_app", tmp_path), [free_port() for _ in range(3)]
    with ExitStack() as stack:
        workers = [
            stack.enter_context(
                server(project, trio, "uvicorn", f"--port={port}", "main:app")
            )
            for port in ports
        ]
        until(lambda: all(request(port, "GET", "/") for port in ports), "they listen")
        until(lambda: any(map(tokens, workers)), "one leads")
        check_invoices_while_the_leader_dies(ports, trio)

        def newest(worker: Program) -> int:
            return max(tokens(worker), default=0)

        def replace_leader(number: signal.Signals) -> Program:
            leader = max(workers, key=newest)
            leader.send(number)
            leader.ended()
            workers.remove(leader)
            until(lambda: max(map(newest, workers)) > newest(leader), "another leads")
            return leader

        replace_leader(signal.SIGKILL)
        assert "Application shutdown complete" in replace_leader(signal.SIGTERM).log


# Celery.

#: A broker that needs no server. The log shows which process runs a task.
CELERY_CONFIG = """
broker_url = "filesystem://"
broker_transport_options = dict.fromkeys(
    ["data_folder_in", "data_folder_out", "control_folder"], {queue!r}
)
worker_log_format = "%(process)d %(message)s"
"""

SEND_TASKS = """
import sys, tasks
for name in sys.argv[1:]:
    tasks.write_report.delay(name)
"""


WORKER = "celery", "-A", "tasks", "worker", "--pool=prefork", "--concurrency=3"


def celery_project(tmp_path: Path) -> tuple[Path, dict[str, str]]:
    """Return a copy of the example, and the variables that give it a broker."""
    needs("celery")
    project, queue = copy_of("celery_app", tmp_path), tmp_path / "queue"
    queue.mkdir()
    (project / "config.py").write_text(CELERY_CONFIG.format(queue=str(queue)))
    as_root = "ignore:You're running the worker with superuser"
    warnings = f"error,{as_root},{FORKS}"
    return project, {"CELERY_CONFIG_MODULE": "config", "PYTHONWARNINGS": warnings}


def test_celery_task_runs_once_at_a_time_and_survives_kills(
    tmp_path: Path, trio: list[NodeProcess]
) -> None:
    """First the cluster's leader is killed, and then the process that has the lock."""
    project, variables = celery_project(tmp_path)
    with server(project, trio, *WORKER, **variables) as worker:

        def writers(page: int, name: str) -> list[str]:
            return re.findall(rf"(\d+) page {page} of {name} ", worker.log)

        python(project, "-c", SEND_TASKS, *"abc", **variables)
        until(lambda: tokens(worker), "a task runs")
        leader_among(trio).kill()
        until(lambda: all(writers(2, name) for name in "abc"), "all tasks finish")
        # On a busy machine, a task may finish before it is killed.
        for name in "defgh":
            python(project, "-c", SEND_TASKS, name, **variables)
            holder = until(partial(writers, 0, name), "another task runs")[0]
            os.kill(int(holder), signal.SIGKILL)
            if not writers(2, name):
                break
        until(lambda: set(writers(2, name)) - {holder}, "another process repeats it")
    assert tokens(worker) == sorted(tokens(worker))


#: Takes the lock away during the first attempt's last page, after the last check. Also
#: adds a task for a chain's next step.
LOSE_LOCK_ONCE = """
import builtins, sys

def print(line):
    builtins.print(line)
    if line.startswith("page 2") and not client.get("lost"):
        client.set("lost", "")
        client.delete("locks/report")
        sys._getframe(1).f_locals["lock"].lost()

@app.task
def mail(_):
    builtins.print("mailed")
"""


def test_celery_chain_waits_for_an_attempt_that_keeps_its_lock(
    tmp_path: Path, trio: list[NodeProcess]
) -> None:
    project, variables = celery_project(tmp_path)
    with (project / "tasks.py").open("a") as tasks:
        tasks.write(LOSE_LOCK_ONCE)
    send = "import tasks; (tasks.write_report.s(name='a') | tasks.mail.s()).delay()"
    with Client([node.http for node in trio], timeout=DEADLINE) as client:
        client.delete("locks/report")
    with server(project, trio, *WORKER, **variables) as worker:
        python(project, "-c", send, **variables)
        until(lambda: "mailed" in worker.log, "the chain finishes")
    steps = re.findall(r"page \d|mailed", worker.log)
    assert steps == ["page 0", "page 1", "page 2"] * 2 + ["mailed"]


#: Runs the task in this process, and takes its lock away during each attempt.
ALWAYS_LOST = """
import tasks, unittest.mock
tasks.app.conf.task_always_eager = True
with unittest.mock.patch("hraftd.Lock.check", side_effect=tasks.LockLost) as check:
    result = tasks.write_report.delay("a")
print(result.state, "after", check.call_count, "attempts")
"""


def test_celery_task_that_always_loses_its_lock_gives_up(
    tmp_path: Path, trio: list[NodeProcess]
) -> None:
    needs("celery")
    project = copy_of("celery_app", tmp_path)
    output = python(project, "-c", ALWAYS_LOST, HRAFTD_ENDPOINTS=trio[0].http)
    assert output.splitlines()[-1] == "FAILURE after 3 attempts"


def test_examples_pass_mypy(shop: Path, tmp_path: Path) -> None:
    needs("mypy", "fastapi", "django-stubs", "celery-stubs")
    copy_of("fastapi_app", tmp_path)
    copy_of("celery_app", tmp_path)
    files = [f"shop/{path.name}" for path in EXAMPLES.glob("django_site/shop/*.py")]
    options = "--strict", "--follow-imports=silent"
    python(shop, "-m", "mypy", *options, "main.py", "tasks.py", *files)
