"""
Checks the behaviour of simulated servers against the specification in ``spec/``.

``python -m tests.specification`` checks fresh schedules; ``--help`` says what else it
can do. ``docs/specification.rst`` explains it.
"""
