"""
How many schedules it took to find each mutant.

``found.txt`` has a line for each mutant: its name, the seed of the schedule that
failed, how many schedules were run until then, and what was wrong.
"""

from pathlib import Path

from attrs import frozen

_FILE = Path(__file__).with_name("found.txt")


@frozen
class Found:
    name: str
    seed: int
    schedules: int
    sentence: str


def read_found() -> list[Found]:
    if not _FILE.exists():
        return []
    found = []
    for line in _FILE.read_text("utf-8").splitlines():
        name, seed, schedules, sentence = line.split(" | ", 3)
        found.append(Found(name, int(seed), int(schedules), sentence))
    return found


def write_found(found: list[Found]) -> None:
    lines = []
    for one in found:
        sentence = " ".join(one.sentence.split())
        lines.append(f"{one.name} | {one.seed} | {one.schedules} | {sentence}\n")
    _FILE.write_text("".join(lines), "utf-8")
