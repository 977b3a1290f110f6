"""
``hraftd dev``: a local cluster for experiments, visualized on a web page.

The package has three parts: the parent process, the nodes and the page.

**The parent process** is made up of the modules in this directory, and starts in
:mod:`~hraftd.lab.command`. :mod:`~hraftd.lab.plan` chooses the nodes' ports and
directories, :mod:`~hraftd.lab.children` runs the nodes, and :mod:`~hraftd.lab.cluster`
supervises them until Ctrl-C. :mod:`~hraftd.lab.page_server` serves the page from a
thread, :mod:`~hraftd.lab.routes` is its HTTP interface, and :mod:`~hraftd.lab.browser`
opens it. :mod:`~hraftd.lab.laboratory` tracks the cluster's state and injects faults,
:mod:`~hraftd.lab.states` lists those faults, :mod:`~hraftd.lab.event_merger` puts the
nodes' reports in order, and :mod:`~hraftd.lab.session` keeps them for all pages.

**The nodes** are child processes, each with its own ports and directory. They run
:mod:`hraftd.lab.node`: an ordinary node, instrumented to report what it does and to
simulate network and disk faults.

**The page** (called the *stage* in the code) consists of the HTML, CSS and scripts in
``hraftd/lab/page``. It visualizes the nodes' reports, and lets the user kill nodes, cut
the connections ("wires") between them and slow down their disks.
:mod:`~hraftd.lab.stage_files` finds the page's files, and can bundle them with a
recording into a single file.

This is not for production: if the machine fails, all nodes fail.
"""
