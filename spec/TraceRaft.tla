------------------------------ MODULE TraceRaft ------------------------------
(***************************************************************************)
(* Whether Raft allows what servers have done: step i is event i of a      *)
(* trace. Nothing here is about Raft.                                      *)
(*                                                                         *)
(* Traces.tla is written by hraftd.simulator.specification. It has several *)
(* traces, whose servers never meet. An event is a sequence: the name of   *)
(* the step; how the server was seen to be after it, or None; the server;  *)
(* and the further arguments of the step.                                  *)
(***************************************************************************)
EXTENDS Traces, TLC

CONSTANT Explain  \* the number of the event to tell about; 0 for none
VARIABLES trace, i

Step(e, s) ==
  CASE e[1] = "AppendEntries"       -> AppendEntries(s, e[4])
    [] e[1] = "Handle"              -> Handle(s, e[4], e[5], e[6], e[7])
    [] e[1] = "Respond"             -> Respond(s, e[4])
    [] e[1] = "ResponseReceived"    -> ResponseReceived(s, e[4])
    [] e[1] = "BeginSave"           -> BeginSave(s, e[4], e[5])
    [] e[1] = "Save"                -> Save(s)
    [] e[1] = "Advance"             -> Advance(s, e[4])
    [] e[1] = "Apply"               -> Apply(s, e[4], e[5])
    [] e[1] = "AdvanceCommitIndex"  -> AdvanceCommitIndex(s, e[4])
    [] e[1] = "Propose"             -> Propose(s)
    [] e[1] = "Lose"                -> Lose({e[4][k] : k \in DOMAIN e[4]})
    [] e[1] = "BeginRead"           -> BeginRead(s)
    [] e[1] = "ConfirmRead"         -> ConfirmRead(s, e[4], e[5])
    [] e[1] = "AskReadIndex"        -> AskReadIndex(s, e[4])
    [] e[1] = "AnswerReadIndex"     -> AnswerReadIndex(s, e[4], e[5])
    [] e[1] = "Start"               -> Start(s)
    [] e[1] = "Stop"                -> Stop(s)
    [] e[1] = "LoseDisk"            -> LoseDisk(s)
    [] e[1] = "Bootstrap"           -> Bootstrap(s)
    [] e[1] = "ElectionTimeout"     -> ElectionTimeout(s)
    [] e[1] = "StepDown"            -> StepDown(s)
    [] e[1] = "RequestVote"         -> RequestVote(s, e[4])
    [] e[1] = "TimeoutNow"          -> TimeoutNow(s, e[4])
    [] e[1] = "TransferLeadership"  -> TransferLeadership(s, e[4])
    [] e[1] = "ChangeConfiguration" -> ChangeConfiguration(s, e[4], e[5])
    [] e[1] = "Forget"              -> Forget(s, e[4])
    [] e[1] = "InstallSnapshot"     -> InstallSnapshot(s, e[4])
    [] e[1] = "TakeSnapshot"        -> TakeSnapshot(s, e[4])
    [] e[1] = "Restore"             -> Restore(s, e[4])
    [] OTHER -> FALSE  \* the server has raised an exception

\* What can be seen of a server; of a leader also what it knows of the other members.
Seen(s, v) ==
  LET c == Configuration(v) others == Members(c) \ {s} IN
  <<v.role, v.currentTerm, v.votedFor, v.leaderId, Len(v.log), LastTerm(v.log),
    v.commitIndex, v.stableIndex, [voters |-> c.voters, learners |-> c.learners],
    IF v.role = "leader" /\ others # {} THEN [x \in others |-> v.matchIndex[x]] ELSE None>>

Tell(what, value) == i = Explain => PrintT(<<what, value>>)

TraceInit ==
  /\ trace \in 0..Len(Traces)
  /\ i = 1
  /\ Init(IF trace = 0 THEN {} ELSE Traces[trace].founders)
  /\ TLCSet(trace, 1)

TraceNext ==
  LET events == Traces[trace].events e == events[i] s == e[3] IN
  /\ trace > 0 /\ i <= Len(events)
  /\ Tell("memory before", [memory[s] EXCEPT !.log = Len(@)])
  /\ Tell("disk before", [disk[s] EXCEPT !.log = Len(@)])
  /\ Step(e, s)
  /\ Tell("may become", Seen(s, memory'[s]))
  /\ e[2] # None => Seen(s, memory'[s]) = e[2]
  /\ i' = i + 1 /\ trace' = trace
  /\ TLCSet(trace, i + 1)

\* TLC takes one step of each trace after the other. Trace 0 does nothing until all others
\* have ended, and then says at which event each has done so.
Longest == CHOOSE n \in {Len(Traces[t].events) : t \in DOMAIN Traces} :
             \A t \in DOMAIN Traces : Len(Traces[t].events) <= n
Wait == /\ trace = 0 /\ i <= Longest + 1
        /\ i' = i + 1 /\ UNCHANGED <<vars, trace>>
        /\ i > Longest => PrintT(<<"ended", [t \in DOMAIN Traces |-> TLCGet(t)]>>)

TraceSpec == TraceInit /\ [][TraceNext \/ Wait]_<<vars, trace, i>>

\* An event leaves no choice, so this is enough to tell two states apart.
View == <<trace, i>>
=============================================================================
