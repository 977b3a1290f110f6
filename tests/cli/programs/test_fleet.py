"""Three real servers behind a real nginx, and a client that notices every failure."""

import shlex
import shutil
import signal
import sys
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from threading import Event
from urllib.request import ProxyHandler, build_opener

import pytest

from tests.cli.programs import linux_only
from tests.cli.real import command
from tests.tools.ports import free_port
from tests.tools.processes import Program, until

pytestmark = [pytest.mark.slow, linux_only]

TEMPLATE = """\
daemon off;
pid nginx.pid;
error_log stderr;
events {}
http {
    access_log off;
    {% for kind in "client_body", "proxy", "fastcgi", "uwsgi", "scgi" %}
    {{ kind }}_temp_path .;
    {% endfor %}
    upstream app {
        {% for address in keys.values() %}
        server {{ address }};
        {% endfor %}
    }
    server {
        listen 127.0.0.1:PORT;
        # A retry would hide a request that went to a server that had stopped.
        location / { proxy_pass http://app; proxy_next_upstream off; }
    }
}
"""

SERVER = """\
import os, socket, sys
assert os.environ["GREETING"] not in ("invalid", "crash")
with socket.create_server(("127.0.0.1", int(sys.argv[1]))) as server:
    while True:
        with server.accept()[0] as connection:
            if connection.recv(4096):
                text = f"{os.environ['GREETING']} {sys.argv[1]}"
                connection.sendall(b"HTTP/1.0 200 OK\\r\\n\\r\\n" + text.encode())
"""


def start_server(hraftd, key, port, address):
    python = sys.executable, "-S", "-c"
    connect = f"import socket; socket.create_connection(('127.0.0.1', {port}))"
    check = shlex.join([*python, connect])
    return hraftd(
        *("run", "--env", f"{key}app/", "--restart", "--debounce", "0"),
        *("--validate", "sh -c 'test $GREETING != invalid'"),
        *("--one-at-a-time", f"{key}lock", "--ready", check, "--"),
        *command("present", f"{key}servers/{port}", f"127.0.0.1:{port}"),
        *("--endpoint", address, "--check", check, "--interval", "300ms", "--"),
        *(*python, SERVER, str(port)),
    )


@pytest.mark.skipif(not shutil.which("nginx"), reason="needs nginx")
def test_neither_a_good_nor_a_bad_change_fails_a_request(
    hraftd, client, address, key, tmp_path
):
    def get():
        with opener.open(f"http://127.0.0.1:{front}", timeout=30) as response:
            return response.read().decode()

    def ask_steadily():
        while not done.wait(0.02):
            answers[get()] += 1

    def wait_until_all_say(greeting):
        def have_answered():
            return asking.done() or all(answers[f"{greeting} {it}"] for it in ports)

        answers.clear()
        until(have_answered, f"each server says {greeting}")
        assert not asking.done(), asking.exception()

    opener = build_opener(ProxyHandler({}))
    answers = Counter()
    done = Event()
    front, *ports = (free_port() for _ in range(4))
    client.set(f"{key}app/greeting", "hello")
    servers = [start_server(hraftd, key, port, address) for port in ports]
    until(lambda: len(client.list(f"{key}servers/").items) == len(ports), "all are up")
    template, output = tmp_path / "nginx.conf.j2", tmp_path / "nginx.conf"
    template.write_text(TEMPLATE.replace("PORT", str(front)))
    render = ["render", str(template), str(output), "--prefix", f"{key}servers/"]
    assert hraftd(*render).ended() == 0
    line = ["nginx", "-p", str(tmp_path), "-e", "stderr", "-c", str(output)]
    nginx = Program(tmp_path / "nginx", line=line)
    nginx.launch()
    with ExitStack() as cleanup:
        # SIGKILL would leave the workers running.
        cleanup.callback(nginx.ended)
        cleanup.callback(nginx.send, signal.SIGTERM)
        until((tmp_path / "nginx.pid").exists, "nginx listens")
        output.write_text("")
        watch = hraftd(
            *render, "--watch", "--debounce", "0", "--", *line, "-s", "reload"
        )
        watch.says("wrote")
        asking = cleanup.enter_context(ThreadPoolExecutor()).submit(ask_steadily)
        cleanup.callback(done.set)

        client.set(f"{key}app/greeting", "welcome")
        wait_until_all_say("welcome")
        for bad, report in ("invalid", "validation failed"), ("crash", "before it was"):
            client.set(f"{key}app/greeting", bad)
            for server in servers:
                server.says(report)
            wait_until_all_say("welcome")
        servers[0].send(signal.SIGTERM)
        assert servers[0].ended() == 128 + signal.SIGTERM
    asking.result()
