------------------------------- MODULE Floors -------------------------------
(***************************************************************************)
(* The rule that keeps an old data directory from voting in a member's     *)
(* place (hraftd/server/identity/floors.py). It is not in the paper.                *)
(*                                                                         *)
(* A server is a directory, and several directories share a name. Any of   *)
(* them may run at any time, and a request to a name may reach any of      *)
(* them. A name's floor is a committed entry that its voter has on disk.   *)
(* A directory whose log ends before the floor is not that voter.          *)
(*                                                                         *)
(* The steps are large, so that there are few states:                      *)
(* - A request, its save and its response are one step, and so is a whole  *)
(*   election.                                                             *)
(* - The terms follow each other. A deposed leader, or a late request, can *)
(*   only affect servers that have seen no later term, so it may as well   *)
(*   have done so before the later term began.                             *)
(* There are no snapshots: one would act like a request with many entries. *)
(***************************************************************************)
EXTENDS Integers, Sequences, FiniteSets

CONSTANTS
  Directory, Name(_), None,
  Rule,      \* the parts of the rule that are in force; README.rst lists them
  MaxTerm,
  MaxLog,    \* a leader appends only its no-op beyond this index
  Changing,  \* the names that leaders may promote and demote
  Removing,  \* the names that leaders may remove and add
  Raising,   \* the names whose floors leaders may raise
  MayCrash   \* whether a leader may lose an entry that it has sent but not saved

VARIABLES
  log,       \* of each directory
  floors,    \* of each directory: a position for each name, including its own
  term,      \* the latest term
  leader,    \* its leader; None after a crash
  fresh,     \* of each directory: the first index that this leader may make its floor
  committed  \* all committed entries

vars == <<log, floors, term, leader, fresh, committed>>

Max(a, b) == IF a > b THEN a ELSE b
Last(entries) == entries[Len(entries)]
IsPrefix(a, b) == Len(a) <= Len(b) /\ a = SubSeq(b, 1, Len(a))
Names(directories) == {Name(d) : d \in directories}

-----------------------------------------------------------------------------
(* Logs and floors.                                                        *)

\* An entry has the configuration that is in force, and the index where that began. Its
\* voters are the directories that were promoted, but only the invariants see more than
\* their names.
Entry(t, since, voters, members) ==
  [term |-> t, since |-> since, voters |-> voters, members |-> members]

\* A server may not know that its latest configuration is committed.
InForce(d) == {Last(log[d]), log[d][Max(Last(log[d]).since - 1, 1)]}

Voters(d) == Names(Last(log[d]).voters)
IsMajority(directories, d) ==
  2 * Cardinality(Names(directories) \cap Voters(d)) > Cardinality(Voters(d))

\* A position is a term and an index in one number, so that >= compares the terms first.
Position(entries, index) == IF index = 0 THEN 0 ELSE 100 * entries[index].term + index
IndexOf(position) == position % 100
End(d) == Position(log[d], Len(log[d]))

\* Whether a directory's log reaches the floor that a server has for its name. Given
\* LeaderCompleteness, that is the same as containing the entry, which the code checks.
Reaches(d, server) == End(d) >= floors[server][Name(d)]
Passes(d, sender) == "check" \in Rule => Reaches(d, sender)

-----------------------------------------------------------------------------
(* Elections.                                                              *)

\* A directory whose log ends before its own floor neither votes nor campaigns.
MayVote(d) == log[d] # <<>> /\ Reaches(d, d) /\ \E e \in InForce(d) : Name(d) \in e.members
MayCampaign(d) == MayVote(d) /\ \E e \in InForce(d) : Name(d) \in Names(e.voters)

Grants(d, candidate) ==
  /\ End(candidate) >= End(d) /\ MayVote(d)
  /\ "refuse" \in Rule => Reaches(candidate, d)

\* The directories whose votes a candidate would get, and count.
Supporters(c) ==
  {c} \cup {d \in Directory : Name(d) # Name(c) /\ Passes(d, c) /\ Grants(d, c)}

Electable == {c \in Directory : MayCampaign(c) /\ IsMajority(Supporters(c), c)}

Elect(c) ==
  /\ term' = term + 1 /\ leader' = c /\ fresh' = [d \in Directory |-> 0]
  /\ log' = [log EXCEPT ![c] = Append(@, [Last(@) EXCEPT !.term = term + 1])]
  /\ UNCHANGED <<floors, committed>>

-----------------------------------------------------------------------------
(* The leader.                                                             *)

HasCommitted == Last(committed).term = term
CommitIndex == IF HasCommitted THEN Len(committed) ELSE 0

\* The voters of a log's configurations from an index on.
VotersFrom(d, index) == UNION {log[d][i].voters : i \in index..Len(log[d])}

\* The exception to the check: the leader may send entries to any directory of this name.
IsOpen(name) == HasCommitted /\ name \notin Names(VotersFrom(leader, CommitIndex))

\* The leader counts responses only for entries of its own term.
HasAcknowledged(d, index) ==
  /\ Len(log[d]) >= index /\ log[d][index].term = term
  /\ d = leader \/ Passes(d, leader) \/ IsOpen(Name(d))

\* The indexes that a directory may be given as its own floor: the commit index, now or at
\* any time in this term since the exception began to apply. An empty directory has
\* votesFrom (Raft.tla) even without the rule, which acts alike.
OwnFloors(d) ==
  IF "own" \in Rule /\ IsOpen(Name(d))
  THEN {i \in 1..CommitIndex :
          committed[i].term = term /\ Name(d) \notin Names(VotersFrom(leader, i))}
  ELSE IF log[d] = <<>> /\ floors[d][Name(d)] = 0 THEN {CommitIndex} ELSE {0}

\* The leader sends its floors, and then any part of its log.
Replicate(d) ==
  LET name == Name(d)
      entries == log[leader]
      missing == {i \in DOMAIN entries : i > Len(log[d]) \/ log[d][i] # entries[i]}
      table == [n \in DOMAIN floors[d] |->
                  Max(floors[d][n], IF "table" \in Rule THEN floors[leader][n] ELSE 0)] IN
  /\ name \in Last(entries).members \ {Name(leader)}
  /\ IF IsOpen(name) THEN TRUE ELSE Passes(d, leader)
  /\ "wait" \in Rule => HasCommitted \/ name \in Voters(leader)
  /\ \E own \in OwnFloors(d) :
       /\ floors' = [floors EXCEPT ![d] =
                       [table EXCEPT ![name] = Max(@, Position(entries, own))]]
       \* The leader's next connection to a namesake of d opens now at the earliest.
       /\ fresh' = [x \in Directory |->
            IF x = d /\ "above" \in Rule THEN Max(fresh[x], own)
            ELSE IF x # d /\ Name(x) = name /\ "fresh" \in Rule THEN Len(entries) + 1
            ELSE fresh[x]]
  /\ \E new \in {log[d]} \cup {SubSeq(entries, 1, i) : i \in missing} :
       log' = [log EXCEPT ![d] = new]
  /\ UNCHANGED <<term, leader, committed>>

Commit ==
  \E index \in CommitIndex + 1..Len(log[leader]) :
    /\ IsMajority({d \in Directory : HasAcknowledged(d, index)}, leader)
    /\ committed' = SubSeq(log[leader], 1, index)
    /\ UNCHANGED <<log, floors, term, leader, fresh>>

Appends(entry) ==
  /\ Len(log[leader]) < MaxLog /\ entry.voters # {}
  /\ log' = [log EXCEPT ![leader] = Append(@, entry)]
  /\ UNCHANGED <<term, leader, fresh, committed>>

Propose == Appends(Last(log[leader])) /\ UNCHANGED floors

\* A committed entry that the directory has acknowledged becomes the floor of its name.
SetFloor(d, first) ==
  \E index \in Max(first, 1)..CommitIndex :
    /\ HasAcknowledged(d, index)
    /\ floors' = [floors EXCEPT ![leader][Name(d)] = Max(@, Position(committed, index))]

\* One server at a time, as in MayChange of Raft.tla.
Change(d) ==
  LET name == Name(d)
      old == Last(log[leader])
      others == {x \in old.voters : Name(x) # name}
      To(voters, members) == Appends(Entry(term, Len(log[leader]) + 1, voters, members)) IN
  /\ old.since <= CommitIndex
  /\ \/ /\ name \in (Changing \cap old.members) \ Voters(leader)
        /\ To(others \cup {d}, old.members) /\ SetFloor(d, fresh[d])
     \/ name \in Changing /\ d \in old.voters /\ To(others, old.members) /\ UNCHANGED floors
     \/ name \in Removing \cap old.members /\ To(others, old.members \ {name}) /\ UNCHANGED floors
     \/ name \in Removing \ old.members /\ To(others, old.members \cup {name}) /\ UNCHANGED floors

Raise(d) == /\ Name(d) \in Raising \cap Voters(leader) /\ Passes(d, leader) /\ SetFloor(d, 1)
            /\ UNCHANGED <<log, term, leader, fresh, committed>>

Crash ==
  /\ MayCrash /\ Len(log[leader]) > Len(committed)
  /\ log' = [log EXCEPT ![leader] = SubSeq(@, 1, Len(@) - 1)]
  /\ leader' = None /\ fresh' = [d \in Directory |-> 0]
  /\ UNCHANGED <<floors, term, committed>>

\* It is tempting to forget the floor of a name whose removal is committed, but not safe.
Drop(d, name) ==
  /\ "keep" \notin Rule /\ name # Name(d) /\ floors[d][name] > 0
  /\ \E index \in IndexOf(floors[d][name])..Len(log[d]) :
       /\ IsPrefix(SubSeq(log[d], 1, index), committed)
       /\ \A i \in index..Len(log[d]) : name \notin log[d][i].members
  /\ floors' = [floors EXCEPT ![d][name] = 0]
  /\ UNCHANGED <<log, term, leader, fresh, committed>>

\* A leader steps down when the loss of its vote is committed.
Leads == leader # None /\ ~IsOpen(Name(leader))

Next ==
  \/ term < MaxTerm /\ \E c \in Electable : Elect(c)
  \/ Leads /\ (Propose \/ Commit \/ Crash)
  \/ Leads /\ \E d \in Directory : Replicate(d) \/ Change(d) \/ Raise(d)
  \/ \E d \in Directory, name \in Removing : Drop(d, name)

-----------------------------------------------------------------------------
(* Figure 3 of the paper. The first two look at every possible outcome of  *)
(* the next election, even after MaxTerm.                                  *)

\* Two candidates cannot share out the votes so that both win.
ElectionSafety ==
  LET electable == Electable IN
  \A c \in electable : \A rival \in electable \ {c} :
    LET theirs == Supporters(rival) IN
    \A votes \in SUBSET (Supporters(c) \ {c, rival}) :
      ~(IsMajority(votes \cup {c}, c) /\ IsMajority(theirs \ (votes \cup {c}), rival))

LeaderCompleteness == \A c \in Electable : IsPrefix(committed, log[c])

StateMachineSafety == [][IsPrefix(committed, committed')]_committed

-----------------------------------------------------------------------------
(* What the floors promise.                                                *)

\* The voters of a log's configurations that are committed last, or may still be committed.
LiveVoters(d) == IF IsPrefix(committed, log[d]) THEN VotersFrom(d, Len(committed)) ELSE {}

\* A server that has such a voter in its log takes no namesake for it.
NoImpostor ==
  \A server \in Directory : \A voter \in LiveVoters(server) : \A d \in Directory \ {voter} :
    Name(d) = Name(voter) => ~Reaches(d, server)

\* Such a voter reaches every floor that any server has for its name, including its own.
NoLockout ==
  \A voter \in UNION {LiveVoters(d) : d \in Directory} :
    \A server \in Directory : Reaches(voter, server)
=============================================================================
