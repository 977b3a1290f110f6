"""
Bugs to plant in the production code, one per run of the simulator.

Most of them occurred in real implementations; :attr:`Mutant.source` says which. A bug
replaces a few lines in the source of one module. Those lines must occur exactly once;
if the code changes, a test reports that the catalogue is out of date.
:mod:`tests.mutants.planting` plants the bugs and searches for them.
"""

from tests.mutants.mutant import Mutant
from tests.mutants.races import RACE_MUTANTS
from tests.mutants.rare import RARE_MUTANTS
from tests.mutants.whole import WHOLE_MUTANTS

_BATCHES = "hraftd.node.gateway.writes.batches"
_BATCHING = "hraftd.node.gateway.writes.batching"
_CONSENSUS = "hraftd.raft.consensus"
_LEADER = "hraftd.raft.leader"
_LEASES = "hraftd.server.leadership.leases"
_LOG = "hraftd.raft.log"
_OUTBOX = "hraftd.raft.outbox"
_PROGRESS = "hraftd.raft.progress"
_CONFIGURATION = "hraftd.raft.configuration"
_SERVER = "hraftd.server.raft_server"
_TURN = "hraftd.server.driver"
_VOTES = "hraftd.server.membership.voter_management"

MUTANTS = (
    # Terms and votes.
    Mutant(
        "the term and the vote are not saved",
        _OUTBOX,
        "            if not self.is_vote_saved:\n",
        "            if False:\n",
        "PySyncObj 84",
    ),
    Mutant(
        "the vote is cleared whenever a server steps down",
        _CONSENSUS,
        "            self.current_term = term\n            self.voted_for = None\n",
        "            self.current_term = term\n        self.voted_for = None\n",
        "CCF 8094",
    ),
    Mutant(
        "a server votes more than once in a term",
        _CONSENSUS,
        "granted = self.voted_for in (None, request.candidate_id) and up_to_date",
        "granted = up_to_date",
        "Raft 5.2",
    ),
    Mutant(
        "a candidate can win without all committed entries",
        _LOG,
        "return (last_log_term, last_log_index) >= (self.last_term, self.last_index)",
        "return True",
        "Raft 5.4.1",
    ),
    Mutant(
        "the longer log wins, regardless of its last term",
        _LOG,
        "return (last_log_term, last_log_index) >= (self.last_term, self.last_index)",
        "return last_log_index >= self.last_index",
        "Raft 5.4.1",
        ("stale leader", "kill", "partition"),
    ),
    Mutant(
        "a pre-vote counts as a vote",
        _CONSENSUS,
        "                not request.pre_vote and request.term == self.current_term\n",
        "                request.term == self.current_term\n",
        "dissertation 9.6",
    ),
    Mutant(
        "pre-votes are refused in the next term",
        _CONSENSUS,
        "granted = request.term > self.current_term and up_to_date",
        "granted = request.term > self.current_term + 1 and up_to_date",
        "rabbitmq/ra 439",
    ),
    Mutant(
        "a server that was removed and lost its data may vote",
        _CONSENSUS,
        "        if not self._is_member_in_own_log:\n            return refusal\n",
        "",
        "hraftd; dissertation 4.1",
        ("replace", "remove", "isolate leader", "partition", "power"),
    ),
    Mutant(
        "requests from an earlier term are accepted",
        _CONSENSUS,
        "        if request.term < self.current_term:\n"
        "            return AppendEntriesResponse(self.current_term, False)\n",
        "",
        "Raft 5.1",
    ),
    # Log and commitment.
    Mutant(
        "a short AppendEntries truncates the entries after it",
        _CONSENSUS,
        "                if self.log.matches(entry.index, entry.term):\n"
        "                    continue\n",
        "",
        "akka-raft 66",
    ),
    Mutant(
        "a follower commits entries that it has not verified",
        _CONSENSUS,
        "self.commit_to(min(request.leader_commit, verified))",
        "self.commit_to(min(request.leader_commit, self.log.last_index))",
        "copycat 265",
    ),
    Mutant(
        "entries from older terms are committed by counting replicas",
        _LEADER,
        "        if majority_match > server.commit_index and server.log.matches(\n"
        "            majority_match, server.current_term\n"
        "        ):\n",
        "        if majority_match > server.commit_index:\n",
        "PySyncObj 169",
    ),
    Mutant(
        "the commit index decreases",
        "hraftd.raft.state",
        "        if index > self.commit_index:\n",
        "        if index != self.commit_index:\n",
        "PySyncObj 166",
    ),
    Mutant(
        "a follower's match index decreases",
        _PROGRESS,
        "        if match_index > self.match_index:\n"
        "            self.match_index = match_index\n"
        "            self.is_stuck = False\n"
        "        if self.next_index <= self.match_index:\n"
        "            self.next_index = self.match_index + 1\n",
        "        self.match_index = match_index\n"
        "        self.next_index = self.match_index + 1\n",
        "PySyncObj 167",
    ),
    Mutant(
        "entries covered by a snapshot are treated as a conflict",
        _CONSENSUS,
        "        if prev_index < self.log.snapshot_index:\n",
        "        if False:\n",
        "openraft 510",
    ),
    Mutant(
        "the term of a compacted entry reads as 0",
        _LOG,
        "self.snapshot_term = snapshot.last_term",
        "self.snapshot_term = 0",
        "etcd 76f1249",
    ),
    Mutant(
        "half of the voters count as a majority",
        _CONFIGURATION,
        "return len(self.voters) // 2 + 1",
        "return (len(self.voters) + 1) // 2",
        "hashicorp 163a55f",
    ),
    Mutant(
        "a leader counts its own entries before they are saved",
        _LEADER,
        "            else server.stable_index\n",
        "            else server.log.last_index\n",
        "etcd 14370",
    ),
    Mutant(
        "a leader begins its term without a no-op entry",
        _LEADER,
        "        self._append(NoOp())\n",
        "        self._server.log.last_index\n",
        "Raft 8",
    ),
    Mutant(
        "entries are compared by their index alone",
        _LOG,
        "        return self.term_at(index) == term\n",
        "        return self.term_at(index) is not None\n",
        "Raft 5.3",
    ),
    Mutant(
        "a rejection counts as an acknowledgement",
        _LEADER,
        "            progress.rejected(request, response, self._server.log)\n",
        "            progress.accepted(request)\n"
        "            self._match_index_moved(call.to, progress)\n",
        "CCF, NACK",
    ),
    Mutant(
        "the leader does not decrease the next index after a rejection",
        _PROGRESS,
        "            self.match_index + 1, min(next_index, self.next_index - 1)\n",
        "            self.match_index + 1, self.next_index\n",
        "Raft 5.3",
    ),
    Mutant(
        "pipelined entries count before they are acknowledged",
        _PROGRESS,
        "        self.next_index = request.prev_log_index + len(request.entries) + 1\n",
        "        self._matches(request.prev_log_index + len(request.entries))\n",
        "dissertation 10.2.2",
    ),
    Mutant(
        "a delayed response does not free its slot in the pipeline",
        _PROGRESS,
        "self.delayed.pop(what, 0)",
        "0",
        "dissertation 10.2.2",
    ),
    Mutant(
        "entries are evicted from memory before they are saved",
        _OUTBOX,
        "min(self.handed_out, self.stable_index),",
        "self.handed_out,",
        "dissertation 10.2.1",
    ),
    # The turn: persist, send, apply, answer.
    Mutant(
        "a response is sent before the state is saved",
        _TURN,
        "                self._save(ready, held)\n",
        "                self._save(ready, [])\n                self._answer(held)\n",
        "etcd 14370",
    ),
    Mutant(
        "a vote request is sent before the state is saved",
        _TURN,
        "                self._save(ready, held)\n",
        "                self._save(ready, held)\n"
        "                self._send(ready.calls)\n",
        "PySyncObj 84",
    ),
    Mutant(
        "a failed save counts as successful",
        _TURN,
        "= saving.addCallbacks(saved, failed)\n",
        "= saving.addCallbacks(saved, lambda _: saved(None))\n",
        "rostam 94",
    ),
    Mutant(
        "a write is acknowledged as soon as it is appended",
        _SERVER,
        "        self._parts.proposals.wait(proposer, entry, size)\n",
        "        proposer.applied(entry.index, None)\n",
        "NATS 2.12.1",
    ),
    # Snapshots.
    Mutant(
        "chunks of two snapshots are mixed",
        _CONSENSUS,
        "        if incoming is None or incoming.snapshot != snapshot:\n",
        "        if incoming is None:\n",
        "smg 837",
    ),
    Mutant(
        "a snapshot has the latest configuration, committed or not",
        "hraftd.server.snapshots.lifecycle",
        "configuration = core.log.configuration_at(index)",
        "configuration = core.log.configuration",
        "canonical/raft 250",
    ),
    Mutant(
        "a follower that restarts during a snapshot transfer omits its offset",
        _CONSENSUS,
        "        if request.piece.offset != incoming.next_offset:\n"
        "            return InstallSnapshotResponse(self.current_term, "
        "incoming.next_offset)\n",
        "        if request.piece.offset != incoming.next_offset:\n"
        "            offset = request.piece.offset\n"
        "            return InstallSnapshotResponse(self.current_term, offset)\n",
        "LogCabin 174",
        ("replace", "add", "slow disk", "take snapshot"),
    ),
    Mutant(
        "a snapshot in progress includes later writes",
        "hraftd.node.kv.records",
        "    for log in logs:\n",
        "    for log in ():\n",
        "Raft 7, copy on write",
        ("slow disk", "take snapshot"),
    ),
    Mutant(
        "snapshots omit idempotency keys",
        "hraftd.node.kv.store",
        "        idempotency_keys = contents.idempotency_keys.view()\n",
        "        idempotency_keys = []\n",
        "openraft 2096",
    ),
    # Keys that expire.
    Mutant(
        "snapshots omit the expiry times of keys",
        "hraftd.node.kv.store",
        "        deadlines = contents.ttl_table.deadlines.freeze()\n",
        "        deadlines = type(records)().freeze()\n",
        "openraft 2096, where it was idempotency keys",
    ),
    Mutant(
        "a new leader expires keys by its own clock, not the cluster's",
        "hraftd.node.gateway.expiry",
        "        if not self._server.is_established_leader:\n",
        "        if False:\n",
        "dissertation 6.4.1: clocks differ",
        ("kill", "power", "stop", "stale leader"),
    ),
    Mutant(
        "a new leader ignores its predecessor's last timestamp",
        "hraftd.node.gateway.expiry",
        "        if not self._server.is_established_leader:\n",
        "        if not self._server.leads:\n",
        "hraftd",
        ("transfer", "slow disk", "kill"),
    ),
    Mutant(
        "a leader writes a timestamp before applying its predecessor's",
        "hraftd.node.gateway.expiry",
        "        if self._server.leads and not self._server.is_established_leader:\n",
        "        if False:\n",
        "hraftd",
        ("transfer", "clog", "kill"),
    ),
    Mutant(
        "a leader's clock is set back by its own timestamps",
        "hraftd.node.gateway.expiry",
        "        if not self._server.is_established_leader:\n",
        "        if True:\n",
        "hraftd",
        ("slow disk",),
    ),
    Mutant(
        "an expiry command held during a leadership transfer keeps its old timestamp",
        "hraftd.node.kv.codec.headers",
        "    if not needs_stamp(command):\n",
        "    if command[:1] == EXPIRE or not needs_stamp(command):\n",
        "hraftd",
        ("transfer", "clog", "kill"),
    ),
    # Membership.
    Mutant(
        "a membership change starts before the leader has committed an entry",
        _LEADER,
        "            self.term_start, server.log.configuration_index\n",
        "            0, server.log.configuration_index\n",
        "Ongaro, raft-dev 2015",
    ),
    Mutant(
        "a membership change starts before the previous one is committed",
        _LEADER,
        "            self.term_start, server.log.configuration_index\n",
        "            self.term_start, 0\n",
        "Scylla 30936",
    ),
    Mutant(
        "a truncated configuration stays in effect",
        _LOG,
        "        while self.configuration_index >= index:\n"
        "            self._configurations.pop()\n"
        "            self._use_latest_configuration()\n",
        "",
        "camunda 57393",
    ),
    Mutant(
        "a restarted server uses the snapshot's members, not the log's",
        _LOG,
        "                self._configurations.append((entry.index, entry.payload))\n",
        "                if self.snapshot is None or self._configurations[1:]:\n"
        "                    one = entry.index, entry.payload\n"
        "                    self._configurations.append(one)\n",
        "PySyncObj 133",
    ),
    Mutant(
        "a removed leader does not campaign to commit its removal",
        _CONSENSUS,
        "            configuration.is_voter(self.server_id)\n"
        "            for configuration in self._configurations_in_force\n",
        "            configuration.is_voter(self.server_id)\n"
        "            for configuration in (self.configuration,)\n",
        "cowsql 150",
        ("remove", "isolate leader", "partition"),
    ),
    # Reads and transfers.
    Mutant(
        "a read skips its round of heartbeats",
        _LEADER,
        "        if begins_round:\n            self._confirm_reads()\n",
        "        if begins_round:\n            self.reads.confirm()\n",
        "dissertation 6.4",
    ),
    Mutant(
        "a leader gives a read index before committing an entry in its term",
        _LEADER,
        "            and server.commit_index >= self.term_start\n",
        "",
        "etcd 7331",
    ),
    Mutant(
        "responses to earlier requests confirm a read",
        _PROGRESS,
        "            self.round = call.round\n",
        "            self.round = 1 << 60\n",
        "etcd 20418",
    ),
    Mutant(
        "a read does not wait for its read index to be applied",
        "hraftd.server.requests.reads",
        "        if index <= self._applied():\n",
        "        if index:\n",
        "dissertation 6.4",
    ),
    Mutant(
        "a follower's read request confirms the leader without a majority",
        _LEADER,
        "server.configuration.is_majority({server.server_id, follower_id})",
        "True",
        "dissertation 6.4",
        ("stale minority",),
    ),
    # Reads by lease.
    Mutant(
        "a lease is as long as the leader's own election timeout",
        _LEASES,
        "min(core.timing.election_timeout, LEASE_TICKS)",
        "core.timing.election_timeout",
        "dissertation 6.4.1",
        ("isolate leader",),
    ),
    Mutant(
        "a lease starts when heartbeats are answered, not when they are sent",
        _LEASES,
        "if latest < answered",
        "if answered",
        "dissertation 6.4.1",
    ),
    Mutant(
        "a leader that hands over keeps its lease",
        _LEASES,
        " or core.told_to_campaign",
        "",
        "dissertation 6.4.1",
        ("transfer",),
    ),
    # Clients.
    Mutant(
        "a retry is applied again despite its idempotency key",
        "hraftd.node.kv.idempotency",
        "        known = self.find(idempotency_key)\n        if known is None:\n",
        "        known = None\n        if known is None:\n",
        "jetcd 0.8.2",
    ),
    Mutant(
        "a forwarded write is resent after its response was lost",
        "hraftd.node.gateway.forwarding",
        "            lambda: here().addErrback(forward),\n",
        "            lambda: here().addErrback(forward),\n            NoResponse,\n",
        "fluree 1839",
    ),
    Mutant(
        "a write is reported as failed when the leader is deposed",
        "hraftd.server.requests.proposals",
        "                proposer.failed(LeadershipLost(reason))\n",
        "                proposer.failed(Overloaded(reason))\n",
        "openraft 2096",
    ),
    Mutant(
        "a stopping node reports a committed write as failed",
        "hraftd.node.gateway.forwarding",
        "seen.addBoth(lambda _: outcome)",
        "seen.addCallback(lambda _: outcome)",
        "hraftd",
        ("stop", "slow disk"),
    ),
    # Batches of writes.
    Mutant(
        "two writes of one key share an entry",
        _BATCHING,
        "                and batch.changed.isdisjoint(changed)\n",
        "",
        "hraftd",
    ),
    Mutant(
        "a write changes a key that an earlier one of its batch reads",
        _BATCHES,
        "self.read.isdisjoint(changed) and ",
        "",
        "hraftd",
    ),
    Mutant(
        "a write reads a key that an earlier one of its batch changes",
        _BATCHES,
        " and self.changed.isdisjoint(read)",
        "",
        "hraftd",
    ),
    Mutant(
        "a batch that sets a TTL has no timestamp",
        "hraftd.node.kv.declarations",
        "        for part in declaration.parts(command):\n            kind",
        "        for part in () if type(command) is Batch else "
        "declaration.parts(command):\n            kind",
        "hraftd",
    ),
    Mutant(
        "a batch with an unknown outcome is sent again write by write",
        _BATCHES,
        "if len(writes) > 1 and isinstance(error, Overloaded | CodecError):",
        "if len(writes) > 1:",
        "hraftd",
        ("reset", "isolate leader"),
    ),
    Mutant(
        "a skipped write is acknowledged",
        _BATCHES,
        "            if isinstance(outcome.result, Skipped):\n",
        "            if False:\n",
        "hraftd",
    ),
    Mutant(
        "a retry in a batch is applied again",
        "hraftd.node.kv.batches",
        "        if replayed is not None:\n",
        "        if False:\n",
        "hraftd",
        ("reset", "isolate leader"),
    ),
    Mutant(
        "a batched write and its retry have different digests",
        "hraftd.node.kv.batches",
        "digest_of(encode_command(Idempotent(idempotency_key, write)))",
        "digest_of(encode_command(write))",
        "hraftd",
        ("reset", "isolate leader"),
    ),
    Mutant(
        "a snapshot after a batch has the old format",
        "hraftd.node.kv.store",
        "        self._require(command_version(encoded))\n        result: Result",
        "        result: Result",
        "hraftd",
    ),
    # Votes of members that do not answer.
    Mutant(
        "a new member becomes a voter while another voter is dead",
        _VOTES,
        "        return answering >= min(majority, len(voters))\n",
        "        return True\n",
        "hraftd 0.1.0",
        ("let die",),
    ),
    Mutant(
        "a voter loses its vote after a short silence",
        _VOTES,
        "if silence >= seconds else None",
        "if silence else None",
        "hraftd",
        ("let die",),
    ),
    Mutant(
        "a dead voter in a cluster of three is demoted without a replacement",
        _VOTES,
        "if dead is None or (len(voters) % 2 == 1) != bool(waiting):",
        "if dead is None:",
        "hraftd",
        ("let die",),
    ),
    # Nodes that negotiate which of them creates the cluster.
    Mutant(
        "a node abandons its promised founder for one with a lower id",
        "hraftd.server.identity.bootstrap",
        "    chosen = seen.get(node_of(mine)) or mine\n",
        "    chosen = min([mine, *standing])\n",
        "hraftd",
        ("partition", "power"),
        agrees=True,
    ),
    Mutant(
        "a new cluster accepts commands before it has its expected voters",
        "hraftd.server.identity.formation",
        "len(configuration.voters) >= expected",
        "len(configuration.servers) >= expected",
        "hraftd",
        agrees=True,
    ),
    Mutant(
        "a cluster that has shrunk waits for its expected voters again",
        "hraftd.server.identity.formation",
        "for configuration in history):",
        "for configuration in history[-1:]):",
        "hraftd",
        ("remove",),
        agrees=True,
    ),
    Mutant(
        "a snapshot hides that a new cluster is still forming",
        "hraftd.server.snapshots.lifecycle",
        "if forming := self._formation.forming_at(self._last_applied):",
        "if forming := None:",
        "hraftd",
        ("take snapshot", "partition"),
        agrees=True,
    ),
    *RACE_MUTANTS,
    *WHOLE_MUTANTS,
    *RARE_MUTANTS,
)
