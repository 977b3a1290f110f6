"""
The command line: ``hraftd get``, ``hraftd status``, running a node, and the rest.

:mod:`.commands` has one record for each command, and :mod:`.command_names` finds the
command in a command line. It then runs in three steps, which is a good order in which
to read the modules:

1. :mod:`.arguments` parses its options or prints its help.
2. :mod:`.process` starts the reactor and turns the command's result into an exit status
   (:mod:`.exit_codes`, :mod:`.closed_pipe`, :mod:`.unix`).
3. :mod:`.dispatch` calls the command's function in :mod:`.client`,
   :mod:`.config_files` or :mod:`.programs`. That function talks to the cluster through
   :class:`hraftd.client.Client` and prints through :class:`.output.Screen`, so it
   contains no HTTP code.

The commands of :mod:`.offline` and :mod:`.help` need no running cluster, and ``dev``
starts its own (:mod:`hraftd.lab`). Those of :mod:`.users` change a cluster or a file.
Without a command, ``hraftd`` runs a :mod:`.node`, as the ``twistd`` plugin :mod:`.tap`
does. :mod:`.etcd` is the separate command ``hraftd-etcd``.

A short command spends most of its time on imports, so modules that only some commands
need are imported inside their functions.

To add an option, add it to the command's function in :mod:`.arguments.parsing`, and
read it from ``options`` in the function that runs the command. ``hraftd/README.rst``
explains how to add a command.
"""
