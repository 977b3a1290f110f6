"""
A class that counts how often each call has run.

As a program it is a member, whose options are given as JSON.
"""

import json
import os
import sys
from dataclasses import dataclass, field
from threading import Event

from hraftd.replicated import Member, command, query


@dataclass
class Tally:
    runs: dict[str, int] = field(default_factory=dict)

    @command
    def add(self, name: str) -> int:
        if name == os.environ.get("DIE_IN_CALL"):
            os._exit(1)
        self.runs[name] = self.runs.get(name, 0) + 1
        return self.runs[name]

    @query
    def counts(self) -> dict[str, int]:
        return self.runs


if __name__ == "__main__":
    with Member(Tally, **json.loads(sys.argv[1])):
        Event().wait()
