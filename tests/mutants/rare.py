"""Bugs that schedules seldom expose, each with the test that must detect it."""

from tests.mutants.mutant import Mutant

RARE_MUTANTS = (
    Mutant(
        "entries are applied while an installed snapshot is being restored",
        "hraftd.raft.outbox",
        "        if self.to_restore is not None:\n            return ()\n",
        "",
        "Raft 7, figure 13",
        caught_by="tests/raft/test_7_install_snapshot.py::"
        "test_complete_snapshot_replaces_the_log_as_in_figure_13_steps_5_to_8",
    ),
    Mutant(
        "new bytes overtake pipelined requests that are waiting for a time slice",
        "hraftd.node.web.connections.channel",
        "        self._unread += data\n",
        "        if self._is_postponed:\n"
        "            self._unread, data = data, self._unread\n"
        "        self._unread += data\n",
        "hraftd",
        caught_by="tests/web/test_channel.py::ConnectionTests::"
        "test_pipelined_requests_yield_to_other_clients_after_a_millisecond",
    ),
    Mutant(
        "every write waits for a leader that clients cannot reach",
        "hraftd.client.failover.endpoints",
        "if self.suspects.add(address, Suspect(str(error), may_hang(error))):",
        "if True:",
        "hraftd",
        caught_by="tests/client/test_suspects.py::"
        "test_unreachable_leader_delays_only_the_first_write",
    ),
    Mutant(
        "a watch fails at the first node that has discarded its changes",
        "hraftd.client.streams.feed",
        "self._begin_search(error, request.address)",
        "raise",
        "hraftd",
        caught_by="tests/client/test_watching.py::"
        "test_watch_gets_compacted_changes_from_another_node",
    ),
    Mutant(
        "a removed node serves backups of its frozen data",
        "hraftd.node.gateway.backups.streaming",
        "availability.require(self.server, Need.DEFAULT_BACKUP)",
        "pass",
        "hraftd",
        caught_by="tests/web/test_removed_nodes.py::"
        "test_backup_must_name_level_none_even_if_that_is_the_default",
    ),
    Mutant(
        "a forwarded write's index gets the follower's earlier offset",
        "hraftd.node.gateway.forwarding",
        "response.addCallback(self._until_applied_locally)",
        "response.addCallback(lambda it, offset: self._until_applied_locally("
        "type(it)(it.index, it.result, offset)), self._store.index_offset)",
        "hraftd",
        caught_by="tests/web/test_restore_indexes.py::"
        "test_follower_that_has_not_applied_a_restore_returns_the_index_of_the_key",
    ),
    Mutant(
        "the client takes a 504 to mean that the write had no effect",
        "hraftd.client.failover.retry",
        "            case 503:\n",
        "            case 503 | 504:\n",
        "hraftd",
        caught_by="tests/client/test_node_errors.py::"
        "test_exception_gives_the_reason_for_a_lost_leadership",
    ),
    Mutant(
        "a semaphore has one slot too many",
        "hraftd.client.locking.targets",
        "for number in range(limit))",
        "for number in range(limit + 1))",
        "hraftd",
        caught_by="tests/client/test_semaphores.py::"
        "test_limit_admits_that_many_holders_and_no_more",
    ),
    Mutant(
        "a read at a revision is refused if a write overtakes it",
        "hraftd.node.kv.etcd.past",
        "if index <= view.revision:",
        "if index > view.revision:\n"
        "                    raise Forgotten\n"
        "                else:",
        "hraftd",
        caught_by="tests/etcd_api/test_past.py::ReadTests::"
        "test_pages_are_right_however_their_steps_interleave_with_writes",
    ),
    Mutant(
        "an etcd watch resumes across a change that was forgotten",
        "hraftd.node.kv.etcd.resuming",
        "or not is_complete:\n            return after",
        "or not is_complete:\n            return self._until",
        "hraftd",
        caught_by="tests/etcd_api/test_resuming.py::"
        "test_no_change_is_skipped_whatever_has_been_forgotten",
    ),
    Mutant(
        "a leader blames its links for followers with full disks",
        "hraftd.server.leadership.failover",
        "others - self._slow_parts.hung",
        "others",
        "hraftd",
        caught_by="tests/server/test_slow_disks.py::"
        "test_followers_with_full_disks_are_not_mistaken_for_broken_links",
    ),
    Mutant(
        "a shortcut serves a serializable read without a lease",
        "hraftd.node.etcd_api.grpc.shortcuts",
        "if needs_lease and level is ReadLevel.LOCAL:",
        "if False:",
        "hraftd",
        caught_by="tests/etcd_api/auth/test_changes.py::"
        "test_serializable_shortcut_needs_a_lease_only_with_users",
    ),
    Mutant(
        "a recovered cluster keeps its id, so former members can return",
        "hraftd.node.recovery",
        "[], str(cluster), snapshot=snapshot)",
        "[], str(cluster) if members[1:] else self.cluster_id, snapshot=snapshot)",
        "hraftd",
        caught_by="tests/node/test_recovery.py::"
        "test_two_recoveries_of_one_copy_at_the_same_time_get_different_ids",
    ),
    Mutant(
        "a restore adds a fixed billion, so a second one repeats indexes",
        "hraftd.node.gateway.backups.streaming",
        "continue_index(known, now, self._bump_index)",
        "known + max(1_000_000_000, self._bump_index)",
        "hraftd",
        caught_by="tests/web/test_restore_indexes.py::"
        "test_replacing_a_cluster_twice_from_one_backup_repeats_no_index",
    ),
    Mutant(
        "a restore keeps its warning about the clock out of the response",
        "hraftd.node.web.routes.backups",
        '"warnings": self._restoring.warnings',
        '"warnings": []',
        "hraftd",
        caught_by="tests/web/test_restore_indexes.py::"
        "test_restore_with_a_slow_clock_warns_and_still_raises_the_index",
    ),
    Mutant(
        "indexes continue in microseconds since 1970, with 16 digits",
        "hraftd.node.kv.indexes",
        "_SINCE_1970 if index >= 10**15 else _SINCE_2026",
        "_SINCE_1970",
        "hraftd",
        caught_by="tests/kv/test_indexes.py::"
        "test_indexes_have_at_most_14_digits_for_decades",
    ),
    Mutant(
        "a forwarded write keeps waiting for a frozen leader",
        "hraftd.server.requests.forwarded",
        "if not unanswered or core.now >= due:",
        "if not unanswered:",
        "hraftd",
        caught_by="tests/server/test_forwarded_requests.py::"
        "test_request_is_cancelled_once_a_former_leader_seems_frozen",
    ),
    Mutant(
        "a read-only etcd transaction is served from local state",
        "hraftd.node.etcd_api.execution",
        "    is_local = all(",
        "    is_local = isinstance(request, Txn) or all(",
        "hraftd",
        caught_by="tests/etcd_api/test_keys.py::ClusterTests::"
        "test_transaction_of_serializable_ranges_needs_no_leader",
    ),
    Mutant(
        "a request takes a free lock without regard to its waiters",
        "hraftd.client.locking.acquisition",
        "is_behind = gives_way and not entry.is_first",
        "is_behind = False",
        "hraftd",
        caught_by="tests/client/test_lock_order.py::"
        "test_looping_holders_never_pass_a_waiter",
    ),
    Mutant(
        "a compaction is not synced",
        "hraftd.storage.database",
        "self._discard_batch([snapshot_tables.update_snapshot(stored)])",
        "self._file.connection.execute('PRAGMA synchronous = OFF'); "
        "self._discard_batch([snapshot_tables.update_snapshot(stored)]); "
        "self._file.connection.execute('PRAGMA synchronous = FULL')",
        "hraftd",
        caught_by="tests/storage/test_database.py::TestTransactions::"
        "test_compaction_is_one_synced_transaction",
    ),
    Mutant(
        "a restore brings back the backup's leases",
        "hraftd.node.kv.etcd.state",
        "        dropped.append(names)\n",
        "",
        "hraftd",
        caught_by="tests/kv/test_bulk_changes.py::"
        "test_restore_replaces_the_backups_leased_keys_with_the_live_ones",
    ),
    Mutant(
        "the fast path checks a request against the users that it happens to have",
        "hraftd.node.web.fast_path.dispatch",
        "if self._needs_lease and not self._has_lease():",
        "if False:",
        "hraftd",
        caught_by="tests/etcd_api/auth/test_changes.py::"
        "test_cached_response_needs_a_lease_even_at_level_none",
    ),
)
