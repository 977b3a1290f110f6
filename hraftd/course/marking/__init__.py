"""
Looks for a history in which a student's program breaks a rule.

The :mod:`.examiner` leads a simulated :mod:`.cluster` through :mod:`.scripts`, with a
:mod:`.director`, and through random :mod:`.faults`, and then checks its
:mod:`.progress`. If a rule is broken, :mod:`.story` tells how.
"""
