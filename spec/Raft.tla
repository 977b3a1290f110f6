-------------------------------- MODULE Raft --------------------------------
(***************************************************************************)
(* hraftd's Raft: what a correct server may do.                            *)
(*                                                                         *)
(* The order and the names are those of the code (hraftd/raft), and most   *)
(* are the paper's too: figure 2 for elections and the log, figure 13 for  *)
(* snapshots, and the dissertation for the rest.                           *)
(*                                                                         *)
(* The first parts are functions: from a server's memory, and a message,   *)
(* to what becomes of the memory. The last part, Steps, says when a server *)
(* may do that. One call of a method of ConsensusModule is one step, or a  *)
(* few.                                                                    *)
(*                                                                         *)
(* There is no time: an election timeout may end whenever it likes. Where  *)
(* a rule depends on time, a step has an argument that says what the clock *)
(* said.                                                                   *)
(***************************************************************************)
EXTENDS Integers, Sequences, FiniteSets

CONSTANTS Server,  \* all servers that there may ever be
          None     \* no server, or nothing

VARIABLES
  memory,    \* of each server: what it loses when it stops
  disk,      \* of each server: what it finds when it starts
  saving,    \* of each server: what it is writing to the disk; None if nothing
  messages,  \* what has been sent and may still arrive, once or several times
  committed  \* all entries that are committed; no server looks at this

vars == <<memory, disk, saving, messages, committed>>

Max(a, b) == IF a > b THEN a ELSE b
Min(a, b) == IF a < b THEN a ELSE b

-----------------------------------------------------------------------------
(* Configurations: dissertation 4.                                         *)

\* since: the index of the entry that put it in force.
NoConfiguration == [since |-> 0, voters |-> {}, learners |-> {}]

Members(c) == c.voters \cup c.learners

\* Whether a snapshot, which does not know since when, has that configuration.
IsConfiguration(snapshot, c) ==
  snapshot.voters = c.voters /\ snapshot.learners = c.learners

IsMajority(votes, c) == 2 * Cardinality(votes \cap c.voters) > Cardinality(c.voters)

-----------------------------------------------------------------------------
(* The log: Raft 5.3.                                                      *)

\* An entry has a term, and the configuration that is in force from there on. What
\* clients have written does not matter here. Index and term identify an entry. A log
\* is never cut at its beginning: a snapshot is the number of entries that it covers.
Entry(term, configuration) == [term |-> term, configuration |-> configuration]

LastTerm(log) == IF log = <<>> THEN 0 ELSE log[Len(log)].term

\* Whether the log has that entry.
Matches(log, index, term) ==
  IF index = 0 THEN TRUE ELSE IF index > Len(log) THEN FALSE ELSE log[index].term = term

ConfigurationAt(log, index) ==
  IF index = 0 THEN NoConfiguration ELSE log[index].configuration

\* The latest one is in force, committed or not (dissertation 4.1).
Configuration(v) == ConfigurationAt(v.log, Len(v.log))

\* The higher last term wins; if the terms are equal, the longer log (Raft 5.4.1).
IsUpToDate(m, log) ==
  \/ m.lastLogTerm > LastTerm(log)
  \/ m.lastLogTerm = LastTerm(log) /\ m.lastLogIndex >= Len(log)

-----------------------------------------------------------------------------
(* State: figure 2.                                                        *)

Nothing == [x \in Server |-> 0]

\* What is on the disk of a new server. It neither votes nor campaigns before its log
\* has votesFrom entries, which nobody has told it yet.
EmptyDisk == [currentTerm |-> 0, votedFor |-> None, votesFrom |-> None, log |-> <<>>,
              snapshot |-> 0]

\* A server's memory after a start.
Loaded(d) ==
  [\* Persistent state on all servers.
   currentTerm |-> d.currentTerm, votedFor |-> d.votedFor, votesFrom |-> d.votesFrom,
   log |-> d.log,
   \* Volatile state on all servers. Up to stableIndex the log is on the disk.
   role |-> "follower", leaderId |-> None, commitIndex |-> d.snapshot,
   lastApplied |-> d.snapshot, stableIndex |-> Len(d.log),
   \* The snapshot that is being received, and one that is still to be applied.
   incoming |-> None, toRestore |-> 0,
   \* Candidates and pre-candidates: who has voted for them.
   votes |-> {},
   \* Volatile state on leaders. A log is sent from any index on: so no nextIndex.
   matchIndex |-> Nothing, transferTo |-> None, reads |-> <<>>, readsHeard |-> Nothing]

\* The founders begin with the same log. Its only entry names them.
FirstDisk(s, founders) ==
  IF s \notin founders THEN EmptyDisk ELSE
    [EmptyDisk EXCEPT
       !.currentTerm = 1, !.votesFrom = 0,
       !.log = <<Entry(1, [since |-> 1, voters |-> founders, learners |-> {}])>>]

Stopped(d) == [Loaded(d) EXCEPT !.role = "stopped"]

Init(founders) ==
  /\ disk = [s \in Server |-> FirstDisk(s, founders)]
  /\ memory = [s \in Server |-> Stopped(disk[s])]
  /\ saving = [s \in Server |-> None]
  /\ messages = {}
  /\ committed = <<>>

-----------------------------------------------------------------------------
(* Who may vote and campaign: dissertation 4, and hraftd's own.            *)

HasCaughtUp(v) == IF v.votesFrom = None THEN FALSE ELSE Len(v.log) >= v.votesFrom

\* The latest configuration, and the one before if the latest may not be committed.
InForce(v) ==
  LET c == Configuration(v) IN
  IF c.since > Max(v.commitIndex, 1) THEN {c, ConfigurationAt(v.log, c.since - 1)} ELSE {c}

KnowsToBeMember(s, v) == HasCaughtUp(v) /\ \E c \in InForce(v) : s \in Members(c)

MayCampaign(s, v) ==
  /\ v.role = "candidate" => s \in v.votes
  /\ HasCaughtUp(v)
  /\ \E c \in InForce(v) : s \in c.voters

-----------------------------------------------------------------------------
(* Rules for Servers: all servers, followers and candidates (figure 2).    *)

BecomeFollower(v, term, leaderId) ==
  [v EXCEPT !.currentTerm = term,
            !.votedFor = IF term > v.currentTerm THEN None ELSE v.votedFor,
            !.role = "follower", !.leaderId = leaderId, !.votes = {},
            !.matchIndex = Nothing, !.transferTo = None, !.reads = <<>>,
            !.readsHeard = Nothing]

\* Increment currentTerm, vote for self. The vote counts when it is on the disk.
StartElection(s, v) ==
  [v EXCEPT !.currentTerm = v.currentTerm + 1, !.votedFor = s,
            !.role = "candidate", !.leaderId = None, !.votes = {}]

\* The leader's first entry is a no-op (Raft 8).
BecomeLeader(s, v) ==
  [v EXCEPT !.role = "leader", !.leaderId = s, !.votes = {},
            !.log = Append(v.log, Entry(v.currentTerm, Configuration(v)))]

\* If votes are received from a majority: become leader. A pre-candidate campaigns.
CountVotes(s, v) ==
  IF ~IsMajority(v.votes, Configuration(v)) THEN v
  ELSE IF v.role = "pre-candidate" THEN StartElection(s, v)
  ELSE IF v.role = "candidate" THEN BecomeLeader(s, v)
  ELSE v

\* Ask who would vote for this server (dissertation 9.6).
StartPreVote(s, v) ==
  CountVotes(s, [v EXCEPT !.role = "pre-candidate", !.leaderId = None, !.votes = {s}])

-----------------------------------------------------------------------------
(* RequestVote RPC: receiver implementation (figure 2).                    *)

\* A function that handles a request returns the memory behind it, and the answer.
Reply(v, success) == [memory |-> v, success |-> success, nextOffset |-> 0]

\* leaderIsAlive: whether a leader was heard within the shortest election timeout.
HandleRequestVote(s, v, m, leaderIsAlive) ==
  IF leaderIsAlive /\ m.from # v.leaderId /\ ~m.leadershipTransfer THEN Reply(v, FALSE)
  ELSE IF ~KnowsToBeMember(s, v) THEN Reply(v, FALSE)
  ELSE IF m.preVote THEN Reply(v, m.term > v.currentTerm /\ IsUpToDate(m, v.log))
  \* 1. Reply false if term < currentTerm.
  ELSE IF m.term < v.currentTerm THEN Reply(v, FALSE)
  ELSE
    \* 2. If votedFor is null or candidateId, and candidate's log is at least as
    \* up-to-date as receiver's log, grant vote.
    LET w == IF m.term > v.currentTerm THEN BecomeFollower(v, m.term, None) ELSE v
        voted == [w EXCEPT !.votedFor = m.from] IN
    IF w.votedFor \notin {None, m.from} \/ ~IsUpToDate(m, w.log) THEN Reply(w, FALSE)
    ELSE IF w.role # "pre-candidate" THEN Reply(voted, TRUE)
    ELSE Reply(BecomeFollower(voted, m.term, None), TRUE)

\* The response: a vote counts only in the campaign that asked for it.
VoteReceived(s, v, from, m, granted) ==
  IF granted /\ \/ v.role = "pre-candidate" /\ m.preVote /\ m.term = v.currentTerm + 1
                \/ v.role = "candidate" /\ ~m.preVote /\ m.term = v.currentTerm
  THEN CountVotes(s, [v EXCEPT !.votes = v.votes \cup {from}])
  ELSE v

-----------------------------------------------------------------------------
(* AppendEntries RPC: receiver implementation (figure 2).                  *)

HandleAppendEntries(v, m) ==
  LET heard == BecomeFollower(v, m.term, m.from)
      w == IF v.votesFrom # None THEN heard ELSE [heard EXCEPT !.votesFrom = m.leaderCommit]
      last == m.prevLogIndex + Len(m.entries)
      new == {i \in 1..Len(m.entries) :
                ~Matches(v.log, m.prevLogIndex + i, m.entries[i].term)}
      kept == m.prevLogIndex + (CHOOSE i \in new : \A j \in new : i <= j) - 1
      appended ==
        IF new = {} THEN w ELSE
          [w EXCEPT !.log = SubSeq(v.log, 1, m.prevLogIndex) \o m.entries,
                    !.stableIndex = Min(v.stableIndex, kept)]
  IN
  \* 1. Reply false if term < currentTerm.
  IF m.term < v.currentTerm THEN Reply(v, FALSE)
  \* 2. Reply false if log does not contain an entry at prevLogIndex whose term matches
  \* prevLogTerm.
  ELSE IF ~Matches(v.log, m.prevLogIndex, m.prevLogTerm) THEN Reply(w, FALSE)
  \* 3. If an existing entry conflicts with a new one, delete it and all that follow it.
  \* 4. Append any new entries not already in the log.
  \* 5. If leaderCommit > commitIndex, set commitIndex = min(leaderCommit, index of last
  \* new entry).
  ELSE Reply([appended EXCEPT
                !.commitIndex = Max(v.commitIndex, Min(m.leaderCommit, last))], TRUE)

\* Whether an answer tells the leader anything: it is to a request of this term, and from
\* a member.
Counts(v, from, m) == /\ v.role = "leader" /\ m.term = v.currentTerm
                      /\ from \in Members(Configuration(v))

\* The index up to which a follower that accepts a request has the leader's log.
EndOf(m) == IF m.type = "InstallSnapshot" THEN m.snapshot.lastIncludedIndex
            ELSE m.prevLogIndex + Len(m.entries)

\* The response: if successful, update matchIndex for the follower.
AppendAnswered(v, from, m, success) ==
  IF ~Counts(v, from, m) THEN v ELSE
    [v EXCEPT !.matchIndex[from] = IF success THEN Max(@, EndOf(m)) ELSE @,
              !.readsHeard[from] = Max(@, m.reads)]

-----------------------------------------------------------------------------
(* InstallSnapshot RPC: receiver implementation (figure 13).               *)

\* What a snapshot stands for is committed, so it is found there.
Install(v, snapshot) ==
  LET last == snapshot.lastIncludedIndex
      rest == IF Matches(v.log, last, snapshot.lastIncludedTerm)
              THEN SubSeq(v.log, last + 1, Len(v.log)) ELSE <<>> IN
  [v EXCEPT !.log = SubSeq(committed, 1, last) \o rest,
            !.stableIndex = Min(v.stableIndex, v.commitIndex),
            !.commitIndex = last, !.toRestore = last, !.incoming = None]

HandleInstallSnapshot(v, m) ==
  LET w == BecomeFollower(v, m.term, m.from)
      received == IF v.incoming = None THEN 0
                  ELSE IF v.incoming.snapshot = m.snapshot THEN v.incoming.received ELSE 0
      answer == [memory |-> w, success |-> FALSE, nextOffset |-> received]
  IN
  \* 1. Reply immediately if term < currentTerm.
  IF m.term < v.currentTerm THEN Reply(v, FALSE)
  \* Not in the paper: the follower has all of that already.
  ELSE IF m.snapshot.lastIncludedIndex <= v.commitIndex
       THEN [answer EXCEPT !.success = TRUE, !.nextOffset = m.snapshot.size]
  \* 2. Create new snapshot file if first chunk (offset is 0).
  \* 3. Write data into snapshot file at given offset.
  ELSE IF m.offset # received THEN answer
  \* 4. Reply and wait for more data chunks if done is false.
  ELSE IF m.end < m.snapshot.size
       THEN [answer EXCEPT !.nextOffset = m.end,
               !.memory.incoming = [snapshot |-> m.snapshot, received |-> m.end]]
  \* 5. to 8. Save the snapshot, discard the log up to it, or all, and load it.
  ELSE [memory |-> Install(w, m.snapshot), success |-> TRUE, nextOffset |-> m.end]

-----------------------------------------------------------------------------
(* TimeoutNow RPC: dissertation 3.10.                                      *)

\* stoodStill: the server was suspended, so the request may be an old one.
HandleTimeoutNow(s, v, m, stoodStill) ==
  IF m.term = v.currentTerm /\ m.from = v.leaderId /\ ~stoodStill /\ MayCampaign(s, v)
  THEN Reply(StartElection(s, v), TRUE) ELSE Reply(v, TRUE)

-----------------------------------------------------------------------------
(* Rules for Servers: leaders (figure 2; dissertation 4 and 6.4).          *)

\* Whether a leader may set commitIndex = n: n > commitIndex, a majority of matchIndex[i]
\* >= n, and log[n].term == currentTerm. Its own log counts as far as its disk has it.
MayCommit(s, v, n) ==
  /\ v.role = "leader"
  /\ n > v.commitIndex /\ n <= Len(v.log)
  /\ v.log[n].term = v.currentTerm
  /\ IsMajority({x \in Server : (IF x = s THEN v.stableIndex ELSE v.matchIndex[x]) >= n},
                Configuration(v))

\* Whether an entry of the leader's own term is committed. It knows of all committed
\* entries then.
HasCommitted(v) ==
  IF v.commitIndex = 0 THEN FALSE ELSE v.log[v.commitIndex].term = v.currentTerm

\* No change may begin before the one before is committed, and an entry of this term. It
\* may concern the vote of only one server. Otherwise there could be two majorities
\* without a common server.
MayChange(v, c) ==
  LET old == Configuration(v) IN
  /\ v.role = "leader" /\ v.transferTo = None
  /\ old.since <= v.commitIndex /\ HasCommitted(v)
  /\ Cardinality((c.voters \ old.voters) \cup (old.voters \ c.voters)) <= 1

\* Whether a read that has begun may be answered: since then a majority has answered
\* requests.
IsConfirmed(s, v, read) ==
  IsMajority({s} \cup {x \in Server : v.readsHeard[x] >= read}, Configuration(v))

\* Whether a follower's read needs no round. It asked after the read had begun, and was in
\* the leader's term then. That is as good as its answer to a heartbeat.
IsConfirmedBy(s, v, m) ==
  /\ v.role = "leader" /\ m.term = v.currentTerm /\ HasCommitted(v)
  /\ IsMajority({s, m.from}, Configuration(v))

\* Whether a read may be answered at once (dissertation 6.4.1). loyal: the servers that,
\* by the leader's clock, still refuse their vote to others since they heard from it. None
\* of them may have been told to let another server campaign.
HasLease(s, v, loyal) ==
  /\ v.role = "leader" /\ HasCommitted(v) /\ v.transferTo = None
  /\ IsMajority({s} \cup loyal, Configuration(v))

-----------------------------------------------------------------------------
(* Steps: the end and the start of a server.                               *)

Runs(s) == memory[s].role # "stopped"
Becomes(s, v) == memory' = [memory EXCEPT ![s] = v]
OnlyMemory == UNCHANGED <<disk, saving, messages, committed>>

Start(s) == ~Runs(s) /\ Becomes(s, Loaded(disk[s])) /\ OnlyMemory

Stop(s) ==
  /\ Runs(s)
  /\ Becomes(s, Stopped(disk[s]))
  /\ saving' = [saving EXCEPT ![s] = None]
  /\ UNCHANGED <<disk, messages, committed>>

\* A server loses its data. It must not be a member any more.
LoseDisk(s) ==
  /\ ~Runs(s)
  /\ s \notin Members(ConfigurationAt(committed, Len(committed)))
  /\ disk' = [disk EXCEPT ![s] = EmptyDisk]
  /\ Becomes(s, Stopped(EmptyDisk))
  /\ UNCHANGED <<saving, messages, committed>>

\* A server begins a cluster of its own.
Bootstrap(s) ==
  /\ Runs(s) /\ memory[s].log = <<>> /\ memory[s].currentTerm = 0
  /\ Becomes(s, [memory[s] EXCEPT
       !.currentTerm = 1, !.votesFrom = 0,
       !.log = <<Entry(1, [since |-> 1, voters |-> {s}, learners |-> {}])>>])
  /\ OnlyMemory

-----------------------------------------------------------------------------
(* Steps: the disk. What is in memory when a save begins is on the disk    *)
(* some time later, and still later the server is told. It may stop at any *)
(* moment between.                                                         *)

\* withTerm: with term and vote. snapshot: the one that is put in place of the log; or 0.
BeginSave(s, withTerm, snapshot) ==
  LET v == memory[s] d == disk[s] IN
  /\ Runs(s) /\ saving[s] = None
  /\ snapshot \in {0, v.toRestore}
  /\ saving' = [saving EXCEPT ![s] =
       [currentTerm |-> IF withTerm THEN v.currentTerm ELSE d.currentTerm,
        votedFor |-> IF withTerm THEN v.votedFor ELSE d.votedFor,
        votesFrom |-> IF withTerm THEN v.votesFrom ELSE d.votesFrom,
        log |-> v.log, snapshot |-> snapshot]]
  /\ UNCHANGED <<memory, disk, messages, committed>>

Save(s) ==
  /\ saving[s] # None
  /\ disk' = [disk EXCEPT ![s] = [saving[s] EXCEPT !.snapshot = Max(@, disk[s].snapshot)]]
  /\ saving' = [saving EXCEPT ![s] = None]
  /\ UNCHANGED <<memory, messages, committed>>

\* The server hears that the save is done: its log is on the disk up to stableIndex. Only
\* now does a candidate count its own vote.
Advance(s, stableIndex) ==
  LET v == [memory[s] EXCEPT !.stableIndex = stableIndex]
      d == disk[s]
      voteIsSaved == /\ d.currentTerm = v.currentTerm /\ d.votedFor = v.votedFor
                     /\ d.votesFrom = v.votesFrom
  IN
  /\ Runs(s)
  /\ stableIndex <= Len(v.log)
  /\ stableIndex > 0 => Matches(d.log, stableIndex, v.log[stableIndex].term)
  /\ Becomes(s, IF v.role = "candidate" /\ voteIsSaved
                THEN CountVotes(s, [v EXCEPT !.votes = v.votes \cup {s}]) ELSE v)
  /\ OnlyMemory

\* A server takes a snapshot of what it has applied (Raft 7).
TakeSnapshot(s, snapshot) ==
  LET index == snapshot.lastIncludedIndex IN
  /\ Runs(s)
  /\ index > disk[s].snapshot /\ index <= memory[s].lastApplied
  /\ Matches(disk[s].log, index, snapshot.lastIncludedTerm)
  /\ IsConfiguration(snapshot, ConfigurationAt(disk[s].log, index))
  /\ disk' = [disk EXCEPT ![s].snapshot = index]
  /\ UNCHANGED <<memory, saving, messages, committed>>

-----------------------------------------------------------------------------
(* Steps: all servers. If commitIndex > lastApplied, apply log[lastApplied]*)

\* Apply the entries from first to last. They need not be on this server's disk yet.
Apply(s, first, last) ==
  LET v == memory[s] IN
  /\ Runs(s) /\ v.toRestore = 0
  /\ first = v.lastApplied + 1 /\ last <= v.commitIndex
  /\ Becomes(s, [v EXCEPT !.lastApplied = last])
  /\ OnlyMemory

\* The state machine is that of an installed snapshot, which is on the disk.
Restore(s, snapshot) ==
  LET v == memory[s] IN
  /\ Runs(s) /\ snapshot <= disk[s].snapshot
  /\ Becomes(s, IF snapshot # v.toRestore THEN v
                ELSE [v EXCEPT !.lastApplied = snapshot, !.toRestore = 0])
  /\ OnlyMemory

-----------------------------------------------------------------------------
(* Steps: followers and candidates.                                        *)

\* If election timeout elapses: start a new election, with a pre-vote. A server that may
\* not campaign only forgets the leader.
ElectionTimeout(s) ==
  LET v == memory[s] IN
  /\ v.role \in {"follower", "pre-candidate", "candidate"}
  /\ Becomes(s, IF MayCampaign(s, v) THEN StartPreVote(s, v)
                ELSE IF v.role = "follower" THEN [v EXCEPT !.leaderId = None] ELSE v)
  /\ OnlyMemory

-----------------------------------------------------------------------------
(* Steps: leaders.                                                         *)

\* A majority has not answered for an election timeout (dissertation 6.2), the leader's
\* removal is committed (4.2.2), or its own disk or links have failed.
StepDown(s) ==
  /\ memory[s].role = "leader"
  /\ Becomes(s, BecomeFollower(memory[s], memory[s].currentTerm, None))
  /\ OnlyMemory

\* If command received from client: append entry to local log.
Propose(s) ==
  LET v == memory[s] IN
  /\ v.role = "leader" /\ v.transferTo = None
  /\ Becomes(s, [v EXCEPT !.log = Append(@, Entry(v.currentTerm, Configuration(v)))])
  /\ OnlyMemory

AdvanceCommitIndex(s, n) ==
  /\ MayCommit(s, memory[s], n)
  /\ Becomes(s, [memory[s] EXCEPT !.commitIndex = n])
  /\ committed' = committed \o SubSeq(memory[s].log, Len(committed) + 1, n)
  /\ UNCHANGED <<disk, saving, messages>>

\* A server is added as a learner, gets a vote, loses it, or is removed.
ChangeConfiguration(s, voters, learners) ==
  LET v == memory[s]
      c == [since |-> Len(v.log) + 1, voters |-> voters, learners |-> learners] IN
  /\ MayChange(v, c)
  /\ \A x \in Members(c) \ Members(Configuration(v)) : v.matchIndex[x] = 0
  /\ Becomes(s, [v EXCEPT !.log = Append(@, Entry(v.currentTerm, c))])
  /\ OnlyMemory

\* The leader begins anew with what it knows of another server: that may have been removed
\* and lose its disk before it is added again. Earlier answers do not count any more.
Forget(s, x) ==
  /\ memory[s].role = "leader"
  /\ Becomes(s, [memory[s] EXCEPT !.matchIndex[x] = 0, !.readsHeard[x] = 0])
  /\ messages' = {m \in messages :
       ~(m.type = "Response" /\ m.from = x /\ m.request.from = s
           /\ m.term <= memory[s].currentTerm)}
  /\ UNCHANGED <<disk, saving, committed>>

\* The leader hands over to that voter, and appends nothing meanwhile; or gives that up.
TransferLeadership(s, to) ==
  LET v == memory[s] IN
  /\ v.role = "leader"
  /\ to = None \/ (v.transferTo = None /\ to \in Configuration(v).voters \ {s})
  /\ Becomes(s, [v EXCEPT !.transferTo = to])
  /\ OnlyMemory

\* A read notes commitIndex. From now on each request says how many reads had begun when
\* it was sent, and so does its answer.
BeginRead(s) ==
  LET v == memory[s] IN
  /\ v.role = "leader" /\ HasCommitted(v)
  /\ Becomes(s, [v EXCEPT !.reads =
       Append(@, [index |-> v.commitIndex, committed |-> Len(committed)])])
  /\ OnlyMemory

\* The read may be answered when the entry at index is applied.
ConfirmRead(s, read, index) ==
  LET v == memory[s] IN
  /\ v.role = "leader" /\ read \in 1..Len(v.reads)
  /\ index = v.reads[read].index
  /\ IsConfirmed(s, v, read)
  /\ UNCHANGED vars

-----------------------------------------------------------------------------
(* Steps: messages. They may be lost, late, repeated and out of order.     *)

Send(m) == /\ messages' = messages \cup {m}
           /\ UNCHANGED <<memory, disk, saving, committed>>

Lose(lost) == /\ messages' = messages \ lost
              /\ UNCHANGED <<memory, disk, saving, committed>>

\* Candidates and pre-candidates. A candidate's own vote is on the disk by then.
RequestVote(s, m) ==
  LET v == memory[s] d == disk[s] IN
  /\ Runs(s) /\ m.type = "RequestVote" /\ m.from = s
  /\ \/ m.preVote
     \/ d.currentTerm > m.term
     \/ d.currentTerm = m.term /\ d.votedFor = s
  /\ (v.role = "candidate" /\ ~m.preVote /\ v.currentTerm = m.term) =>
        m.lastLogIndex = Len(v.log) /\ m.lastLogTerm = LastTerm(v.log)
  /\ Send(m)

\* Leaders, to replicate entries, and as a heartbeat: any part of the log.
AppendEntries(s, m) ==
  LET v == memory[s] IN
  /\ m.type = "AppendEntries" /\ m.from = s
  /\ v.role = "leader" /\ m.term = v.currentTerm
  /\ Matches(v.log, m.prevLogIndex, m.prevLogTerm)
  /\ m.entries = SubSeq(v.log, m.prevLogIndex + 1, m.prevLogIndex + Len(m.entries))
  /\ m.leaderCommit = v.commitIndex /\ m.reads = Len(v.reads)
  /\ Send(m)

\* Leaders, to a follower that needs what is no longer in the log: their own snapshot.
InstallSnapshot(s, m) ==
  LET v == memory[s] IN
  /\ m.type = "InstallSnapshot" /\ m.from = s
  /\ v.role = "leader" /\ m.term = v.currentTerm
  /\ m.snapshot.lastIncludedIndex <= disk[s].snapshot
  /\ Matches(v.log, m.snapshot.lastIncludedIndex, m.snapshot.lastIncludedTerm)
  /\ IsConfiguration(m.snapshot, ConfigurationAt(v.log, m.snapshot.lastIncludedIndex))
  /\ m.reads = Len(v.reads)
  /\ Send(m)

\* Leaders, to the server that is to lead next: it has the whole log, which is committed.
\* A leader that is removed asks any voter, when that is committed.
TimeoutNow(s, m) ==
  LET v == memory[s] c == Configuration(v) IN
  /\ m.type = "TimeoutNow" /\ m.from = s
  /\ v.role = "leader" /\ m.term = v.currentTerm
  /\ IF s \in c.voters
     THEN /\ v.transferTo # None
          /\ v.matchIndex[v.transferTo] = Len(v.log) /\ v.commitIndex = Len(v.log)
     ELSE c.since <= v.commitIndex
  /\ Send(m)

\* Followers, for a read that has begun.
AskReadIndex(s, m) ==
  Runs(s) /\ m = [type |-> "ReadIndex", from |-> s, term |-> memory[s].currentTerm] /\ Send(m)

\* The leader answers without a round. The follower reads when it has applied that index.
AnswerReadIndex(s, m, index) ==
  /\ m \in messages /\ IsConfirmedBy(s, memory[s], m)
  /\ index = memory[s].commitIndex
  /\ UNCHANGED vars

\* What the clock said, for the two requests to which that matters: whether a leader is
\* alive; whether this server was suspended.
Handled(s, m, clock) ==
  LET v == memory[s] IN
  CASE m.type = "RequestVote" -> HandleRequestVote(s, v, m, clock)
    [] m.type = "AppendEntries" -> HandleAppendEntries(v, m)
    [] m.type = "InstallSnapshot" -> HandleInstallSnapshot(v, m)
    [] m.type = "TimeoutNow" -> HandleTimeoutNow(s, v, m, clock)

\* A request is looked at. What it is answered leaves later, or never.
Handle(s, m, clock, success, nextOffset) ==
  LET handled == Handled(s, m, clock) IN
  /\ Runs(s) /\ m \in messages
  /\ success = handled.success /\ nextOffset = handled.nextOffset
  /\ Becomes(s, handled.memory)
  /\ OnlyMemory

\* What an answer promises is on the disk when it leaves: figure 2, "Updated on stable
\* storage before responding to RPCs". Or a later term has overtaken it.
IsDurable(s, a) ==
  LET d == disk[s] m == a.request IN
  /\ a.term <= d.currentTerm
  /\ \/ ~a.success
     \/ d.currentTerm > m.term
     \/ CASE m.type = "RequestVote" -> m.preVote \/ d.votedFor = m.from
          [] m.type = "AppendEntries" ->
               /\ Matches(d.log, m.prevLogIndex, m.prevLogTerm)
               /\ \A i \in 1..Len(m.entries) :
                    Matches(d.log, m.prevLogIndex + i, m.entries[i].term)
          [] m.type = "InstallSnapshot" ->
               Matches(d.log, m.snapshot.lastIncludedIndex, m.snapshot.lastIncludedTerm)
          [] OTHER -> TRUE

Respond(s, a) == Runs(s) /\ a.type = "Response" /\ a.from = s /\ IsDurable(s, a) /\ Send(a)

\* If a response has a term T > currentTerm: set currentTerm = T, convert to follower.
ResponseReceived(s, a) ==
  LET v == memory[s] m == a.request IN
  /\ Runs(s) /\ a \in messages /\ m.from = s
  /\ Becomes(s,
       IF a.term > v.currentTerm THEN BecomeFollower(v, a.term, None)
       ELSE IF m.type = "RequestVote" THEN VoteReceived(s, v, a.from, m, a.success)
       ELSE IF m.type = "TimeoutNow" THEN v
       ELSE AppendAnswered(v, a.from, m, a.success))
  /\ OnlyMemory
=============================================================================
