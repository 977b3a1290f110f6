"""Bugs in the layers around the Raft core, which ``--whole`` has to find."""

from __future__ import annotations

from tests.mutants.mutant import Mutant


def _bug(
    name: str,
    module: str,
    right: str,
    wrong: str,
    only: str | None = None,
    seconds: float | None = None,
) -> Mutant:
    """:param only: the theme or the action that finds the bug soonest, if any."""
    return Mutant(
        name,
        f"hraftd.{module}",
        right,
        wrong,
        "hraftd",
        only=None if only is None else (only,),
        is_whole=True,
        seconds=seconds,
    )


def _unsynced(name: str, module: str, line: str, when: str, only: str) -> Mutant:
    """Return a bug that turns off SQLite's syncs for one line of a method."""
    owner = "self._database" if module == "node.recovery" else "self"
    pragma = f"{owner}._file.connection.execute('PRAGMA synchronous = %s' % "
    wrong = f"{pragma}(0 if {when} else 2)); {line}"
    if module != "node.recovery":
        wrong += f"; {pragma}2)"
    return _bug(f"{name} is not synced", module, line, wrong, only)


_SAVE = "self._file.execute(chain(statements, rows, others))"

WHOLE_MUTANTS = (
    # Bugs that hraftd 0.4.0 had, or that later features could have.
    _bug(
        "a recovered cluster keeps its id, so former members can return",
        "node.recovery",
        "[], str(cluster), snapshot=snapshot)",
        "[], str(cluster) if members[1:] else self.cluster_id, snapshot=snapshot)",
        only="recover",
    ),
    _bug(
        "a restore adds a fixed billion, so a second one repeats indexes",
        "node.gateway.backups.streaming",
        "continue_index(known, now, self._bump_index)",
        "known + max(1_000_000_000, self._bump_index)",
        only="replace cluster",
    ),
    _bug(
        "a restore keeps its warning about the clock out of the response",
        "node.web.routes.backups",
        '"warnings": self._restoring.warnings',
        '"warnings": []',
        only="disasters",
    ),
    _bug(
        "a recovery does not warn about a clock that is behind",
        "node.recovery",
        "return index_warnings(self.client_index, now, bump_index)",
        "return []",
        only="disasters",
    ),
    _bug(
        "the bump of a restore or a recovery is ignored",
        "node.kv.indexes",
        ", known + bump)",
        ", known)",
        only="disasters",
    ),
    _bug(
        "a restore does not raise indexes that have passed the backup's",
        "node.gateway.backups.streaming",
        "restore_offset + jump",
        "restore_offset + jump * (index >= gateway.applied_index)",
    ),
    _bug(
        "indexes continue in microseconds since 1970, with 16 digits",
        "node.kv.indexes",
        "_SINCE_1970 if index >= 10**15 else _SINCE_2026",
        "_SINCE_1970",
    ),
    _bug(
        "a follower adds its own outdated offset to a forwarded write's index",
        "node.gateway.forwarding",
        "Written(applied.index + (applied.index_offset or 0), applied.result)",
        "self._with_own_offset(applied)",
    ),
    _bug(
        "new bytes overtake pipelined requests that are waiting for a time slice",
        "node.web.connections.channel",
        "        self._unread += data\n",
        "        if self._is_postponed:\n"
        "            self._unread, data = data, self._unread\n"
        "        self._unread += data\n",
    ),
    _bug(
        "the founder acknowledges writes before the others have joined",
        "server.identity.formation",
        "        if suffix is None:\n",
        "        if True:\n",
        only="formation",
    ),
    _bug(
        "a forwarded write keeps waiting for a frozen leader",
        "server.requests.forwarded",
        "if not unanswered or core.now >= due:",
        "if not unanswered:",
        only="one bad node",
    ),
    _bug(
        "concurrent calls return to the hung address of a name",
        "client.transport.suspects",
        "return known.suspects.split(others + declined)",
        "return list(resolved), []",
        only="one bad node",
    ),
    _bug(
        "every write waits for a leader that clients cannot reach",
        "client.failover.endpoints",
        "if self.suspects.add(address, Suspect(str(error), may_hang(error))):",
        "if True:",
        only="one bad node",
        seconds=20,
    ),
    _bug(
        "a lock that does not wait gives up on the cluster after a second",
        "client.locking.acquisition",
        "if self._entry.key and self._other is not None:",
        "if True:",
    ),
    _bug(
        "a watch fails at the first node that has discarded its changes",
        "client.streams.feed",
        "self._begin_search(error, request.address)",
        "raise",
        only="interrupted saves",
    ),
    _bug(
        "a watch's index falls back between the changes of one entry",
        "client.watching",
        "                self._taken = self._reached\n",
        "                pass\n",
        only="lagging nodes",
    ),
    _bug(
        "a watch waits 40 seconds for a frozen node",
        "client.streams.event_stream",
        "seconds = max(STALE_SECONDS - self._staleness, 0)",
        "pass",
        only="one bad node",
    ),
    _bug(
        "a node that is cut off from its cluster claims to be current",
        "node.web.watching.heartbeats",
        "return self._server.health.staleness",
        "return 0.0",
        only="one bad node",
    ),
    _bug(
        "a repeated remote call runs again",
        "replicated.journal.replica",
        "if tag and (earlier := self.remote_calls.find(tag)) is not None:",
        "if earlier := None:",
        only="failovers",
    ),
    # Bugs that hraftd 0.5.0 had after an operator's slips.
    _bug(
        "new nodes do not wait for a silent address before they form a cluster",
        "server.identity.bootstrap",
        "return bool(silent) and now < self._ready_at + GRACE_SECONDS",
        "return False",
        only="race recovery",
    ),
    _bug(
        "nodes do not look for a second cluster at their --join addresses",
        "node.joining.other_clusters",
        "known = [*self._join, *linked]",
        "known = [*linked]",
        only="race recovery",
    ),
    _bug(
        "a removed node serves backups of its frozen data",
        "node.gateway.backups.streaming",
        "availability.require(self.server, Need.DEFAULT_BACKUP)",
        "pass",
        only="remove running",
    ),
    _bug(
        "a joint recovery ignores the order of the members file",
        "node.recovery",
        "return next(member.id for member in members if member.is_voter)",
        "return min(member.id for member in members if member.is_voter)",
        only="botch recovery",
    ),
    _bug(
        "the advice after a wrong recovery leads in a circle",
        "server.advice",
        "stop all nodes, recover the node whose data you want to keep ",
        "restart the nodes, and recover the node whose data you want to keep ",
        only="botch recovery",
        seconds=5.0,
    ),
    # Bugs that were chosen without knowledge of the checks.
    _bug(
        "a cached read is reused although the lease has ended",
        "node.web.fast_path.dispatch",
        "and is_fresh()",
        "and True",
        only="lagging nodes",
    ),
    _bug(
        "a listing takes its index before it waits for the read barrier",
        "node.web.routes.keys",
        "            await freshness.wait().as_deferred()\n"
        "            body = self._list(request, requested)\n",
        "            index = self._gateway.applied_index\n"
        "            await freshness.wait().as_deferred()\n"
        "            body = keys_listed(request, index, self._page(requested), None)\n",
    ),
    _bug(
        "a read-only etcd transaction is served from local state",
        "node.etcd_api.execution",
        "    is_local = all(",
        "    is_local = isinstance(request, Txn) or all(",
        only="lagging nodes",
    ),
    _bug(
        "a forwarded write's index gets the follower's earlier offset",
        "node.gateway.forwarding",
        "response.addCallback(self._until_applied_locally)",
        "response.addCallback(lambda it, offset: self._until_applied_locally("
        "type(it)(it.index, it.result, offset)), self._store.index_offset)",
        only="disasters",
    ),
    _bug(
        "a write joins a batch that reads the key it changes",
        "node.gateway.writes.batches",
        "        return (\n"
        "            self._is_allowed\n"
        "            and self.read.isdisjoint(changed)\n"
        "            and self.changed.isdisjoint(read)\n"
        "        )\n",
        "        return self._is_allowed and self.changed.isdisjoint(read)\n",
    ),
    _bug(
        "a restore forgets that its last chunk had an unknown outcome",
        "node.gateway.backups.streaming",
        "may_have_happened |= refusal.is_unknown",
        "may_have_happened = refusal.is_unknown",
        only="interrupted restores",
        seconds=45,
    ),
    _bug(
        "keys do not expire under a leader that joined as a non-voter",
        "node.wiring",
        "Expiry(server, store, reactor),",
        "Expiry(server, store, reactor) if settings.me.is_voter else None,",
        only="add nonvoter",
    ),
    _bug(
        "a member that missed its demotion promotes itself when it moves",
        "server.membership.changes",
        "evolve(server, suffrage=known.suffrage)",
        "evolve(server, suffrage=Suffrage.VOTER)",
        only="demote",
    ),
    _bug(
        "a node's own request to join undoes its promotion",
        "server.membership.changes",
        "if applicant is not None and known is not None:",
        "if False:",
        only="add nonvoter",
    ),
    _bug(
        "a member cannot take an address that another member has left",
        "server.membership.changes",
        "if rivals and not await self._may_displace(claim, rivals):",
        "if rivals:",
        only="move all",
    ),
    _bug(
        "a read at a revision undoes only a key's latest change",
        "node.kv.etcd.past",
        "indexes[name][bisect_right(indexes[name], revision)]",
        "indexes[name][-1]",
    ),
    _bug(
        "a read at a revision ignores that the history is incomplete",
        "node.kv.etcd.past",
        "if is_reset or revision < history.revisions.complete_after:",
        "if is_reset:",
    ),
    _bug(
        "the client takes a 504 to mean that the write had no effect",
        "client.failover.retry",
        "            case 503:\n",
        "            case 503 | 504:\n",
        only="outages",
    ),
    _bug(
        "a renewed lock's validity is counted from the response",
        "client.locking.held_key",
        "self._record_renewal(began)",
        "self._record_renewal(self._seconds())",
        only="lock holders",
    ),
    _bug(
        "a request takes a free lock without regard to its waiters",
        "client.locking.acquisition",
        "is_behind = gives_way and not entry.is_first",
        "is_behind = False",
        only="lock holders",
    ),
    _bug(
        "a restore takes locks from their holders",
        "node.kv.locks",
        'dict.fromkeys(former, b"") | held',
        'dict.fromkeys(former, b"")',
        only="restore",
    ),
    _bug(
        "a restore brings back the waiters of its backup",
        "node.kv.locks",
        "former = {} if is_foreign else",
        "former = {} if True else",
        only="restore",
    ),
    _bug(
        "a rebuilt cluster drops the waiters of its backup",
        "node.kv.locks",
        "former = {} if is_foreign else",
        "former = {} if False else",
        only="replace cluster",
    ),
    _bug(
        "a semaphore has one slot too many",
        "client.locking.targets",
        "for number in range(limit))",
        "for number in range(limit + 1))",
    ),
    _bug(
        "a client that names no level reads locally",
        "client.failover.retry",
        'checked_level(level) or "linearizable"',
        'checked_level(level) or "local"',
        only="lagging nodes",
    ),
    # Missing syncs.
    _bug(
        "SQLite syncs only at checkpoints",
        "storage.database_file",
        "PRAGMA synchronous = FULL",
        "PRAGMA synchronous = NORMAL",
        only="power cuts",
    ),
    _unsynced("the log", "storage.database", _SAVE, "not others", "power cuts"),
    _unsynced(
        "a vote",
        "storage.database",
        _SAVE,
        "hard_state and hard_state.voted_for and not entries",
        "power cuts",
    ),
    _unsynced(
        "a compaction",
        "storage.database",
        "self._discard_batch([snapshot_tables.update_snapshot(stored)])",
        "True",
        "power cuts",
    ),
    _unsynced(
        "the checkpoint at startup",
        "storage.database",
        "self._file.empty_wal(connection)",
        "True",
        "power cuts",
    ),
    _unsynced(
        "a recovery",
        "node.recovery",
        "self._database.write(hard_state, [], str(cluster), snapshot=snapshot)",
        "True",
        "recover",
    ),
    _bug(
        "no directory is synced",
        "storage.database_file",
        "        os.fsync(descriptor)",
        "        pass",
        only="power cuts",
    ),
    # Bugs that are the same on every node, so that only a model can tell.
    _bug(
        "a recovery loses the entries after the snapshot",
        "node.recovery",
        "                _apply(database, store, entry.index, command)\n",
        "",
        only="recover",
    ),
    _bug(
        "a snapshot leaves out the TTLs",
        "node.kv.store",
        "deadlines = contents.ttl_table.deadlines.freeze()",
        "deadlines = type(contents.records)().freeze()",
        only="take snapshot",
    ),
    _bug(
        "a snapshot leaves out the latest idempotency keys",
        "node.kv.store",
        "idempotency_keys = contents.idempotency_keys.view()",
        "idempotency_keys = contents.idempotency_keys.view()[:-1]",
        only="take snapshot",
    ),
    _bug(
        "loading a snapshot forgets the cluster's clock",
        "node.kv.snapshot",
        "self.contents.ttl_table.clock = header.clock",
        "pass",
        only="take snapshot",
    ),
    _bug(
        "a backup's header has the index before its last entry",
        "node.gateway.backups.streaming",
        "index=snapshot.last_index + restore_offset",
        "index=snapshot.last_index + restore_offset - 1",
        only="back up",
    ),
    _bug(
        "a restore does not shift the backup's deadlines",
        "node.kv.snapshot",
        "self.contents.ttl_table.load(name, deadline, later)",
        "self.contents.ttl_table.load(name, deadline)",
        only="restore",
    ),
    _bug(
        "a restore brings back the backup's leases",
        "node.kv.etcd.state",
        "        dropped.append(names)\n",
        "",
        only="restore",
    ),
    _bug(
        "a put resets an etcd key's create revision",
        "node.kv.etcd.keys",
        "old.create_revision or index,",
        "index,",
    ),
    _bug(
        "a renewal gives a lease twice its TTL",
        "node.kv.etcd.leases",
        "_set_lease(view, name, seconds, seconds * 1000)",
        "_set_lease(view, name, seconds, seconds * 2000)",
    ),
    _bug(
        "keys expire only with the regular clock entries",
        "node.gateway.expiry",
        "min(due, self._store.clock + int(seconds * 1000))",
        "self._store.clock + int(seconds * 1000)",
        only="none",
    ),
    _bug(
        "a client gives up after a few rounds, long before its timeout",
        "client.failover.retry",
        "if left / 2 < _SHORTEST_ATTEMPT:",
        "if left / 2 < _SHORTEST_ATTEMPT or rounds > 3:",
        only="outages",
    ),
    _bug(
        "a read at level none lets local reads through before the node has caught up",
        "node.gateway.reads",
        "self._has_state |= is_local",
        "self._has_state = True",
        only="failovers",
    ),
    _bug(
        "a new leader serves weak reads before it has applied its no-op",
        "server.requests.reads",
        "return succeed(max(self._applied(), term_start))",
        "return succeed(min(self._applied(), term_start))",
        only="failovers",
    ),
    _bug(
        "a node takes a forgotten idempotency key for a new one",
        "node.gateway.writes.attempts",
        "self._remembers(since) and since <= applied",
        "since <= applied",
        only="late attempts",
    ),
    # Acknowledgements that a power cut could take back.
    _bug(
        "a follower responds before its save if the disk is slow",
        "server.raft_server",
        "if self._core.is_durable(request, response):",
        "if self._core.is_durable(request, response) or self._core.ticks_saving > 1:",
        only="slow disk",
    ),
    _bug(
        "a follower acknowledges an entry one beyond its saved log",
        "raft.outbox",
        "len(request.entries) <= self.stable_index",
        "len(request.entries) <= self.stable_index + 1",
    ),
    _bug(
        "a leader counts entries that are still being saved",
        "raft.leader",
        "else server.stable_index",
        "else server.log.last_index if server.ticks_saving else server.stable_index",
        only="slow disk",
    ),
    _bug(
        "a vote is granted before it is saved",
        "server.raft_server",
        "return self._driver.hold(response)",
        "return succeed(response) if hasattr(response, 'vote_granted') "
        "else self._driver.hold(response)",
    ),
    # Saves and compactions that are not atomic.
    _bug(
        "a compaction deletes the entries before it stores the snapshot",
        "storage.database",
        "self._file.execute([*statements, *discarding])",
        "self._file.execute(discarding); self._file.execute(statements)",
    ),
    _bug(
        "a save stores the cluster's id in a transaction of its own",
        "storage.database",
        _SAVE,
        "self._file.execute(chain(statements, rows, others[:1])); "
        "self._file.execute(others[1:])",
        only="interrupted saves",
    ),
    _bug(
        "a save stores its entries before its term",
        "storage.database",
        _SAVE,
        "self._file.execute(chain(statements, rows)); self._file.execute(others)",
    ),
    # Requests that overlap long work.
    _bug(
        "a long read sees the writes that are applied meanwhile",
        "node.etcd_api.execution",
        "begin(gateway.store.etcd_state.freeze())",
        "begin(gateway.store.etcd_state)",
        only="overlaps",
    ),
    _bug(
        "a long read reports the revision at its end",
        "node.etcd_api.execution",
        "self._clock.callLater), view.reported",
        "self._clock.callLater), gateway.applied_index",
        only="overlaps",
    ),
    _bug(
        "a watch that begins during a long command misses its changes",
        "node.kv.history",
        "position = first if marked is None else marked.changed_at",
        "position = None if marked is None else marked.changed_at",
        only="overlaps",
    ),
    _bug(
        "a backup uses a snapshot that was begun before it",
        "server.snapshots.lifecycle",
        "while snapshot.last_index < applied:",
        "while False:",
        only="overlaps",
    ),
    _bug(
        "a read at a revision is refused if a write overtakes it",
        "node.kv.etcd.past",
        "if index <= view.revision:",
        "if index > view.revision:\n                    raise Forgotten\n"
        "                else:",
        only="overlaps",
    ),
    _bug(
        "an etcd watch resumes across a change that was forgotten",
        "node.kv.etcd.resuming",
        "or not is_complete:\n            return after",
        "or not is_complete:\n            return self._until",
    ),
    _bug(
        "an etcd watch is cancelled because a snapshot was loaded",
        "node.kv.etcd.extras",
        'history.deletions.load(found.get(deletions.MARK, b""))',
        "pass",
        only="interrupted saves",
    ),
    # The quota.
    _bug(
        "the quota ignores the entries in flight",
        "node.gateway.writes.quota",
        "used = self._store.data_bytes - exempt + self._measure_in_flight()",
        "used = self._store.data_bytes - exempt",
        only="full quota",
    ),
    _bug(
        "a full quota refuses an overwrite of the same size",
        "node.kv.growth",
        "size = _size_of(key, (record, ttl)) - _size_of(key, old)",
        "size = _size_of(key, (record, ttl))",
        only="full quota",
    ),
    _bug(
        "the quota judges a write by its worst case",
        "node.gateway.writes.quota",
        "size, purpose, prolonged = self._growth_of(command)",
        "_, purpose, prolonged = self._growth_of(command)",
        only="full quota",
    ),
    _bug(
        "a full disk refuses renewals",
        "node.gateway.writes.quota",
        "Purpose.LOCK: 1 / 2,",
        "Purpose.LOCK: 0,",
        only="fill disks",
    ),
    # Impaired nodes.
    _bug(
        "an etcd read waits at a node that cannot catch up",
        "node.etcd_api.execution",
        "is_in_time and self._gateway.obstacle(Need.LONG_WAIT) is None",
        "is_in_time",
        only="hung node",
    ),
    _bug(
        "a node that is far behind saves an etcd snapshot",
        "node.gateway.availability",
        "(_broken, _outsider, _forming, _lagging, _left_out)",
        "(_broken, _outsider, _forming, _left_out)",
        only="full node",
    ),
    _bug(
        "a leader blames its links for followers with full disks",
        "server.leadership.failover",
        "others - self._slow_parts.hung",
        "others",
        only="full followers",
    ),
    # Old disks.
    _bug(
        "floors are not enforced, so an old disk votes",
        "server.assembly",
        "network.enforce_floors(voter_floors)",
        "pass",
    ),
    _bug(
        "a node forgets the floors when it restarts",
        "server.identity.floor_table",
        "self.floors, self.lineage = usable_floors(stored, core.log)",
        "self.floors, self.lineage = {}, Lineage()",
        only="old disks",
    ),
    _bug(
        "a voter on an old disk is never demoted and repaired",
        "server.raft_server",
        "self._parts.votes.poll(self.voter_floors.old_directories)",
        "self._parts.votes.poll()",
        only="roll back disk",
    ),
    _bug(
        "floors are raised only by a promotion",
        "server.identity.floor_raising",
        "            self._raise_if_due()",
        "            pass",
        only="move to new disk",
    ),
    _bug(
        "a restarted copy forgets that it was shown to be old",
        "server.identity.floor_table",
        "return stored.floors, stored.lineage",
        "return stored.floors, evolve(stored.lineage, demanded=NO_POSITION)",
        only="restored volumes",
    ),
    _bug(
        "a node follows a leader with another history",
        "server.identity.lineage",
        "if own.contradicts(starts):",
        "if False:",
        only="restored volumes",
    ),
    _bug(
        "a node checks a request against the users that it happens to have",
        "node.web.access.etcd_users",
        "await until_fresh(ReadLevel.LEASE)",
        "pass",
        only="etcd users",
    ),
    _bug(
        "a shortcut serves a serializable read without a lease",
        "node.etcd_api.grpc.shortcuts",
        "if needs_lease and level is ReadLevel.LOCAL:",
        "if False:",
        only="etcd users",
    ),
    _bug(
        "authentication is enabled although a member knows of no user",
        "node.etcd_api.auth.changes",
        "if unaware and accounts.is_enabled:",
        "if False:",
        only="etcd users",
    ),
    _bug(
        "a node joins although root has not added it",
        "node.gateway.etcd.roster_keeper",
        "if applicant is not None and self._lacks_consent(newcomer):",
        "if False:",
        only="etcd users",
    ),
    _bug(
        "the fast path checks a request against the users that it happens to have",
        "node.web.fast_path.dispatch",
        "if self._needs_lease and not self._has_lease():",
        "if False:",
        only="etcd users",
    ),
    _bug(
        "a snapshot forgets the batch offset",
        "node.kv.store",
        "batch_offset=contents.batch_offset,",
        "",
        only="shared entries",
    ),
    _bug(
        "the batch offset counts one write too few",
        "node.kv.store",
        "batch_offset += len(results) - 1",
        "batch_offset += len(results) - 2",
        only="shared entries",
    ),
    _bug(
        "a restore takes the backup's batch offset",
        "node.kv.store",
        "contents.batch_offset = self._contents.batch_offset",
        "pass",
        only="shared entries",
    ),
    _bug(
        "a backup's index omits the batch offset",
        "node.gateway.backups.streaming",
        "self.header.index + read_header(first)[0].batch_offset",
        "self.header.index",
        only="shared entries",
    ),
    _bug(
        "a snapshot's batch offset is not loaded",
        "node.kv.snapshot",
        "self.contents.batch_offset = header.batch_offset",
        "pass",
        only="shared entries",
    ),
    _bug(
        "a watch outlasts a revocation",
        "node.web.access.permissions",
        "request.may_continue is None or request.may_continue(user)",
        "True",
        only="etcd users",
    ),
    _bug(
        "a token outlasts its user's password",
        "node.web.access.etcd_users",
        '{name} {password_hash}")',
        '{name}")',
        only="etcd users",
    ),
)
