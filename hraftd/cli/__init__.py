"""
The commands for people and scripts: ``hraftd get``, ``hraftd status`` and others.

A command runs in three steps, which are also a good order to read the modules in:

1. :mod:`~hraftd.cli.parsing` reads its options, or prints its help.
2. :mod:`~hraftd.cli.process` starts the reactor, and turns the end of the command
   into an exit status (:mod:`~hraftd.cli.exit_codes`).
3. :mod:`~hraftd.cli.dispatch` calls the function of the command, in
   :mod:`~hraftd.cli.keys`, :mod:`~hraftd.cli.members` or
   :mod:`~hraftd.cli.backup`. That function asks the cluster through
   :class:`hraftd.client.Client`, and writes through
   :class:`~hraftd.cli.output.Screen`. No HTTP is in here.

``hraftd shell`` does all this for one line after another
(:mod:`hraftd.cli.shell`).

``lock``, ``run`` and ``watch`` with a command run another program
(:mod:`hraftd.cli.programs`).

Some commands ask no cluster: ``hraftd dev`` runs nodes (:mod:`hraftd.lab`),
``secure`` and ``user`` write files (:mod:`hraftd.cli.security`). ``completion``
and ``manual`` describe all others (:mod:`hraftd.cli.help_data`).

Most of the time of a short command is spent on imports. So a module that only some
commands need is imported in their functions.

To add an option, add it to the function of its command in ``parsing``, and read it from
``options`` in the function that runs the command. To add a command:

1. Name it in ``COMMANDS`` in :mod:`~hraftd.cli.command_names`, and in ``CHANGES`` if it
   changes anything.
2. Write a function for its options in ``parsing``, and list it in ``_OPTIONS``.
3. Write the function that runs it, and list it in ``ACTIONS`` in ``running``.
4. Describe it in ``docs/command-line.rst``. A test runs the examples there.
"""
