"""The blocking client in web servers that fork or monkey-patch Python."""

import os
import signal
import sys
from typing import TYPE_CHECKING
from urllib.error import URLError
from urllib.request import urlopen

import pytest

from tests.tools.ports import free_port
from tests.tools.processes import ROOT, Program, until

if TYPE_CHECKING:
    from pathlib import Path

#: The application uses the client at import time, before the server forks.
APPLICATION = """
from hraftd.client.blocking import Client

client = Client("{address}")
client.set("color", "blue")
colors = client.mirror("color").start()

def application(environ, start):
    try:
        with client.lock("locks/page", 10):
            client.set("color", "red")
            text = colors["color"]
    except RuntimeError as error:
        text = str(error)
    start("200 OK", [("Content-Type", "text/plain")])
    return [text.encode()]
"""

GUNICORN = [
    *("-m", "gunicorn", "--workers", "2", "--preload", "page"),
    *("--bind", "{address}", "--graceful-timeout", "1"),
]
UWSGI = [
    *("-c", "import pyuwsgi, sys; pyuwsgi.run(sys.argv[1:])"),
    *("--master", "--module", "page", "--http-socket", "{address}"),
    # As the manual requires. Otherwise uWSGI may fork while the client's background
    # thread holds the GIL, and the worker then waits for the GIL forever.
    *("--enable-threads", "--py-call-uwsgi-fork-hooks"),
]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("module", "line", "answer"),
    [
        ("gunicorn", GUNICORN, "red"),
        ("gevent", [*GUNICORN, "-k", "gevent"], "patch_all() before"),
        ("gevent", [*GUNICORN, "-k", "gevent", "-c", "patched.py"], "red"),
        ("pyuwsgi", UWSGI, "red"),
    ],
)
def test_client_created_before_the_fork_works_in_web_server_workers(
    address: str, tmp_path: Path, module: str, line: list[str], answer: str
) -> None:
    """A worker uses the master's client and mirror, or gets an error with advice."""
    pytest.importorskip(module)
    own = f"127.0.0.1:{free_port()}"
    server = Program(
        tmp_path,
        line=[sys.executable, *(each.format(address=own) for each in line)],
        environment={"PYTHONPATH": f"{ROOT}{os.pathsep}{tmp_path}"},
    )
    (tmp_path / "page.py").write_text(APPLICATION.format(address=address))
    (tmp_path / "patched.py").write_text(
        "from gevent import monkey\n\nmonkey.patch_all()\n"
    )

    def answers() -> str:
        assert server.is_running, server.log
        try:
            with urlopen(f"http://{own}", timeout=10) as response:
                text: str = response.read().decode()
        except URLError:
            return ""
        assert text == "blue" or answer in text
        return text

    server.launch()
    try:
        for _ in range(3):
            until(lambda: answer in answers(), "the server has the answer")
    finally:
        server.send(signal.SIGINT)
        server.ended()
