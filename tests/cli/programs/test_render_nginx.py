"""``hraftd render`` keeps a real nginx in step with the keys."""

import shutil
import signal
from contextlib import closing, suppress

import pytest

from tests.tools.nodes import Connection
from tests.tools.ports import free_port
from tests.tools.processes import Program, until

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(not shutil.which("nginx"), reason="needs nginx"),
]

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
    server {
        listen 127.0.0.1:{{ keys["port"] }};
        return {{ keys["status"] }};
    }
}
"""


def test_nginx_follows_valid_changes_and_never_sees_an_invalid_one(
    hraftd, client, key, tmp_path
):
    def status():
        with suppress(OSError), closing(Connection(port)) as connection:
            return connection.ask("GET", "/").status
        return None

    port = free_port()
    template, output = tmp_path / "nginx.conf.j2", tmp_path / "nginx.conf"
    # As Notepad saves it.
    template.write_text(TEMPLATE, encoding="utf-8-sig", newline="\r\n")
    client.set_all({f"{key}port": str(port), f"{key}status": "201"})
    nginx = ["nginx", "-p", str(tmp_path), "-e", "stderr", "-c"]
    render = ["render", str(template), str(output), "--prefix", key]
    render += ["--validate", " ".join([*nginx, "{}", "-t"]), "--debounce", "0"]
    assert hraftd(*render).ended() == 0
    server = Program(tmp_path / "server", line=[*nginx, str(output)])
    server.launch()
    try:
        until(lambda: status() == 201, "nginx serves the first file")
        watching = hraftd(*render, "--watch", "--", *nginx, str(output), "-s", "reload")
        client.set(f"{key}status", "202")
        until(lambda: status() == 202, "nginx has reloaded the file")
        client.set(f"{key}status", "no good at all")
        until(lambda: "stays as it is" in watching.text, "the validation has failed")
        assert "return 202;" in output.read_text()
        client.set(f"{key}status", "203")
        until(lambda: status() == 203, "nginx has reloaded the corrected file")
        template.write_text("{% if %}")
        watching.send(signal.SIGHUP)
        until(lambda: "previous template stays" in watching.text, "it is refused")
        template.write_text(TEMPLATE.replace('["status"]', '["status"] | int + 1'))
        watching.send(signal.SIGHUP)
        until(lambda: status() == 204, "nginx serves the edited template")
        watching.send(signal.SIGTERM)
        assert watching.ended() == 128 + signal.SIGTERM
        assert "stopped watching because of SIGTERM" in watching.text
    finally:
        # SIGKILL would leave the workers running.
        server.send(signal.SIGTERM)
        server.ended()
