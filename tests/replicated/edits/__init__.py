"""
Checks the rule for edits on generated programs.

**An edit may add things, but must not change what a program can see in the data that
exists.**

``programs`` writes a module with a replicated class, and ``editing`` changes its text.
A scenario (``one_member`` or ``rolling_restart``) deploys the edit, and asks ``judge``
whether hraftd was right to accept or refuse it. Only the scenarios use hraftd; the rest
does not know which cases it handles.

``python -m tests.replicated.edits COUNT [FIRST]`` checks many seeds.
"""
