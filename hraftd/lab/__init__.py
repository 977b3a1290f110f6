"""
``hraftd dev``: a whole cluster on this machine, to try things with.

:mod:`hraftd.lab.plan` chooses the nodes with their ports and directories,
:mod:`hraftd.lab.children` runs them, and :mod:`hraftd.lab.cluster`
watches them until Ctrl-C. Each child process runs :mod:`hraftd.lab.node.child`.

Beside that, the process serves a page on which one can take the cluster apart:
:mod:`hraftd.lab.page_server` is its thread,
:mod:`hraftd.lab.routes` its HTTP interface,
:mod:`hraftd.lab.laboratory` what one sees and can do there, and
:mod:`hraftd.lab.event_merger` puts the reports of the nodes in order.

Each node has a process, ports and a directory of its own, and also reports what it
does (:mod:`hraftd.lab.node`). This is not for production: if the machine fails,
all nodes fail.
"""
