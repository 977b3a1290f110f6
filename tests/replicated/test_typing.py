"""What mypy knows about a user's calls, without any plugin or settings of ours."""

import re
import subprocess
import sys

import pytest

from tests.tools.processes import ROOT

#: A line on which mypy must report an error ends with that error's code.
PROGRAM = """
from dataclasses import dataclass, field
from typing import assert_type

from hraftd.replicated import AsyncMember, Member, MemberProtocol, TwistedMember
from hraftd.replicated import command
from hraftd.replicated.testing import simulate


@dataclass
class Queue:
    jobs: list[str] = field(default_factory=list)

    @command
    def put(self, job: str, *, urgent: bool = False) -> int:
        self.jobs.insert(0 if urgent else len(self.jobs), job)
        return len(self.jobs)


@dataclass
class Other:
    @command
    def reset(self) -> None: ...


def blocking() -> None:
    assert_type(Queue().put("mail"), int)
    with Member(Queue, data=None, id="a") as member:
        assert_type(member, Member[Queue])
        assert_type(member.call(Queue.put, "mail"), int)
        assert_type(member.call(Queue.put, job="mail", urgent=True), int)
        assert_type(member.read(lambda queue: queue.jobs), list[str])
        assert_type(member.peek(lambda queue: queue.jobs[0]), str)
        assert_type(member.wait(lambda queue: len(queue.jobs), timeout=1), int)

        member.call(Queue.put, 7)  # arg-type
        member.call(Queue.put, "mail", urgent="yes")  # arg-type
        member.call(Queue.put)  # call-arg
        member.call(Other.reset)  # arg-type
        member.call(Queue.put, "mail").upper()  # attr-defined
        member.read(lambda queue: queue.jbos)  # attr-defined


async def asynchronous() -> None:
    async with AsyncMember(Queue, data=None, id="a") as member:
        assert_type(member, AsyncMember[Queue])
        assert_type(await member.call(Queue.put, "mail", urgent=True), int)
        assert_type(await member.read(lambda queue: queue.jobs), list[str])
        assert_type(member.peek(lambda queue: queue.jobs[0]), str)
        assert_type(await member.wait(lambda queue: len(queue.jobs)), int)

        await member.call(Queue.put, 7)  # arg-type
        (await member.call(Queue.put, "mail")).upper()  # attr-defined
        member.call(Queue.put, "mail")  # unused-coroutine


async def anywhere(member: MemberProtocol[Queue]) -> None:
    assert_type(await member.call(Queue.put, member.id), int)
    assert_type(await member.read(lambda queue: queue.jobs), list[str])
    await member.sleep(member.random.random() + member.time())

    await member.call(Queue.put, 7)  # arg-type


async def everywhere() -> None:
    simulate(Queue, anywhere)
    await anywhere(AsyncMember(Queue, data=None))
    await anywhere(TwistedMember(Queue, data=None))

    await anywhere(Member(Queue, data=None))  # arg-type
"""


@pytest.mark.slow
@pytest.mark.skipif(sys.platform == "win32", reason="types are the same everywhere")
def test_mypy_accepts_correct_calls_and_flags_mistakes(tmp_path):
    (tmp_path / "program.py").write_text(PROGRAM, "utf-8")
    checked = subprocess.run(
        [
            *(sys.executable, "-m", "mypy", "--strict", "--config-file="),
            # As for an installed package, errors inside hraftd are not reported.
            *("--follow-imports=silent", "--cache-dir", tmp_path / "cache"),
            tmp_path / "program.py",
        ],
        cwd=ROOT,
        capture_output=True,
        text=True,
        timeout=300,
    )
    expected = {
        (str(number), line.partition("  # ")[2])
        for number, line in enumerate(PROGRAM.splitlines(), 1)
        if "  # " in line
    }
    found = re.findall(r"program\.py:(\d+): error: .*\[(.+)\]$", checked.stdout, re.M)
    assert set(found) == expected, checked.stdout + checked.stderr
