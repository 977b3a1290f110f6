"""Bugs in the layers around the Raft core, which ``--whole`` has to find."""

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
        "a follower adds its own outdated offset to a forwarded write's index",
        "node.gateway.forwarding",
        "Written(applied.index + (applied.index_offset or 0), applied.result)",
        "self._with_own_offset(applied)",
    ),
    _bug(
        "the founder acknowledges writes before the others have joined",
        "server.identity.formation",
        "        if suffix is None:\n",
        "        if True:\n",
        only="formation",
    ),
    _bug(
        "concurrent calls return to the hung address of a name",
        "client.transport.suspects",
        "return known.suspects.split(others + declined)",
        "return list(resolved), []",
        only="one bad node",
    ),
    _bug(
        "a lock that does not wait gives up on the cluster after a second",
        "client.locking.acquisition",
        "if self._entry.key and self._other is not None:",
        "if True:",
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
        "            await wait_until_fresh(request, freshness).as_deferred()\n"
        "            # The listings that have waited",
        "            index = self._gateway.applied_index\n"
        "            await wait_until_fresh(request, freshness).as_deferred()\n"
        "            listing = self._page(requested)\n"
        "            ttls = self._store.ttls(listing.keys)\n"
        "            cluster = self._server.cluster_id\n"
        "            return keys_listed(request, index, listing, ttls, cluster)\n"
        "            # The listings that have waited",
    ),
    _bug(
        "a write joins a batch that reads the key it changes",
        "node.gateway.writes.batches",
        "self.read.isdisjoint(changed) and ",
        "",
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
        "a renewed lock's validity is counted from the response",
        "client.locking.held_key",
        "self._record_renewal(began)",
        "self._record_renewal(self._seconds())",
        only="lock holders",
    ),
    _bug(
        "a restore takes locks from their holders",
        "node.kv.restoring",
        "_marked(live), partial(",
        "(), partial(",
        only="restore",
    ),
    _bug(
        "a restore brings back the locks of its backup",
        "node.kv.restoring",
        "_marked(restored), drop",
        "(), drop",
        only="restore",
    ),
    _bug(
        "a renewal removes the mark of its lock",
        "client.keys",
        '"/txn", body).ephemeral("lock")',
        '"/txn", body)',
        only="restore",
    ),
    _bug(
        "a read falls back to the node's own copy without saying so",
        "node.web.fresh_reads",
        'reply.setHeader(b"Hraftd-Fallback", b"local")',
        "pass",
    ),
    _bug(
        "a listing overlooks a removal that the undo log has dropped",
        "node.kv.listings",
        "if forgotten and removals.may_include(prefix, after, forgotten):",
        "if False:",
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
        "the leader takes a write whatever users its sender has",
        "node.gateway.writes.user_check",
        "if revision is not None and revision < self._latest_revision:",
        "if False:",
        only="secure users",
    ),
    _bug(
        "the leader ignores a removal that it has not applied yet",
        "node.gateway.writes.user_check",
        "return max(self._appended, self._store.users_revision)",
        "return self._store.users_revision",
        only="secure users",
    ),
    _bug(
        "a write is resent although its user has been removed",
        "node.gateway.writes.user_check",
        "if not self.is_current(user):",
        "if False:",
        only="secure users",
    ),
    _bug(
        "a read that has waited outlasts its user",
        "node.web.site",
        "channel.interrupt(self._access.must_interrupt)",
        "pass",
        only="secure users",
    ),
    _bug(
        "a secure node keeps the watch of a removed user",
        "node.web.site",
        "self._watchers.end_unauthorized(permissions.still_allows)",
        "pass",
        only="secure users",
    ),
    _bug(
        "a snapshot brings new keys, but not the new users",
        "node.kv.store",
        "if contents.users != earlier_users:",
        "if False:",
        only="secure users",
    ),
    _bug(
        "a node that lags denies a new user",
        "node.web.access.second_check",
        "refusal.status in (401, 403, 429)",
        "False",
        only="secure users",
    ),
    _bug(
        "a node checks a request against the users that it happens to have",
        "node.web.access.etcd_users",
        "await until_fresh(ReadLevel.LEASE)",
        "pass",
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
