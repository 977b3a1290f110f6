"""The job queue's own worker, through crashes and partitions. Run it with pytest."""

from itertools import count

from job_queue import Queue, call_until_answered, work

from hraftd.replicated.testing import simulate


def is_consistent(queue):
    """Whether no job is both pending and finished, and no worker holds two jobs."""
    workers = [claim.worker for claim in queue.pending.values() if claim]
    is_disjoint = queue.pending.keys().isdisjoint(queue.results)
    return is_disjoint and len(workers) == len(set(workers))


async def program(member):
    async def perform(job):
        await member.sleep(member.random.uniform(0, 0.2))
        return f"done by {member.id}"

    job = f"job {member.random.random()}"
    await call_until_answered(member, Queue.put, job)
    assert await member.read(lambda queue: job in queue.pending | queue.results)

    # The workers' clocks disagree, so some claims expire while a job is in progress.
    clock = count(member.random.randrange(10)).__next__
    results = await member.read(lambda queue: queue.results)
    await work(member, member.id, perform, clock)
    assert await member.read(lambda queue: results.items() <= queue.results.items())


def test_no_job_or_result_is_lost():
    simulate(Queue, program, check=is_consistent, seeds=range(3))
