"""Runs programs that were written for etcd's gRPC API, and kills the leader."""

import json
import shutil
import subprocess
from contextlib import contextmanager
from typing import TYPE_CHECKING

import pytest
from attrs import frozen

from tests.tools.nodes import leader_among
from tests.tools.processes import DEADLINE, Program, until

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence
    from pathlib import Path

    from tests.tools.nodes import NodeProcess


def needs(program: str, package: str) -> pytest.MarkDecorator:
    """Return a mark that skips a test unless the program is on the ``PATH``."""
    return pytest.mark.skipif(
        shutil.which(program) is None,
        reason=f"install {program}, which is in conda-forge's {package}",
    )


def attempt(line: Sequence[str], given: str = "") -> subprocess.CompletedProcess[str]:
    """Run a command once, with ``given`` as its input."""
    done = subprocess.run(
        line, input=given, capture_output=True, text=True, timeout=2 * DEADLINE
    )
    if done.returncode:
        print(f"--- {' '.join(line)}\n{done.stderr}")
    return done


def eventually(line: Sequence[str], given: str = "") -> str:
    """
    Repeat an idempotent command until it succeeds, and return its output.

    A request may fail during an election, which a busy machine can cause at any time.
    """

    def succeeded() -> subprocess.CompletedProcess[str] | None:
        done = attempt(line, given)
        return None if done.returncode else done

    output: str = until(succeeded, f"{line[0]} succeeds", 2 * DEADLINE).stdout
    return output


@frozen
class Etcdctl:
    """etcdctl, with these nodes as its endpoints."""

    nodes: Sequence[NodeProcess]
    options: Sequence[str] = ()

    def line(self, *words: str) -> list[str]:
        endpoints = ",".join(f"127.0.0.1:{node.http_port}" for node in self.nodes)
        timeouts = "--dial-timeout=30s", "--command-timeout=30s"
        keepalive = "--keepalive-timeout=60s"
        options = f"--endpoints={endpoints}", *timeouts, keepalive, *self.options
        return ["etcdctl", *options, *words]

    def run(self, *words: str, given: str = "") -> list[str]:
        """Return the words that a successful command prints."""
        return eventually(self.line(*words), given).split()

    def error(self, *words: str) -> str:
        """Return the error of a command that must fail."""
        done = attempt(self.line(*words))
        assert done.returncode, done.stdout
        return done.stderr

    def put(self, key: str, value: str) -> str:
        """Set a key, and return the revision."""
        answer = json.loads(eventually(self.line("put", key, value, "-w", "json")))
        return str(answer["header"]["revision"])


@contextmanager
def background(directory: Path, line: Sequence[str]) -> Iterator[Program]:
    """Run a program during the context, then kill it and print its last output."""
    program = Program(directory, line=line)
    program.launch()
    try:
        yield program
    finally:
        # A graceful shutdown of kube-apiserver can take a minute.
        program.kill()
        print(f"--- {directory.name}\n{program.log[-10_000:]}")


def kill_leader(nodes: Sequence[NodeProcess]) -> NodeProcess:
    """Kill the leader and return it, without waiting for its successor."""
    leader = leader_among(nodes)
    leader.kill()
    return leader
