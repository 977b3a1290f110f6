"""
Changes to the members of a cluster (dissertation 4).

:mod:`.changes` runs those that clients request, and :mod:`.voter_management` those that
a leader makes by itself. :mod:`.address_book` reaches members that have moved.
"""
