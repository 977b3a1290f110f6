"""
The simulator's second level: real nodes and real clients on a simulated system.

``python -m hraftd.simulator --whole`` replaces only the operating system
(:mod:`.system`). Twisted's transports, AMP, both HTTP paths, joining, SQLite, recovery,
replicated classes and the Twisted client all run unchanged, in one thread.

Suggested reading order:

1. :mod:`.plan`, :mod:`.small_limits` and :mod:`.schedule`: how one schedule is built
   from a seed and run.
2. :mod:`.machines` and :mod:`.cluster`: the nodes, and what is known about them.
3. :mod:`.faults` and :mod:`.operations`: what happens to the nodes.
4. :mod:`.users`: the programs that use the cluster.
5. :mod:`.checks`: the manual's promises, and how each is checked.
6. :mod:`.situations` and :mod:`.probes`: the rare cases that schedules must reach.

What is not simulated: TLS, the blocking and asyncio clients, the command line, signals,
forks, and races between threads.

A schedule contains the following:

- **Users** make every kind of read and write through the client, alone and in crowds,
  and sometimes cancel a call. They hold locks, keep watches and mirrors, pipeline raw
  HTTP requests, use the etcd API with leases and watches, and call a replicated class,
  both on members and remotely. Some know the cluster only by one name with several
  addresses. Some schedules also go through a whole API at random: hraftd's, etcd's in
  JSON and gRPC, the client's (also behind a proxy), or monitoring.
- **The operator** creates the cluster, with or without ``--expect``, and then follows
  the procedures in Operations: transferring leadership; adding, removing, replacing,
  moving, demoting and promoting nodes; backing up and restoring; replacing the whole
  cluster; and recovering it from survivors or from a copy, while former members come
  back with their old data. A move deals out hosts, host names and ports at random, so
  nodes swap, rotate, respell and inherit addresses. Promotions and demotions race with
  the node's own request to join.
- **Old disks come back.** A name passes to another disk after a removal, also through
  etcd's API, after ``--dead-after`` or ``--forget-after``, or when a node is copied or
  rolled back. The old disk later starts at either address, with or without ``--join``:
  beside the cluster, or alone with a minority that has missed writes. A copy starts
  only once the members have had time to learn that it is outdated.
- **The operator also makes slips**: recovers and starts the members in any order, with
  wrong files, and leaves some out or empties them (``botch recovery``); starts emptied
  nodes with ``--expect`` before the recovered node (``race recovery``); and leaves a
  removed node running (``remove running``). After a slip in a recovery, the operator
  does only what the nodes' messages say. A new node is also started with a wrong id,
  directory, port, address or class (``start wrongly``).
- **Faults** kill, stop and pause nodes, cut their power, erase their disks, and slow
  down their links, disks and processors. They pause users, partition the network, reset
  connections, and hide a node from clients only. They strike at random times, and also
  within milliseconds of an event such as an election, the first write or a restore.
- **Disks** also fail to sync, fill up, hang and get damaged, while the operator polls
  the nodes' status, and upgrades the replicated class after trying edits on a backup or
  a data directory.
- **A node stays impaired** by its disk, its replica or a link, and then gets the calls
  of a client that takes the nodes in turn. That schedule may have no other users.
- **A small quota**, not always the same on each node, is filled by the operator, who
  may then restore or recover the full cluster. The users go on meanwhile.
- **Some partitions are aimed** at a leader that has replicated only part of a batch, or
  at a follower whose long command then lasts until a snapshot arrives. One-way cuts hit
  a leader just as it proposes a write, hands over or is elected.
- **Some requests are aimed** at a node that has just started, been elected or deposed,
  or begun to load a snapshot. Others, with a watch and a backup, arrive while a long
  command, a long read or a snapshot is held up between two steps (:mod:`.long_work`).
- **A kill or a power cut** also strikes just before or just after a sync, most often
  during a compaction or a save that replaces data.
- **A power cut** strikes one node, a majority or all nodes, even in the middle of a
  transaction. It keeps an arbitrary part of the sectors and file names that were not
  synced. The simulator learns of syncs from ``os.fsync`` and from SQLite's VFS. If your
  build of Python hides SQLite's functions from ``ctypes``, a power cut loses nothing,
  and acknowledgements are not checked.
"""
