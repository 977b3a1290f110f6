"""Runs the course's command."""

import subprocess
import sys

from tests.tools.processes import DEADLINE, environment

COURSE = (sys.executable, "-m", "hraftd.course")


def course(*words, typed="", status=None, timeout=DEADLINE):
    done = subprocess.run(
        [*COURSE, *words],
        input=typed,
        capture_output=True,
        text=True,
        env=environment({}),
        timeout=timeout,
    )
    assert "Traceback" not in done.stderr
    assert status in (None, done.returncode)
    return done.stdout + done.stderr
