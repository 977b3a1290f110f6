"""A member that serves remote calls. It takes the options of an ordinary node."""

from __future__ import annotations

import sys
from dataclasses import dataclass, field
from threading import Event

from hraftd.replicated import Member, command


@dataclass
class Table:
    hraftd_remote = True

    values: dict[str, str] = field(default_factory=dict)

    @command
    def put(self, key: str, value: str) -> None:
        self.values[key] = value


def main(*words: str) -> None:
    *options, data = words
    names = [option.removeprefix("--").replace("-", "_") for option in options[::2]]
    with Member(Table, data=data, **dict(zip(names, options[1::2], strict=True))):
        Event().wait()


if __name__ == "__main__":
    main(*sys.argv[1:])
