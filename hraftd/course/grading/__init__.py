"""
Marks a folder of students' files.

The :mod:`.command` finds them. The :mod:`.supervisor` starts a :mod:`.worker` process
for each file, and enforces its limits. :mod:`.report` shows the results. This contains
accidents, but is not a sandbox.
"""
