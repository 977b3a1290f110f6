"""
A program that uses what the manual of 1.4.0 added: calls of ``update`` that decline, a
daily job's key, and a work queue's dead jobs.

``python program.py ADDRESS SECURE USER``, for a node of a secure cluster.
"""

import sys
from concurrent.futures import ThreadPoolExecutor

from hraftd import ChangedAt, Client, Delete, Operation, Set

ADDRESS, SECURE, USER = sys.argv[1:]

WEEK = 7 * 86400


class SoldOut(Exception):
    pass


def sell_three_tickets(client):
    def take_one(sold):
        if sold == "3":
            raise SoldOut
        return str(int(sold or 0) + 1)

    def buy(_):
        try:
            return int(client.update("sold", take_one).value)
        except SoldOut:
            return 0

    with ThreadPoolExecutor(8) as threads:
        assert sorted(filter(None, threads.map(buy, range(16)))) == [1, 2, 3]


def run_a_daily_job(client):
    def begin():
        return client.update("job/today", lambda old: old or "started", ttl=WEEK)

    assert begin().value == "started"
    client.set("job/today", "done", keep_ttl=True)
    [job] = client.items("job/", level="linearizable")
    assert 0 < job.ttl <= WEEK
    assert begin().value == "done"


def move_a_failed_job(client):
    client.set("queue/jobs/1", "fails")
    [job] = client.items("queue/jobs/", level="linearizable")
    with client.lock("queue/claims/1", ttl=15, wait=0) as claim:
        finish: list[Operation] = [Delete(job.key), Set("queue/dead/1", job.value)]
        conditions = [claim.condition, ChangedAt(job.key, job.index)]
        assert client.transact(conditions, finish).succeeded
        assert not client.transact(conditions, finish).succeeded
    assert client.get("queue/dead/1", level="linearizable").value == "fails"


with Client(ADDRESS, secure=SECURE, timeout=30) as client:
    sell_three_tickets(client)
    run_a_daily_job(client)
    move_a_failed_job(client)
