------------------------------ MODULE MCFloors ------------------------------
(***************************************************************************)
(* Where the models of Floors.tla begin. Replacing a directory takes many  *)
(* steps, so each model begins shortly before the part that it explores.   *)
(***************************************************************************)
EXTENDS Floors, TLC

CONSTANT Start  \* one of the records below

\* The directories c1 and c2 are both named c.
NameOf(d) == IF d \in {"c1", "c2"} THEN "c" ELSE d
Directories == DOMAIN Start.has

\* history: the voters in each entry that a, the leader of term 1, has committed.
\* has: how many of those entries each directory has.
\* floor: the index of the floor that each directory has for c. Other names have entry 1.

\* c1 votes, and c2 is empty.
Founded == [history |-> <<{"a", "b", "c1"}>>,
            has     |-> [a |-> 1, b |-> 1, c1 |-> 1, c2 |-> 0],
            floor   |-> [a |-> 1, b |-> 1, c1 |-> 1, c2 |-> 0]]

\* c1 has lost its vote, and does not know.
Demoted == [history |-> <<{"a", "b", "c1"}, {"a", "b"}>>,
            has     |-> [a |-> 2, b |-> 2, c1 |-> 1, c2 |-> 0],
            floor   |-> [a |-> 1, b |-> 1, c1 |-> 1, c2 |-> 0]]

\* c2 has replaced c1.
Replaced == [history |-> <<{"a", "b", "c1"}, {"a", "b"}, {"a", "b", "c2"}>>,
             has     |-> [a |-> 3, b |-> 3, c1 |-> 1, c2 |-> 3],
             floor   |-> [a |-> 2, b |-> 2, c1 |-> 1, c2 |-> 2]]

\* b has slept through that, and through the promotion of d.
Grown == [history |-> Append(Replaced.history, {"a", "b", "c2", "d"}),
          has     |-> [a |-> 4, b |-> 2, c1 |-> 1, c2 |-> 4, d |-> 4],
          floor   |-> [a |-> 2, b |-> 1, c1 |-> 1, c2 |-> 2, d |-> 2]]

\* c2 is a copy of c1. It ends before a floor that all others know, even b, which lags.
Copied == [history |-> <<{"a", "b", "c1"}, {"a", "b", "c1"}>>,
           has     |-> [a |-> 2, b |-> 1, c1 |-> 2, c2 |-> 1],
           floor   |-> [a |-> 2, b |-> 2, c1 |-> 2, c2 |-> 1]]

History ==
  LET voters == Start.history
      Since(i) == CHOOSE j \in 1..i : /\ \A k \in j..i : voters[k] = voters[i]
                                      /\ j > 1 => voters[j - 1] # voters[i] IN
  [i \in DOMAIN voters |-> Entry(1, Since(i), voters[i], Names(Directory))]

Init ==
  /\ log = [d \in Directory |-> SubSeq(History, 1, Start.has[d])]
  /\ floors = [d \in Directory |-> [name \in Names(Directory) |->
       Position(History, IF name = "c" THEN Start.floor[d]
                         ELSE IF Start.has[d] = 0 THEN 0 ELSE 1)]]
  /\ term = 1 /\ leader = "a" /\ committed = History
  /\ fresh = [d \in Directory |-> Len(History)]

Spec == Init /\ [][Next]_vars

\* fresh no longer matters when the leader's log is full.
View == <<log, floors, term, leader, committed,
          IF Leads /\ Len(log[leader]) < MaxLog THEN fresh ELSE <<>> >>

\* To be violated, which shows that a model gets far enough: c2 has been promoted, the last
\* term has committed an entry, and c2's vote counts in the next election.
NeverReplaced ==
  ~(/\ "c2" \in Last(committed).voters /\ Last(committed).since > Len(History)
    /\ term = MaxTerm /\ HasCommitted
    /\ \E c \in Electable \ {"c2"} : "c2" \in Supporters(c) /\ "c" \in Voters(c))
=============================================================================
