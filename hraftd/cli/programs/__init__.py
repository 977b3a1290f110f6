"""
The commands that run a program: ``lock``, ``run``, ``render``, ``present``, ``watch``.

Each run of a program involves three levels of processes::

    hraftd        talks to the cluster, and receives the user's signals
      guard       enforces the deadline, and notices when hraftd dies
        program   with all of its descendants: the *tree*

The guard is a separate process so that the process tree is stopped in time even if
hraftd is paused or killed. If the guard is killed instead, hraftd stops the tree.

Each command has a module of its name. They use ``supervisor`` to run a program,
``program`` to work alongside it, ``hooks`` and ``checks`` to run a short one,
``signals`` to receive signals, and ``debounce`` to merge bursts of changes.
``settings`` reads the keys, with ``prefix_mirrors``, ``settings_cache`` and
``etcd_keys``. ``variables`` turns keys into an environment; ``template``,
``output_file`` and ``file_access`` turn them into a file.

The guard consists of ``guard``, ``channel``, ``posix_tree``, ``linux`` and
``windows_tree``. These modules import only the standard library, because the guard
starts without ``site-packages``.
"""
