"""
A job queue in which each process submits jobs and works on everyone's.

Run this three times, as ``a``, ``b`` and ``c`` with ports of their own, and kill any
one of them::

    python job_queue.py --id a --haddr localhost:11000 --raddr localhost:12000
        --join localhost:11000,localhost:11001,localhost:11002 mail backup report

If a worker dies or is too slow, its claim expires and another worker takes the job. So
a job may be performed twice, but only its first result is kept.
"""

import argparse
import asyncio
import time
from contextlib import suppress
from dataclasses import dataclass, field

from hraftd.replicated import AsyncMember, OutcomeUnknown, Unavailable, command

CLAIM_SECONDS = 5


@dataclass
class Claim:
    worker: str
    deadline: float


@dataclass
class Queue:
    """Each command is safe to repeat, the easiest way to handle OutcomeUnknown."""

    pending: dict[str, Claim | None] = field(default_factory=dict)
    results: dict[str, str] = field(default_factory=dict)

    @command
    def put(self, job: str) -> None:
        if job not in self.results:
            self.pending.setdefault(job, None)

    @command
    def claim(self, worker: str, now: float, deadline: float) -> str | None:
        # The caller passes the time in, because a command must not read a clock.
        job = self.next_job(worker, now)
        if job is not None:
            self.pending[job] = Claim(worker, deadline)
        return job

    @command
    def finish(self, job: str, result: str) -> None:
        if job in self.pending:
            del self.pending[job]
            self.results[job] = result

    def next_job(self, worker: str, now: float) -> str | None:
        """Return the job that a worker already holds, or else the oldest free one."""
        free = None
        for job, claim in self.pending.items():
            if claim is not None and claim.worker == worker:
                return job
            if free is None and (claim is None or claim.deadline <= now):
                free = job
        return free


async def call_until_answered(member, method, *args):
    """Repeat a call. It may then run twice, so that has to be harmless."""
    while True:
        with suppress(Unavailable, OutcomeUnknown):
            return await member.call(method, *args)


async def submit(member, job):
    """Add a job to the queue, and return its result."""
    await call_until_answered(member, Queue.put, job)
    await member.wait(lambda queue: job in queue.results)
    return member.peek(lambda queue: queue.results[job])


async def work(member, worker, perform, clock=time.time):
    """Perform the next job, if one becomes available within a second."""
    try:
        # A claim expires without any change to the queue, hence the timeout.
        await member.wait(lambda queue: queue.next_job(worker, clock()), timeout=1)
    except TimeoutError:
        return
    now = clock()
    deadline = now + CLAIM_SECONDS
    job = await call_until_answered(member, Queue.claim, worker, now, deadline)
    if job is not None:
        await call_until_answered(member, Queue.finish, job, await perform(job))


async def main(id, jobs, **addresses):
    async def perform(job):
        print(f"working on {job}", flush=True)
        await asyncio.sleep(1)
        return f"done by {id}"

    async def report(job):
        print(f"{job}: {await submit(member, job)}", flush=True)

    member = AsyncMember(Queue, id=id, data=f"data/{id}", expect=3, **addresses)
    async with member, asyncio.TaskGroup() as tasks:
        for job in jobs:
            tasks.create_task(report(job))
        while True:
            await work(member, id, perform)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description="A replicated job queue.")
    for option in ("--id", "--haddr", "--raddr", "--join"):
        parser.add_argument(option, required=True)
    parser.add_argument("jobs", nargs="*")
    with suppress(KeyboardInterrupt):
        asyncio.run(main(**vars(parser.parse_args())))
