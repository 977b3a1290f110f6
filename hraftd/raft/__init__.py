"""
The Raft algorithm alone: no network, no disk, no clock.

This page explains Raft to programmers who are new to it, lists the modules of this
package in reading order, and ends with a program that runs three servers. "Raft 5.2" is
a section of the paper (Ongaro and Ousterhout, *In Search of an Understandable Consensus
Algorithm*); "dissertation" refers to Diego Ongaro's dissertation, which goes into more
detail.


What Raft is for
----------------

A service that has to survive the loss of a machine runs on several machines, and all of
them need the same data. That is hard, since messages are delayed or lost, and machines
stop and restart at any moment.

Raft keeps a *replicated log*. Each server has a *state machine*, for example a
dictionary, and a *log*: a list of numbered entries, each with a command for the state
machine. State machines that begin equal and apply the same commands in the same order
stay equal. So the servers have to agree on one thing only: which entry has which index.

An entry on which they have agreed permanently is *committed*. That takes a majority of
the servers: two of three, three of five. The others may be down or out of reach. Any
two majorities have a server in common, and almost every rule of Raft rests on that.


Terms and elections
-------------------

One server is the *leader*. It alone accepts commands, and so decides their order; the
others are *followers*. Time is divided into *terms*, numbered from 1, each with at most
one leader. All messages carry the sender's term. A server that learns of a higher term
adopts it and becomes a follower; a request of a lower term is rejected. So a leader
that was cut off steps down as soon as it hears from the others (Raft 5.1).

The leader sends a *heartbeat* to each follower every few ticks. A follower that hears
none for an *election timeout*, which is random so that they do not all run out at once,
becomes a *candidate*: it begins the next term, votes for itself, and asks the others
for their votes. A majority of votes makes it the leader. If nobody gets a majority, the
next timeout begins another term (Raft 5.2). Before all that, the servers of this
package ask whether they would get the votes, so that a server that was cut off does not
interrupt a working leader when it returns (dissertation 9.6). Two rules make elections
safe:

- A server casts one vote in each term, and writes it to disk before it answers.
  Otherwise it could vote a second time after a restart, and a term could have two
  leaders.
- A server does not vote for a candidate whose log is behind its own. A committed entry
  is in the logs of a majority, and a candidate needs a vote from at least one server in
  that majority, so every new leader has all committed entries (Raft 5.4.1).


Replication
-----------

The leader appends each command to its own log and sends the new entries to its
followers. With them it sends the index and the term of the entry right before them. A
follower that does not have that entry rejects the request, and the leader tries again
from further back. Where a follower's entries contradict the leader's, the follower
deletes its own. So two logs that have the same term at one index are equal up to there.
A follower accepts entries only after it has written them to disk (Raft 5.3).


Commitment, and its trap
------------------------

When a majority has an entry on disk, the leader commits it, applies it, and answers the
client. Followers learn with the next request how far they may apply.

The trap: this is true only of entries of the leader's *own* term. An entry of an
earlier term can be on a majority of disks and still be lost, because a server whose
last entry has a higher term may win the next election and replace it. Figure 8 of the
paper shows how. So a leader never counts the copies of an older entry. It commits an
entry of its own term, and with it all earlier entries. So that it has such an entry at
once, each leader begins its term with an empty entry, a *no-op* (Raft 5.4.2, 8).


Members, reads, snapshots
-------------------------

*Members.* The list of servers is also a log entry, called a *configuration*, and each
server uses the latest one in its log, committed or not. One server is added or removed
at a time, and only when the previous change is committed. That way, every majority of
the old members has a server in common with every majority of the new members. A new
server receives the log as a *learner*, without a vote, until it has caught up
(dissertation 4).

*Reads.* A leader that was cut off may not know that it has been replaced and that its
own data is out of date. So before it answers a read, it records its commit index, which
has to include the no-op of its term. Then it asks a majority to confirm that it still
leads, and waits until it has applied that index. A read adds nothing to the log
(dissertation 6.4).

*Snapshots.* A log must not grow forever. From time to time each server writes its state
machine to disk, and deletes the entries that led to that state. A follower that still
needs them receives the leader's snapshot instead (Raft 7).


Which module to read first
--------------------------

Each builds on those before it:

1. :mod:`~hraftd.raft.messages`: entries, snapshots and the requests between servers.
   Figure 2 of the paper, right half.
2. :mod:`~hraftd.raft.state` and :mod:`~hraftd.raft.roles`: what each server remembers,
   and what it remembers only as a follower or candidate. Figure 2, left half, and
   figure 4.
3. :mod:`~hraftd.raft.log`: which entry has which term.
4. :mod:`~hraftd.raft.consensus`: the rules for all servers. Votes, receiving entries,
   the passing of time.
5. :mod:`~hraftd.raft.leader`: the rules for leaders. Replication and commitment.
6. :mod:`~hraftd.raft.ready` and :mod:`~hraftd.raft.outbox`: what has to be on disk
   before each message is sent.
7. When you need them: :mod:`~hraftd.raft.configuration` (members),
   :mod:`~hraftd.raft.read_index` (reads), :mod:`~hraftd.raft.progress` (what a leader
   knows of one follower), :mod:`~hraftd.raft.lag` (how far behind it is),
   :mod:`~hraftd.raft.weights` (how much work its entries are),
   :mod:`~hraftd.raft.catch_up` (when a new member may vote),
   :mod:`~hraftd.raft.incoming_snapshot` and
   :mod:`~hraftd.raft.snapshot_digest` (receiving a snapshot),
   :mod:`~hraftd.raft.errors`.
8. :mod:`~hraftd.raft.invariants`: figure 3, what must be true at every moment, as code
   that tests run after each step.


Three servers in one program
----------------------------

:class:`~hraftd.raft.consensus.ConsensusModule` is one server's part in the algorithm.
It does nothing by itself. A *driver* tells it what happens: time passes, a request or a
response arrives, a client has a command. It returns a
:class:`~hraftd.raft.ready.Ready`, which says what to write, send and apply. In hraftd
the driver is the package :mod:`hraftd.server`; here it is one function, ``turn``:

.. code-block:: python

    from collections import deque
    from random import Random

    from hraftd.raft.configuration import Configuration, Server
    from hraftd.raft.consensus import ConsensusModule
    from hraftd.raft.log import Log
    from hraftd.raft.messages import Entry, HardState

    # Each log begins with the members. A server has an address, not used here.
    members = Configuration(tuple(Server(name, f"{name}:12000") for name in "abc"))
    servers = {
        name: ConsensusModule(
            name, HardState(current_term=1), Log([Entry(1, 1, members)]), Random(name)
        )
        for name in "abc"
    }
    data = {name: {} for name in servers}  # the state machines
    network = deque()  # requests that have not arrived yet, each with its sender


    def turn(server):
        ready = server.ready()
        # 1. Send what promises nothing about this server's disk. A leader's entries
        #    are among it, so all servers write them to their disks at the same time.
        network.extend((server, call) for call in ready.early_calls)
        # 2. Write ready.hard_state (term and vote) and ready.entries to disk, and sync.
        #    This program has no disk, so it only says that this is done.
        if ready.must_save:
            server.advance(ready)
        # 3. Send what has to wait for the disk. A candidate whose own vote is not on
        #    disk could restart and vote again, for another candidate of the same term.
        network.extend((server, call) for call in ready.calls)
        # 4. Apply what is committed, in the order of the log. Members and no-ops are
        #    not commands, and mean nothing to the state machine.
        for entry in ready.committed:
            if isinstance(entry.payload, bytes):
                key, value = entry.payload.decode().split("=")
                data[server.server_id][key] = value


    def run(ticks):
        for _ in range(ticks):
            for server in servers.values():
                server.tick()
                turn(server)
            while network:
                sender, call = network.popleft()
                receiver = servers[call.to]
                response = receiver.handle(call.request)
                # The response may promise a vote, or that entries are on disk. So the
                # receiver's turn, which saves them, comes before the response.
                turn(receiver)
                sender.response_received(call, response)
                turn(sender)


    run(ticks=100)  # Nobody leads, until the first election timeout runs out.
    [leader] = [server for server in servers.values() if server.led_term]
    print(f"{leader.server_id} leads term {leader.led_term}")

    leader.propose(b"x=1")
    run(ticks=1)
    print(data)

It prints:

.. code-block:: text

    b leads term 2
    {'a': {'x': '1'}, 'b': {'x': '1'}, 'c': {'x': '1'}}

A production driver has to do more: answer clients, take and send snapshots, and report
failed requests. :class:`~hraftd.raft.ready.Ready` describes its duties, field by field.
"""
