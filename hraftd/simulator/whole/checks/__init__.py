"""
The manual's promises, and the checks of what users saw against them.

:mod:`.promises` lists them. A :mod:`.timeline` holds every state of a cluster, and
the :mod:`.history` holds every request that users have made. :mod:`.writes` and
:mod:`.watches` compare the two, and :mod:`.availability` judges how long calls took.

A check takes its expectations from users' requests and from plain models, never from
the code that it judges. The :mod:`.states` are observed, so each must be explained: by
a request, by the rules in :mod:`.transitions`, or by the models in :mod:`.restores` and
:mod:`.recoveries`. :mod:`.snapshots` checks what nodes write and load, and
:mod:`.idempotency` how long they remember writes. :mod:`.staleness` bounds what a read
may miss. :mod:`.acknowledgements` compares what nodes tell each other with what their
disks have synced.

:mod:`.storage`, :mod:`.synced_log` and :mod:`.damage` examine the nodes' files, and
:mod:`.quota` the size of their data. :mod:`.comparisons` and :mod:`.flaws` judge the
nodes' own checks of their replicas.

Some bugs show only within a millisecond, so the checks do not wait for luck. Whenever a
node grants a vote, acknowledges entries or commits them, they check that a power cut at
that moment would keep them. After every sync, they check that a node could start from
the data.
"""
