------------------------------- MODULE MCRaft -------------------------------
(***************************************************************************)
(* Raft in a world small enough for TLC to see all of it: whether what the *)
(* specification allows is safe.                                           *)
(*                                                                         *)
(* The rules are the functions of Raft.tla. The steps are larger, so that  *)
(* there are fewer states, but nothing that matters is lost:               *)
(* - A server handles a request, saves and answers in one step. If it      *)
(*   stopped in between, that would be as if the request or the answer     *)
(*   were lost. Only a leader's own disk may be behind.                    *)
(* - Answers arrive at once; but when a candidate counts its votes, and    *)
(*   when a leader commits, is another step, which may come much later.    *)
(* - A leader has always sent whatever it could have sent until now; any   *)
(*   of that can arrive at any time, or never. So it is enough to know the *)
(*   latest log of each term's leader.                                     *)
(* - Any server may campaign at any time, without a pre-vote.              *)
(* - Only where there are leases does anybody refuse a vote since a leader *)
(*   is alive. Otherwise that rule only hinders. What depends on clocks is *)
(*   this: a leader's lease ends before the first of those that it counts  *)
(*   on may vote. So time is one step, Lapse.                              *)
(* There are no snapshots.                                                 *)
(***************************************************************************)
EXTENDS Raft, TLC

CONSTANTS Founders,  \* the voters at the beginning, in term 1
          MaxTerm, MaxLog, MaxReads,
          MayChangeMembers,  \* whether leaders change who votes
          Leases,            \* whether leaders read by lease
          FollowerReads      \* whether a follower asks for a read index

VARIABLES
  led,   \* of each term: its leader, with its log, commitIndex and number of reads
  asked, \* a follower's question for a read index, and how much was committed then
  loyal  \* of each server: the terms whose leaders it has heard from within an election
         \* timeout, and which count on its vote; {} if there are no leases

Terms == 2..MaxTerm

MCInit ==
  /\ disk = [s \in Server |-> FirstDisk(s, Founders)]
  /\ memory = [s \in Server |-> Loaded(disk[s])]
  /\ saving = [s \in Server |-> None]
  /\ messages = {}
  /\ committed = <<>>
  /\ led = [t \in Terms |-> None]
  /\ loyal = [s \in Server |-> {}]
  /\ asked = None

\* The memory when all is saved, and what the disk has then. Only leaderIsAlive depends on
\* whom a server follows, and only changes of members on how much a follower knows to be
\* committed. What does not matter is forgotten, so that there are fewer states.
InMemory(v) ==
  [v EXCEPT !.stableIndex = Len(v.log), !.leaderId = None,
            !.commitIndex = IF v.role = "leader" \/ MayChangeMembers THEN @ ELSE 0]
OnDisk(v) == [currentTerm |-> v.currentTerm, votedFor |-> v.votedFor,
              votesFrom |-> v.votesFrom, log |-> v.log, snapshot |-> 0]

SaveAll(s, v) == Becomes(s, InMemory(v)) /\ disk' = [disk EXCEPT ![s] = OnDisk(v)]

\* A leader stops and starts again. Others would lose nothing that matters.
Restart(s) == /\ memory[s].role = "leader"
              /\ Becomes(s, Loaded(disk[s]))
              /\ UNCHANGED <<disk, saving, messages, committed, led, loyal>>

-----------------------------------------------------------------------------
(* Elections.                                                              *)

Campaign(s) ==
  /\ memory[s].role \in {"follower", "candidate"} /\ memory[s].currentTerm < MaxTerm
  /\ loyal[s] = {}
  /\ MayCampaign(s, memory[s])
  /\ SaveAll(s, [StartElection(s, memory[s]) EXCEPT !.votes = {s}])
  /\ UNCHANGED <<saving, messages, committed, led, loyal>>

Vote(s, candidate) ==
  LET c == memory[candidate]
      m == [type |-> "RequestVote", from |-> candidate, term |-> c.currentTerm,
            lastLogIndex |-> Len(c.log), lastLogTerm |-> LastTerm(c.log),
            preVote |-> FALSE, leadershipTransfer |-> FALSE]
      follows == IF loyal[s] = {} THEN None
                 ELSE led[CHOOSE t \in loyal[s] : \A u \in loyal[s] : u <= t].from
      handled == HandleRequestVote(s, [memory[s] EXCEPT !.leaderId = follows], m,
                                   follows # None) IN
  /\ c.role = "candidate" /\ s # candidate /\ handled.success
  /\ memory' = [memory EXCEPT ![s] = InMemory(handled.memory),
                              ![candidate].votes = @ \cup {s}]
  /\ disk' = [disk EXCEPT ![s] = OnDisk(handled.memory)]
  /\ UNCHANGED <<saving, messages, committed, led, loyal>>

\* What everybody can know of a leader.
Shown(s, v) == [from |-> s, log |-> v.log, commitIndex |-> v.commitIndex,
                reads |-> Len(v.reads)]

\* The first leader of a term is noted, so that a second is seen.
Win(s) ==
  LET v == CountVotes(s, memory[s]) IN
  /\ memory[s].role = "candidate" /\ v.role = "leader" /\ Len(v.log) <= MaxLog
  /\ Becomes(s, [v EXCEPT !.leaderId = None])
  /\ led' = [led EXCEPT ![v.currentTerm] = IF @ = None THEN Shown(s, v) ELSE @]
  /\ UNCHANGED <<disk, saving, messages, committed, loyal>>

-----------------------------------------------------------------------------
(* Leaders.                                                                *)

\* The leader sends whatever it can now.
Shows(s) == /\ led' = [led EXCEPT ![memory[s].currentTerm] = Shown(s, memory'[s])]
            /\ UNCHANGED loyal

MCPropose(s) == Len(memory[s].log) < MaxLog /\ Propose(s) /\ Shows(s)

\* Any change of who votes that is allowed.
MCChange(s) ==
  LET old == Configuration(memory[s]).voters IN
  /\ MayChangeMembers /\ Len(memory[s].log) < MaxLog
  /\ \E x \in Server : \E new \in {old \cup {x}, old \ {x}} \ {{}, old} :
       ChangeConfiguration(s, new, Server \ new)
  /\ Shows(s)

SaveLog(s) ==
  /\ memory[s].role = "leader" /\ memory[s].stableIndex < Len(memory[s].log)
  /\ SaveAll(s, memory[s])
  /\ UNCHANGED <<saving, messages, committed, led, loyal>>

Commit(s) ==
  /\ memory[s].role = "leader"
  /\ \E n \in 1..Len(memory[s].log) : AdvanceCommitIndex(s, n)
  /\ Shows(s)

MCBeginRead(s) == Len(memory[s].reads) < MaxReads /\ BeginRead(s) /\ Shows(s)

-----------------------------------------------------------------------------
(* Followers.                                                              *)

\* What the leader of a term could have sent until now: a heartbeat, or an entry. A request
\* with several entries is as if they came one by one.
Sent(t, prev, last) ==
  [type |-> "AppendEntries", from |-> led[t].from, term |-> t,
   prevLogIndex |-> prev, prevLogTerm |-> IF prev = 0 THEN 0 ELSE led[t].log[prev].term,
   entries |-> SubSeq(led[t].log, prev + 1, last),
   leaderCommit |-> IF last > prev THEN 0 ELSE led[t].commitIndex,
   reads |-> led[t].reads]

Follow(s, t) ==
  /\ led[t] # None
  /\ led[t].from # s
  /\ \E prev \in 0..Len(led[t].log) :
     \E last \in {prev, prev + 1} \cap 0..Len(led[t].log) :
       LET m == Sent(t, prev, last)
           handled == HandleAppendEntries(memory[s], m) IN
       /\ handled.success
       /\ memory' = [memory EXCEPT ![s] = InMemory(handled.memory),
                                   ![m.from] = AppendAnswered(@, s, m, TRUE)]
       /\ disk' = [disk EXCEPT ![s] = OnDisk(handled.memory)]
  /\ loyal' = IF Leases THEN [loyal EXCEPT ![s] = @ \cup {t}] ELSE loyal
  /\ UNCHANGED <<saving, messages, committed, led>>

\* An election timeout has passed since the server heard from its leader. It does not matter
\* whether the server was restarted in the meantime.
Lapse(s) ==
  /\ loyal[s] # {}
  /\ loyal' = [loyal EXCEPT ![s] = {}]
  /\ UNCHANGED <<vars, led>>

-----------------------------------------------------------------------------
\* The question may reach any leader at any later time.
Ask(s) ==
  /\ FollowerReads /\ asked = None
  /\ memory[s].role = "follower" /\ memory[s].currentTerm \in Terms
  /\ asked' = [from |-> s, term |-> memory[s].currentTerm, committed |-> Len(committed)]
  /\ UNCHANGED <<vars, led, loyal>>

Replicate ==
  \E s \in Server :
    \/ Restart(s)
    \/ Campaign(s)
    \/ \E candidate \in Server : Vote(s, candidate)
    \/ Win(s)
    \/ MCPropose(s)
    \/ MCChange(s)
    \/ SaveLog(s)
    \/ Commit(s)
    \/ MCBeginRead(s)
    \/ \E t \in Terms : Follow(s, t)
    \/ Lapse(s)

MCNext == (Replicate /\ UNCHANGED asked) \/ \E s \in Server : Ask(s)

MCSpec == MCInit /\ [][MCNext]_<<vars, led, loyal, asked>>

Symmetry == Permutations(Founders)

-----------------------------------------------------------------------------
(* Figure 3, and what is promised about reads.                             *)

IsPrefix(a, b) == Len(a) <= Len(b) /\ a = SubSeq(b, 1, Len(a))

\* At most one leader can be elected in a given term.
ElectionSafety ==
  \A s \in Server : memory[s].role = "leader" => led[memory[s].currentTerm].from = s

\* A leader never overwrites or deletes entries in its log; it only appends new entries.
LeaderAppendOnly ==
  [][\A t \in Terms : led[t] # None => IsPrefix(led[t].log, led'[t].log)]_led

\* If two logs contain an entry with the same index and term, then the logs are identical
\* in all entries up through the given index.
LogMatching ==
  \A a, b \in Server :
    \A n \in 1..Min(Len(memory[a].log), Len(memory[b].log)) :
      memory[a].log[n].term = memory[b].log[n].term
        => SubSeq(memory[a].log, 1, n) = SubSeq(memory[b].log, 1, n)

\* If a log entry is committed in a given term, then that entry will be present in the logs
\* of the leaders for all higher-numbered terms.
LeaderCompleteness ==
  \A t, u \in Terms :
    (t < u /\ led[t] # None /\ led[u] # None) =>
      IsPrefix(SubSeq(led[t].log, 1, led[t].commitIndex), led[u].log)

\* If a server has applied a log entry at a given index to its state machine, no other
\* server will ever apply a different log entry for the same index: what a server knows to
\* be committed, or may learn next, is what the leader has committed.
StateMachineSafety ==
  \A s \in Server :
    LET IsSafe(v) == IsPrefix(SubSeq(v.log, 1, v.commitIndex), committed) IN
    /\ IsSafe(memory[s])
    /\ \A t \in Terms :
         (led[t] # None /\ led[t].from # s) =>
           \A prev \in 0..Len(led[t].log) :
             IsSafe(HandleAppendEntries(memory[s], Sent(t, prev, prev)).memory)

\* A read sees all that was committed when it began.
LinearizableReads ==
  \A s \in Server :
    LET v == memory[s] IN
    \A read \in DOMAIN v.reads :
      (v.role = "leader" /\ IsConfirmed(s, v, read))
        => v.reads[read].index >= v.reads[read].committed

\* So does a follower's read that the leader answers without a round.
LinearizableFollowerReads ==
  \A s \in Server :
    (asked # None /\ IsConfirmedBy(s, memory[s], asked))
      => memory[s].commitIndex >= asked.committed

\* And so does a read by lease, which begins and ends in one moment.
LinearizableLeaseReads ==
  \A s \in Server :
    HasLease(s, memory[s], {x \in Server : memory[s].currentTerm \in loyal[x]})
      => memory[s].commitIndex = Len(committed)
=============================================================================
