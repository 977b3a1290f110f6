"""
A program whose tasks queue for one lock, and which prints how fast the queue drains.

Run it as ``python lock_waiters.py WAITERS PORT``.
"""

from __future__ import annotations

import asyncio
import json
import sys
import time

from hraftd import AsyncClient

__all__ = ["main"]

#: A short queue is drained repeatedly, until it has served this many waiters.
_HANDOVERS = 200

#: Seconds between the arrivals of two waiters, and for the last to start its watch.
_ARRIVAL_SECONDS = 0.01
_SETTLE_SECONDS = 0.2

#: A queue that takes longer to drain is rated by the waiters that it has served.
_DRAIN_SECONDS = 60


async def _drain(client: AsyncClient, waiters: int) -> tuple[int, float, float]:
    """Return the number of handovers, their seconds, and their processor seconds."""
    name, served = f"locks/{time.time_ns()}", []

    async def take() -> None:
        async with client.lock(name, ttl=15) as lock:
            served.append(lock.token)

    async def count_queued() -> int:
        return len([item async for item in client.items(f"{name}/waiting/")])

    tasks = []
    async with client.lock(name, ttl=60):
        for _ in range(waiters):
            tasks.append(asyncio.create_task(take()))
            await asyncio.sleep(_ARRIVAL_SECONDS)
        while await count_queued() < waiters:
            await asyncio.sleep(_SETTLE_SECONDS)
        await asyncio.sleep(_SETTLE_SECONDS)
        began, cpu = time.monotonic(), time.process_time()
    done, pending = await asyncio.wait(tasks, timeout=_DRAIN_SECONDS)
    result = len(served), time.monotonic() - began, time.process_time() - cpu
    for task in pending:
        task.cancel()
    await asyncio.gather(*done)
    if served != sorted(set(served)):
        raise ValueError("the fencing tokens did not increase")
    return result


async def _measure(waiters: int, port: int) -> None:
    async with AsyncClient(f"127.0.0.1:{port}", timeout=30) as client:
        queues = max(_HANDOVERS // waiters, 1)
        drains = [await _drain(client, waiters) for _ in range(queues)]
        handovers, seconds, cpu = map(sum, zip(*drains, strict=True))
        figures = {"rate": handovers / seconds, "cpu_us": cpu / handovers * 1e6}
        print("figures", json.dumps(figures), flush=True)


def main() -> None:
    asyncio.run(_measure(*map(int, sys.argv[1:])))


if __name__ == "__main__":
    main()
