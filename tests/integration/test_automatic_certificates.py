"""``hraftd status`` and the manual's advice, as a certificate of --auto-tls ages."""

import ssl
import subprocess

import pytest

from tests.integration.etcd_command import COMMAND, READY, ask, until_logged
from tests.integration.wall_clock import WHY_NO_WALL_CLOCK, WallClock
from tests.tools.ports import free_port
from tests.tools.processes import Program, command, environment, until

pytestmark = [
    pytest.mark.release,
    pytest.mark.skipif(WHY_NO_WALL_CLOCK is not None, reason=str(WHY_NO_WALL_CLOCK)),
]


def test_certificate_is_warned_about_and_replaced_by_a_restart(tmp_path):
    clock, port = WallClock(tmp_path), free_port()
    url, copy = f"https://localhost:{port}", tmp_path / "nodes.pem"
    line = [*COMMAND, "--auto-tls", f"--listen-client-urls={url}"]
    line += [
        f"--listen-peer-urls=http://localhost:{free_port()}",
        f"--data-dir={tmp_path}/a",
    ]

    def node(name):
        (tmp_path / name).mkdir()
        return Program(tmp_path / name, line=line, environment=clock.environment)

    def copy_certificate():
        copy.write_bytes((tmp_path / "a/fixtures/client/cert.pem").read_bytes())

    def complaint():
        variables = {"HRAFTD_ENDPOINTS": url, "HRAFTD_CA": str(copy)}
        return subprocess.run(
            [command("hraftd"), "status", "--check"],
            env=environment(variables | clock.environment),
            capture_output=True,
            text=True,
            check=False,
        ).stderr

    with node("first").running() as first:
        until_logged(READY, first)
        copy_certificate()
        assert complaint() == ""
        clock.jump(24 * 340)
        until(lambda: "--auto-tls expires on" in complaint(), "the check warns")
        _, metrics = ask(port, ssl.create_default_context(cafile=copy), "/metrics")
        name = b"hraftd_certificate_expires_seconds "
        [seconds] = (
            it[len(name) :] for it in metrics.split(b"\n") if it.startswith(name)
        )
        assert round(float(seconds) / 86_400) == 365 - 340
        clock.jump(24 * 366)
        assert "certificate has expired" in complaint()
    with node("second").running() as second:
        until_logged(READY, second)
        copy_certificate()
        assert complaint() == ""
