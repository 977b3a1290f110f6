"""
Every recipe of ``docs/reference/recipes.rst``, in five trials on a secure cluster.

The user's function raises, or it hangs; the lock is lost; the cluster is away for a
minute; the quota is full. Each recipe carries on, or else its section of the manual
says what happens. All recipes run side by side, each in a thread, and meet the fault in
the user's function.
"""

import asyncio
import os
import re
import subprocess
import sys
from contextlib import ExitStack, contextmanager, suppress
from importlib.util import find_spec
from itertools import count
from threading import Event, Thread

import pytest
from attrs import frozen

from hraftd import AsyncClient, Client, HraftdError, LockLost, Refused, Unavailable
from tests.integration.secure import as_tls_admin, secure_directory
from tests.project.pages import blocks
from tests.tools.nodes import NodeProcess
from tests.tools.processes import DEADLINE, ROOT, environment, until
from tests.tools.users import add_user

__all__ = ["as_tls_admin", "secure_directory"]

pytestmark = pytest.mark.release

MANUAL = (ROOT / "docs/reference/recipes.rst").read_text("utf-8")
_INTRODUCTION, *_PARTS = re.split(r"(?m)^(.+)\n-{4,}$", MANUAL)
SECTIONS = dict(zip(_PARTS[::2], _PARTS[1::2], strict=True))
TIME_LIMIT = "A time limit for each step"

#: Seconds; this replaces the TTL of each lock and ``present`` key.
TTL = 4

#: The clients' timeout, in seconds.
TIMEOUT = 30

#: A minute, and enough to outlast a timeout of a minute.
OUTAGE = 65


class Bug(Exception):
    """An error in the user's function."""


class Stop(BaseException):
    """Ends a program after its trial."""


class Program:
    """Runs a recipe, and stands in for its user's function."""

    def __init__(self, folder, *, raises):
        self.calls = 0
        self.error = None
        self.resume = Event()
        self.stop = Event()
        self._raises = raises
        self._folder = folder
        self._clients = ExitStack()

    def work(self, *_, **__):
        """Wait for the trial's fault at the first call."""
        self.calls += 1
        if self.calls == 1:
            self.resume.wait()
            if self._raises:
                raise Bug

    def step(self, *_, **__):
        self.work()
        self.pause()

    def pause(self):
        if self.stop.wait(0.2):
            raise Stop

    def repeat(self, function, *arguments):
        while True:
            function(*arguments)
            self.pause()

    async def async_step(self, *_):
        self.step()
        await asyncio.sleep(0)

    async def keep_stepping(self, *_):
        while True:
            await self.async_step()

    def client(self):
        return self._clients.enter_context(Client.from_env(timeout=TIMEOUT))

    def run_async(self, function, *arguments):
        async def main():
            async with AsyncClient.from_env(timeout=TIMEOUT) as client:
                await function(client, *arguments)

        asyncio.run(main())

    def load(self, recipe):
        """Return the names that a recipe's code defines."""
        section = recipe.section
        included = re.findall(r"literalinclude:: (\S+)", SECTIONS[section])[:1]
        files = [ROOT / "docs/reference" / name for name in included]
        sources = blocks(SECTIONS[section], "python")
        source = "\n".join([*sources, *(it.read_text("utf-8") for it in files)])
        source = re.sub(r"ttl=1[05]\b", f"ttl={TTL}", source)
        source = source.replace("~/.cache", self._folder.as_posix())
        source = re.sub(r"\bClient\.from_env\(\)", "new_client()", source)
        names = {"__name__": "recipe", "new_client": self.client}
        exec(own_keys(source, recipe), names)
        return names

    def run(self, recipe):
        try:
            with self._clients:
                recipe.use(self, self.load(recipe))
        except Stop:
            pass
        except Exception as error:
            self.error = error


def own_keys(source, recipe):
    """Rename the keys that several recipes would share."""
    return re.sub(
        '"(?=leader/|config/|locks/report)', f'"{recipe.use.__name__}/', source
    )


def flags(program, names):
    program.repeat(lambda: names["is_enabled"]("checkout") and program.work())


def pydantic_settings(program, names):
    program.repeat(lambda: names["app"]["app/database_url"] and program.work())


def django_settings(program, names):
    program.repeat(lambda: names["site"]["site/secret_key"] and program.work())


def report(program, names):
    program.repeat(program.run_async, names["write_report"], "me", program.async_step)


def daily_job(program, names):
    for day in count():
        calls = program.calls
        for _ in range(2):
            names["once_a_day"](day, program.step)
        assert program.calls == calls + 1


def election(program, names):
    program.run_async(names["work"], "me", program.keep_stepping)


def election_in_steps(program, names):
    names["work_in_steps"](program.client(), "me", program.step)


def registration(program, names):
    program.run_async(names["announce"], "me", "host:1", program.keep_stepping)


def work_queue(program, names):
    names["work_on_jobs"](program.client(), program.step)


def partitions(program, names):
    names["work_on_partitions"](program.client(), "me", 2, program.step)


def rate_limit(program, names):
    client = program.client()
    program.repeat(lambda: names["is_allowed"](client, "me", 9999) and program.work())


def configuration(program, names):
    writer = program.client()
    key = "configuration/config/app"

    async def run():
        for number in count(100):
            with suppress(HraftdError):
                await asyncio.to_thread(writer.set, key, str(number))
            program.pause()

    def apply(config):
        if config != 999:
            program.work()

    program.run_async(names["configuration"], run, apply)


def change(program, names):
    def edit(number):
        program.work()
        return 999

    program.repeat(program.run_async, names["change"], edit)


def django_site(program, names):
    from django.conf import settings
    from django.test import RequestFactory

    if not settings.configured:
        settings.configure()

    def post():
        if names["invoices"](RequestFactory().post("/")).status_code != 503:
            program.work()

    program.repeat(post)


def fastapi_app(program, names):
    names["print"] = program.step
    program.run_async(names["campaign"])


def celery_task(program, names):
    names["print"] = program.work
    names["app"].conf.task_always_eager = True
    # An eager task ignores its retry delay, and each retry is a recursive call.
    names["write_report"].on_retry = lambda *_: program.stop.wait(0.2)
    program.repeat(lambda: names["write_report"].apply(["sales"]).get())


@frozen
class Recipe:
    section: str
    #: Uses the recipe, and calls the program's ``work`` whenever that has succeeded.
    use: object
    #: The prefix of the key that it holds while the user's function runs.
    key: str | None = None
    #: Whether it takes a function of the user's.
    has_function: bool = True
    #: For each trial that ends it, the words in which its section says so.
    raises: str | None = None
    outage: str | None = None
    lost_lock: str | None = None
    needs: str | None = None


RECIPES = [
    Recipe("Feature flags", flags, has_function=False),
    Recipe(
        "Settings for pydantic",
        pydantic_settings,
        has_function=False,
        needs="pydantic_settings",
    ),
    Recipe("Settings for Django", django_settings, has_function=False),
    Recipe(
        "A lock around work that must not be done twice",
        report,
        "locks/report",
        raises="An exception in ``write``",
        outage="or an outage, releases the lock and reaches the caller",
        lost_lock="If the lock is lost, the caller gets ``LockLost``",
    ),
    Recipe(
        "A job that every machine starts",
        daily_job,
        "locks/job",
        raises="If ``work`` raises",
        outage="or an outage outlasts the timeout, the call fails",
        lost_lock="If the lock is lost, the call raises ``LockLost``",
    ),
    *(
        Recipe("Leader election", use, "leader/workers", raises="ends the leadership")
        for use in (election, election_in_steps)
    ),
    Recipe("Service registration", registration, "servers/", raises="ends the call"),
    Recipe("A work queue", work_queue, "queue/claims/", outage="An outage ends a busy"),
    Recipe("Partitions shared among workers", partitions, "workers/"),
    Recipe("A rate limit", rate_limit, has_function=False, outage="the call raises"),
    Recipe("Reloading configuration", configuration),
    Recipe(
        "Reloading configuration",
        change,
        raises="It raises if ``edit`` does",
        outage="does, in an outage",
    ),
    Recipe("Django", django_site, has_function=False, needs="django"),
    Recipe("FastAPI", fastapi_app, "leader/shop", needs="fastapi"),
    Recipe("Celery", celery_task, "locks/report", raises="fails the", needs="celery"),
]


def seed(client):
    client.set_all(
        {"flags/checkout": "on", "site/secret_key": "s", "last-invoice": "1"}
    )
    client.set("app/database_url", "sqlite://")
    client.set_all(
        {f"{name}/config/app": "999" for name in ("configuration", "change")}
    )
    client.set_all({f"queue/jobs/{number:04}": "work" for number in range(1000)})


def fill_quota(client):
    numbers = count()
    for size in 10_000, 100, 0:
        with suppress(Refused):
            while True:
                client.set(f"{next(numbers)}", "x" * size)


def held_by(client, recipe):
    prefix = own_keys(f'"{recipe.key}', recipe).removeprefix('"')
    return {item.key: item.value for item in client.items(prefix)}


@pytest.fixture
def node(tmp_path, secure_directory, as_tls_admin, monkeypatch):
    """Run a secure node, and set the variables by which a program finds it."""
    password = add_user(secure_directory, "app", ["write"])
    options = ["--quota", "1MB", "--secure", str(secure_directory)]
    node = NodeProcess(tmp_path, "node0", options=options)
    monkeypatch.setenv("HRAFTD_ENDPOINTS", node.http)
    monkeypatch.setenv("HRAFTD_CA", str(secure_directory / "ca.pem"))
    monkeypatch.setenv("HRAFTD_USER", f"app:{password}")
    try:
        until(node.start().leads, "it leads")
        yield node
    finally:
        node.kill()


@contextmanager
def running(recipes, folder, *, raises):
    """Start a program for each recipe, and wait until all are in their functions."""
    programs = {
        recipe: Program(folder, raises=raises and recipe.has_function)
        for recipe in recipes
    }
    threads = [Thread(target=it.run, args=[recipe]) for recipe, it in programs.items()]
    try:
        for thread in threads:
            thread.start()
        for recipe, program in programs.items():
            until(lambda it=program: it.calls or it.error, f"{recipe} starts")
        yield programs
    finally:
        for program in programs.values():
            program.stop.set()
            program.resume.set()
        for thread in threads:
            thread.join(DEADLINE)


@pytest.mark.parametrize(
    "trial",
    ["raises", "hangs", "lost lock", "outage", "quota", "raises at a full quota"],
)
def test_recipe_carries_on_unless_the_manual_says_otherwise(trial, node, tmp_path):
    recipes = [it for it in RECIPES if it.needs is None or find_spec(it.needs)]
    raises = "raises" in trial
    with ExitStack() as stack:
        client = stack.enter_context(Client.from_env(timeout=DEADLINE))
        seed(client)
        if "quota" in trial:
            fill_quota(client)
        programs = stack.enter_context(running(recipes, tmp_path, raises=raises))
        if trial == "hangs":
            assert_keys_are_kept(client, [it for it in recipes if it.key])
        if trial == "lost lock":
            take_keys_away(client, [it for it in recipes if it.key])
        if trial == "outage":
            node.kill()
        for program in programs.values():
            program.resume.set()
        if trial == "outage":
            with pytest.raises(Unavailable):
                client.get("a", timeout=OUTAGE)
            until(node.start().leads, "it leads again")
        for recipe, program in programs.items():
            words, kind = {
                "raises": (recipe.raises, Bug),
                "outage": (recipe.outage, HraftdError),
                "lost lock": (recipe.lost_lock, LockLost),
            }.get("raises" if raises else trial, (None, None))
            if words:
                assert words in " ".join(SECTIONS[recipe.section].split())
                error = until(lambda it=program: it.error, f"{recipe} ends")
                assert isinstance(error, kind), recipe
                if raises and recipe.key:
                    assert not held_by(client, recipe), recipe
            else:
                assert_carries_on(program, recipe)
        if raises:
            assert client.value("queue/dead/0000") == "work"
        if trial == "lost lock":
            for prefix in "servers/", "workers/":
                until(lambda it=prefix: list(client.items(it)), f"{prefix} is back")


def take_keys_away(client, recipes):
    """Delete the recipes' keys, and wait until their renewals have noticed."""
    for recipe in recipes:
        [key] = held_by(client, recipe)
        client.delete(key)
    outlast_ttl(client)


def outlast_ttl(client):
    client.set("timer", "", ttl=TTL + 1)
    until(lambda: not client.get("timer"), "the TTL has passed")


def assert_keys_are_kept(client, recipes):
    assert "even if your function hangs" in " ".join(_INTRODUCTION.split())
    before = [held_by(client, recipe) for recipe in recipes]
    outlast_ttl(client)
    assert all(before)
    assert [held_by(client, recipe) for recipe in recipes] == before


def assert_carries_on(program, recipe):
    calls = program.calls
    until(lambda: program.calls > calls + 2 or program.error, f"{recipe} carries on")
    assert program.error is None, recipe


def test_rate_limit_can_use_up_the_margin_of_a_full_quota(node):
    section, names = SECTIONS["A rate limit"], {}
    assert "use up the margin that locks need" in " ".join(section.split())
    exec("\n".join(blocks(section, "python")), names)
    with Client.from_env(timeout=DEADLINE) as client:
        fill_quota(client)
        assert names["is_allowed"](client, "first", 1)
        with suppress(Refused):
            for user in range(1000):
                names["is_allowed"](client, user, 1)
        with pytest.raises(Refused, match="quota"):
            client.lock("locks/report", TTL).acquire()


def test_pydantic_ignores_no_key_silently(node, tmp_path, caplog):
    pytest.importorskip("pydantic_settings")
    [recipe] = (it for it in RECIPES if it.use is pydantic_settings)
    stored = {"app/DATABASE_URL": "sqlite://", "app/pool-size": "9", "app/debgu": "on"}
    program = Program(tmp_path, raises=False)
    with program._clients:
        program.client().set_all(stored)
        settings = program.load(recipe)["settings"]
    assert (settings.database_url, settings.pool_size) == ("sqlite://", 9)
    assert caplog.messages == ["ignoring the unknown setting 'debgu'"]


def test_every_section_with_code_is_on_trial():
    has_code = re.compile("code-block:: python|literalinclude").search
    on_trial = {recipe.section for recipe in RECIPES} | {TIME_LIMIT}
    assert {title for title, text in SECTIONS.items() if has_code(text)} == on_trial


def test_time_limit_lets_another_worker_replace_a_leader_that_hangs(node):
    """The watchdog ends the process, although its event loop is blocked."""
    sources = (SECTIONS[title] for title in ("Leader election", TIME_LIMIT))
    source = "\n".join(block for text in sources for block in blocks(text, "python"))
    main = """
import asyncio, io, sys, threading
from hraftd import AsyncClient

sys.stderr = io.StringIO()  # As in a Celery worker, it has no file descriptor.

async def lead(token):
    with watchdog(0.5):
        pass
    await asyncio.sleep(1)
    print("the first step was in time", flush=True)
    with watchdog(0.5):
        threading.Event().wait()

asyncio.run(work(AsyncClient.from_env(), "hung", lead))
"""
    line = [sys.executable, "-c", source.replace("ttl=10", f"ttl={TTL}") + main]
    variables = {name: os.environ[name] for name in os.environ if "HRAFTD_" in name}
    hung = subprocess.run(
        line,
        env=environment(variables),
        capture_output=True,
        text=True,
        timeout=DEADLINE,
    )
    assert (hung.returncode, hung.stdout) == (1, "the first step was in time\n")
    assert " in lead\n" in hung.stderr
    with Client.from_env() as client:
        assert client.election("leader/workers", "next", TTL).acquire(timeout=DEADLINE)
