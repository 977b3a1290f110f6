"""
In an outage, a mirror starts with what the reference says that its cache holds.

Programs with different addresses, prefixes and users share one path. They run one after
another, while their clusters go down, revoke their access, and come back. The judge is
a list of the files that should exist. After each run, it starts every program in an
outage, and searches the files for revoked values.
"""

import os
from itertools import count, product
from random import Random
from typing import NamedTuple

import pytest

from hraftd.client import Refused, Unavailable
from tests.client import SILENT, A, B, C, FakeResponse, World, busy
from tests.laws.probes import probing
from tests.tools.seeds import SEED
from tests.tools.sites import build_site
from tests.web import OneNode
from tests.web.secure import SECRET, Directory

pytestmark = pytest.mark.medium

#: The cluster at each address, and the addresses that a program may be given.
CLUSTERS = {A: "production", B: "production", C: "staging"}
ADDRESSES = [(A,), (B,), (A, B), (C,)]

PREFIXES, USERS = ["k", "l"], ["anna", "ben"]

#: What answers in a cluster's place; ``None`` if nothing listens.
OUTAGES = [
    *(None, SILENT, busy()),
    FakeResponse(401, b"Unauthorized"),
    FakeResponse(403, {"message": "a proxy's own refusal"}),
    FakeResponse(429, {"error": "too many", "code": "login_throttled"}),
]

#: Long enough for a mirror to try again after a few throttled logins.
DENIAL_SECONDS = 6

#: Each way to read a mirror.
READS = [
    *(dict, len, list),
    lambda it: it[it._prefix],
    lambda it: it.get(it._prefix),
    lambda it: it._prefix in it,
    lambda it: list(it.keys()),
    lambda it: it.items(),
    lambda it: it.values(),
]


class Program(NamedTuple):
    addresses: tuple[str, ...]
    prefix: str
    user: str

    def may_use_file_of(self, writer):
        has_address = set(self.addresses) & set(writer.addresses)
        return has_address and self.prefix == writer.prefix


class Story:
    def __init__(self, path, probes, rng):
        self.path, self.probes, self.rng = path, probes, rng
        self.world, self.numbers = World(A), count(1)
        self.directory, self.sites = Directory(), {}
        for name in dict.fromkeys(CLUSTERS.values()):
            node = OneNode(self.world.clock)
            parts = node.gateway, node.server, node.clock
            self.sites[name] = build_site(*parts, security=self.directory)
        #: The writer and the value of each file, the newest last.
        self.files = []
        self.revoked_values, self.clients = [], []

    # The clusters.

    def route(self, site_at):
        network = self.world.network
        network.sites.clear()
        for connection in network.open_connections:
            connection.server.reset()
        for address in CLUSTERS:
            if site := site_at(address):
                network.sites[address] = site

    def begin_outage(self, answer):
        for address in CLUSTERS:
            self.world[address].otherwise = answer
        self.route(lambda address: answer and self.world[address])

    def end_outage(self):
        self.route(lambda address: self.sites[CLUSTERS[address]])

    def allow_all(self):
        self.directory.change(**dict.fromkeys(USERS, "read"))

    def narrow_rights(self, user):
        self.directory.change(**dict.fromkeys(USERS, "read") | {user: "read:other"})

    def remove_user(self, user):
        self.directory.change(**{it: "read" for it in USERS if it != user})

    def write(self, program):
        value = f"value {next(self.numbers)}."
        client = self.client_of(program._replace(user="admin"))
        self.world.result_of(client.set(program.prefix, value))
        client.close()
        return value

    # The programs.

    def client_of(self, program):
        user = f"{program.user}:{program.user}{SECRET}"
        return self.world.new_client(program.addresses, user=user, tls=False, timeout=3)

    def start(self, program, **options):
        self.clients.append(self.client_of(program))
        mirror = self.clients[-1].mirror(program.prefix, cache=self.path, **options)
        return self.world.result_of(mirror.start())

    def stop_all(self):
        while self.clients:
            self.world.result_of(self.clients.pop().close())

    def own_files(self, program):
        return [it for it in self.files if program.may_use_file_of(it[0])]

    def cached(self, program):
        own = self.own_files(program)
        return {program.prefix: own[-1][1]} if own else {}

    def follow(self, program, mirror):
        value = self.write(program)
        self.world.until(lambda: mirror == {program.prefix: value})
        assert mirror.is_current
        self.world.pass_time(1.5, step=0.25)
        for replaced in self.own_files(program)[-1:]:
            self.files.remove(replaced)
        self.files.append((program, value))

    def record_denial(self, program):
        own = self.own_files(program)
        deleted = [it for it in own if it[0].user == program.user]
        self.probes.record("a denial that deletes two files", len(deleted) > 1)
        self.probes.record("a denial that spares another user's file", own != deleted)
        self.files = [it for it in self.files if it not in deleted]
        self.revoked_values += [value for _, value in deleted]

    def check_denied(self, program, mirror):
        self.world.pass_time(DENIAL_SECONDS, step=0.25)
        assert not mirror.is_current
        for read in READS:
            with pytest.raises(Refused):
                read(mirror)
        self.record_denial(program)

    # The runs.

    def run_normally(self, program, revoke):
        self.follow(program, self.start(program))

    def start_after_revocation(self, program, revoke):
        revoke(program.user)
        with pytest.raises(Refused):
            self.start(program, required=self.rng.random() < 0.5)
        self.record_denial(program)

    def run_into_revocation(self, program, revoke):
        mirror = self.start(program)
        self.follow(program, mirror)
        revoke(program.user)
        self.check_denied(program, mirror)
        if revoke == self.remove_user and self.rng.random() < 0.5:
            self.probes.record("a password that works again", True)
            self.allow_all()
            self.world.until(lambda: mirror.is_current)
            self.follow(program, mirror)

    def start_in_outage(self, program):
        self.begin_outage(self.rng.choice(OUTAGES))
        mirror = self.start(program, required=False)
        assert (mirror, mirror.is_current) == (self.cached(program), False)
        return mirror

    def outlast_outage(self, program, revoke):
        mirror = self.start_in_outage(program)
        self.end_outage()
        self.follow(program, mirror)

    def meet_revocation_after_outage(self, program, revoke):
        mirror = self.start_in_outage(program)
        revoke(program.user)
        self.end_outage()
        self.check_denied(program, mirror)

    # The judge.

    def check_files(self):
        for file in self.path.parent.iterdir():
            assert not any(it in file.read_text() for it in self.revoked_values)
            # A real clock may give two files the same time.
            if file.stat().st_mtime > 1e6:
                os.utime(file, (next(self.numbers),) * 2)
        self.begin_outage(None)
        for addresses, prefix in product(ADDRESSES, PREFIXES):
            program = Program(addresses, prefix, self.rng.choice(USERS))
            if expected := self.cached(program):
                assert self.start(program) == expected
            elif self.rng.random() < 0.2:
                with pytest.raises(Unavailable):
                    self.start(program)
            self.stop_all()

    def take(self, run, program, revoke):
        self.allow_all()
        self.end_outage()
        run(program, revoke)
        self.stop_all()
        self.check_files()

    def run(self):
        rng = self.rng
        denials = [
            self.start_after_revocation,
            self.run_into_revocation,
            self.meet_revocation_after_outage,
        ]
        cases = [*product(denials, [self.narrow_rights, self.remove_user], ADDRESSES)]
        for denial, revoke, addresses in rng.sample(cases, len(cases)):
            denied = Program(addresses, rng.choice(PREFIXES), rng.choice(USERS))
            for others in rng.sample(ADDRESSES, 2):
                user = rng.choice([denied.user, *USERS])
                run = rng.choice([self.run_normally, self.outlast_outage])
                self.take(run, Program(others, denied.prefix, user), None)
            self.take(denial, denied, revoke)


def test_cache_holds_the_last_keys_that_a_program_may_still_read(tmp_path):
    with probing() as probes:
        Story(tmp_path / "cache", probes, Random(SEED)).run()
