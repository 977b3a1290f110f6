"""
The command line: ``hraftd get``, ``hraftd status``, running a node, and the rest.

:mod:`~hraftd.cli.commands` has one record for each command. A command runs in three
steps, and this is a good order in which to read the modules:

1. :mod:`~hraftd.cli.parsing` parses its options or prints its help, using
   :mod:`~hraftd.cli.option_values` and :mod:`~hraftd.cli.environment`.
2. :mod:`~hraftd.cli.process` starts the reactor and turns the command's result into an
   exit status (:mod:`~hraftd.cli.exit_codes`, :mod:`~hraftd.cli.closed_pipe`).
3. :mod:`~hraftd.cli.dispatch` calls the command's function in :mod:`~hraftd.cli.keys`,
   :mod:`~hraftd.cli.members`, :mod:`~hraftd.cli.backup` or
   :mod:`~hraftd.cli.config_files`. That function talks to the cluster through
   :class:`hraftd.client.Client` and prints through :class:`~hraftd.cli.output.Screen`,
   so it contains no HTTP code.

``hraftd shell`` parses and runs each line of its input as a command
(:mod:`~hraftd.cli.shell`, :mod:`~hraftd.cli.tokenizer`).

``lock`` and ``run`` start another program, and so does ``watch`` when it is given one
(:mod:`hraftd.cli.programs`).

Some commands work without a running cluster. ``dev`` starts its own nodes
(:mod:`~hraftd.cli.dev_options`, :mod:`hraftd.lab`), ``secure`` and ``user`` write files
(:mod:`~hraftd.cli.security`), and ``recover`` changes the data of a stopped node
(:mod:`~hraftd.cli.recover`). ``completion`` and ``manual`` describe all the commands
(:mod:`~hraftd.cli.reference`, :mod:`~hraftd.cli.help_data`,
:mod:`~hraftd.cli.completion`, :mod:`~hraftd.cli.manual`).

Without a command, ``hraftd`` runs a node (:mod:`hraftd.node`).
:mod:`~hraftd.cli.node_usage` declares its options, :mod:`~hraftd.cli.node_options`
validates them, :mod:`~hraftd.cli.tap` is the ``twistd`` plugin, and
:mod:`~hraftd.cli.run_node` runs that plugin in the foreground.

:mod:`~hraftd.cli.command_names` finds the command in a command line, and
:mod:`~hraftd.cli.survey` finds the cluster that its endpoints belong to.
:mod:`~hraftd.cli.unix` does what Unix expects of a process. :mod:`~hraftd.cli.etcd` is
the separate command ``hraftd-etcd``.

A short command spends most of its time on imports, so modules that only some commands
need are imported inside their functions.

To add an option, add it to the command's function in ``parsing``, and read it from
``options`` in the function that runs the command. ``hraftd/README.rst`` explains
how to add a command.
"""
