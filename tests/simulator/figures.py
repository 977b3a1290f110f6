"""
The figures in docs/learning/simulator.rst, and how to regenerate them.

Each figure is the output of the command below it. Whenever the simulator draws one more
random number than before, a seed produces a different history and the figure's test
fails. ``python -m tests.simulator.figures`` then finds a seed that tells the same
story, draws it, and writes the command into the page. Look at the picture before
committing it.
"""

import re
import shlex
import sys
from pathlib import Path

from attrs import frozen

from hraftd.simulator import __main__ as command
from hraftd.simulator.diagram import draw
from hraftd.simulator.recording import Recording
from hraftd.simulator.runs import silence
from hraftd.simulator.story import part_of, sentences

DOCS = Path(__file__).parent.parent.parent / "docs"
PAGE = DOCS / "learning/simulator.rst"

#: How many seeds are tried.
MOST_SEEDS = 300

#: With more clients, their lanes push the servers out of sight.
MOST_CLIENTS = 2

#: The maximum size of a picture in bytes. In a larger one, client traffic hides the
#: story.
LARGEST = 40_000


@frozen
class Figure:
    name: str
    #: A pattern for the sentences of its story, one per line.
    story: str
    #: The maximum number of sentences.
    longest: int
    #: A pattern that the story must not match.
    without: str = "all faults end"

    @property
    def path(self) -> Path:
        return DOCS / "images" / f"{self.name}.svg"

    @property
    def command(self) -> str:
        pattern = rf"python -m hraftd\.simulator.*docs/images/{self.name}\.svg"
        [found] = re.findall(pattern, PAGE.read_text("utf-8"))
        return str(found)

    def drawn(self, words: str) -> str | None:
        """Return a command's picture; ``None`` if too large or the wrong story."""
        options = command.read_options(
            shlex.split(words.partition(" --diagram")[0])[3:]
        )
        recording = Recording(command.schedules_of(options)(options.seed))
        if recording.schedule.clients.count > MOST_CLIENTS:
            return None
        recording.schedule.run()
        recording.finish()
        first, last = part_of(recording, None, None)
        told = [one.text for one in sentences(recording) if first <= one.time <= last]
        text = "\n".join(told)
        if (
            len(told) > self.longest
            or re.search(self.without, text)
            or not re.search(self.story, text, re.S)
        ):
            return None
        picture = draw(recording, f"{recording.schedule.command} --diagram FILE")
        return picture if len(picture) <= LARGEST else None


FIGURES = (
    Figure(
        "crash",
        r"(s\d), the leader, is killed(?=.*\1 starts).*starts a pre-vote"
        r".*asks for votes in term.*leads term",
        8,
        r"restored|killed.*\n.*killed",
    ),
    Figure(
        "partition",
        r"(s\d) is paused.*leads term.*\1 resumes.*\1 steps down",
        10,
    ),
    Figure(
        "snapshot",
        r"cut off from.*restored a snapshot",
        16,
        "no word of it",
    ),
)


def main() -> int:
    """Draw all figures again."""
    silence()
    for figure in FIGURES:
        old = figure.command
        seeds = [int(shlex.split(old)[4]), *range(1, MOST_SEEDS)]
        for new in (re.sub(r"--seed \d+", f"--seed {seed}", old) for seed in seeds):
            picture = figure.drawn(new)
            if picture is not None:
                figure.path.write_text(picture, "utf-8")
                text = PAGE.read_text("utf-8")
                PAGE.write_text(text.replace(old, new), "utf-8")
                break
        else:
            sys.stdout.write(f"no seed shows the story of {figure.name}\n")
            return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
