"""
The commands that run a program: ``lock``, ``run``, and ``watch`` with a command.

Each run of a program involves three levels of processes::

    hraftd        talks to the cluster, and receives the user's signals
      guard       enforces the deadline, and notices when hraftd dies
        program   with all of its descendants: the *tree*

The guard is a separate process so that the process tree is stopped in time even if
hraftd is paused or killed. If the guard is killed instead, hraftd stops the tree.

The commands are in ``lock``, ``run`` and ``watch``. They use ``supervisor`` to run a
program, ``signals`` to receive signals, ``debounce`` to merge bursts of changes, and
``variables`` to turn keys into an environment.

The guard consists of ``guard``, ``channel``, ``posix_tree``, ``linux`` and
``windows_tree``. These modules import only the standard library, because the guard
starts without ``site-packages``.
"""
