"""
Checks the behaviour of simulated servers against the specification in ``spec/``.

``python -m tests.specification`` checks fresh schedules; ``--help`` says what else it
can do. ``spec/README.rst`` explains it.
"""
