"""The users move into the cluster once the last node of 2.0.0 has been upgraded."""

import sys

import pytest

from tests.cli import real
from tests.integration.releases import upgrade
from tests.integration.secure import run, status_of
from tests.tools.processes import until

pytestmark = pytest.mark.slow


@pytest.mark.usefixtures("as_tls_admin")
@pytest.mark.parametrize("released", ["2.0.0"], indirect=True)
def test_file_of_the_previous_release_is_taken_over(
    processes, released, secure_directory
):
    directory, ca = str(secure_directory), secure_directory / "ca.pem"
    older, options = (sys.executable, str(released)), ("--secure", directory)

    def run_older(*words):
        return real.run_line([*older, "hraftd", "user", directory, *words])

    kept, removed = (
        run_older(it, "write").stdout.strip() for it in ("kept", "removed")
    )
    old = processes.start("old", prefix=older, options=options)
    until(old.leads, "it leads")
    new = processes.start("new", join=[old.http], options=options)
    until(lambda: len(new.status()["members"]) == 2, "it has joined")
    assert status_of(new, ca, removed, "a") == 200
    user = "user", directory, "--endpoint", f"{old.http},{new.http}"
    assert "requires every member" in real.run(*user, "dev", "deny:a").stderr
    assert "Only the file has changed" in real.run(*user, "--rotate", "kept").stderr

    upgrade(old)
    until(lambda: new.status()["users_revision"] == 0, "the upgrade is complete")
    run(*user, "--timeout", "30s", "--remove", "removed")
    for node in old, new:
        assert [status_of(node, ca, it, "a") for it in (kept, removed)] == [200, 401]
    assert "users-are-in-the-cluster" in run_older("--remove", "kept").stderr
    run("status", "--check", "--secure", directory, "--endpoint", new.http)
