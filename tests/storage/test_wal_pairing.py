"""
A node starts only from files that belong together.

The tests mix the files of two moments of one directory: each file comes from either
moment, or is missing. The node must then have the data of one of those moments, and be
no older than its database file, or else refuse to start and change nothing. A warning
is enough only if one of the moments is in an earlier release or inside a checkpoint.
The files of a single moment must never be refused.

A replicated class has no files of its own: its data is in the log and the snapshot.
"""

import os
import pickle
import subprocess
import sys
from collections import Counter
from contextlib import closing
from itertools import pairwise, product
from random import Random
from typing import TYPE_CHECKING

import pytest
from attrs import evolve, frozen

from hraftd.interfaces import StorageError
from hraftd.storage.database import Database
from tests.crashes.conftest import memory  # noqa: F401
from tests.integration.releases import RELEASED, unpack
from tests.storage import histories
from tests.storage.histories import EMPTY, data_of, read_files, write_files
from tests.tools.disks import (
    FILE,
    MARK,
    NODE,
    WAL,
    change,
    commands,
    crash_image,
    refusal,
    reload,
)
from tests.tools.seeds import SEED

if TYPE_CHECKING:
    from pathlib import Path


@frozen(eq=False)
class Moment:
    files: dict[str, bytes]
    #: The data, or the data before and after a step that is under way.
    possible: tuple[tuple, ...]
    is_interrupted: bool
    is_released: bool

    @property
    def is_verifiable(self) -> bool:
        return not self.is_interrupted and not self.is_released


class History:
    """The moments of one directory, in order."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory / NODE
        self.random = Random(SEED)
        self.moments: list[Moment] = []

    def run(
        self,
        steps: int,
        *,
        is_killed: bool,
        release: Path | None = None,
        after: Moment | None = None,
    ) -> None:
        """Run this version or a release, after the last moment or an earlier one."""
        after = after or (self.moments[-1] if self.moments else None)
        files, data = (after.files, after.possible[-1]) if after else ({}, EMPTY)
        seed = self.random.random()
        arguments = str(self.directory), files, data, seed, steps, is_killed
        if release is None:
            moments = histories.run(*arguments)
        else:
            output = subprocess.check_output(
                [sys.executable, histories.__file__],
                input=pickle.dumps(arguments),
                cwd=release,
                env={**os.environ, "PYTHONPATH": str(release)},
            )
            moments = pickle.loads(output)
        self.moments += [Moment(*each, release is not None) for each in moments]

    def open(self, files: dict[str, bytes]) -> tuple[tuple | None, str | None]:
        """Return the data in these files and any warning; no data if refused."""
        write_files(self.directory, files)
        with closing(Database(self.directory, NODE)) as database:
            try:
                return data_of(database.open()), database.warning
            except StorageError as error:
                return None, str(error)

    def check_moments(self) -> None:
        for number, moment in enumerate(self.moments):
            data, message = self.open(moment.files)
            assert data in moment.possible, (number, message)
            assert message is None or not moment.is_verifiable, number

    def check_mixtures(self, pairs: int) -> Counter[str]:
        """Check all mixtures of some pairs of moments, and count the outcomes."""
        outcomes: Counter[str] = Counter()
        # Apple's SQLite leaves an empty WAL after a stop.
        stops = [n for n, each in enumerate(self.moments) if not each.files.get(WAL)]
        for _ in range(pairs):
            first = self.random.randrange(len(self.moments))
            # Neighbours have the most in common, and stops are the usual case.
            near = first + self.random.randint(-6, 6)
            stop = min(stops, key=lambda number: abs(number - first))
            anywhere = self.random.randrange(len(self.moments))
            second = self.random.choice((near, near, stop, anywhere))
            pair = self.moments[first], self.moments[second % len(self.moments)]
            choices = [
                dict.fromkeys([*(moment.files.get(name) for moment in pair), None])
                for name in (FILE, WAL, MARK)
            ]
            for contents in product(*choices):
                chosen = zip((FILE, WAL, MARK), contents, strict=True)
                if files := {name: data for name, data in chosen if data is not None}:
                    outcomes[self._judge(files, pair)] += 1
        return outcomes

    def _judge(self, files: dict[str, bytes], pair: tuple[Moment, Moment]) -> str:
        case = [self.moments.index(moment) for moment in pair], [*files]
        data, message = self.open(files)
        is_verifiable = all(moment.is_verifiable for moment in pair)
        if data is None:
            assert "let the node rejoin as a new member" in message, case
            assert read_files(self.directory) == files, case
            return "refused"
        if message is not None:
            assert not is_verifiable, case
            return "warned"
        # The database file is as old as the first moment at which it had these bytes.
        age = [moment.files[FILE] for moment in self.moments].index(files[FILE])
        recent = [moment for moment in pair if moment in self.moments[age:]]
        if any(data in moment.possible for moment in recent):
            return "opened"
        # A release's database file looks the same while it runs and after it stops.
        owner = next(each for each in pair if each.files[FILE] == files[FILE])
        assert owner.is_released, case
        assert WAL not in files or len(files[WAL]) < 2 * 4096, case
        return "unnoticed"


@pytest.mark.medium
def test_mixture_has_the_data_of_one_moment_or_is_refused(memory: Path) -> None:  # noqa: F811
    history = History(memory)
    for steps, is_killed in (
        *((8, False), (0, False), (2, False), (10, True), (0, True)),
        *((2, True), (8, False)),
    ):
        history.run(steps, is_killed=is_killed)
    history.check_moments()
    outcomes = history.check_mixtures(25)
    assert outcomes["opened"] > 20
    assert outcomes["refused"] > 200


@pytest.mark.slow
def test_directory_that_0_6_0_used_in_between_is_never_refused(
    memory: Path,  # noqa: F811
    tmp_path_factory: pytest.TempPathFactory,
) -> None:
    release = unpack("0.6.0", RELEASED["0.6.0"], tmp_path_factory).parent
    history = History(memory)
    history.run(4, is_killed=True, release=release)
    for steps, is_killed, is_release_killed in (
        *((4, False, False), (4, False, True), (8, True, False)),
        *((4, True, True), (0, True, False)),
    ):
        history.run(4, is_killed=is_killed)
        history.run(steps, is_killed=is_release_killed, release=release)
    history.run(4, is_killed=False)
    history.check_moments()
    outcomes = history.check_mixtures(40)
    assert outcomes["warned"] > 0

    # The last moments are inside the checkpoint and the transactions of a clean stop.
    interrupted = [moment for moment in history.moments if moment.is_interrupted][-5::2]
    for moment in interrupted:
        history.moments.clear()
        history.run(3, is_killed=False, release=release, after=moment)
        history.check_moments()


@pytest.mark.slow
@pytest.mark.parametrize("is_killed", [False, True])
def test_refused_database_that_0_6_0_has_used_since_opens_with_a_warning(
    memory: Path,  # noqa: F811
    tmp_path_factory: pytest.TempPathFactory,
    is_killed: bool,
) -> None:
    release = unpack("0.6.0", RELEASED["0.6.0"], tmp_path_factory).parent
    history = History(memory)
    history.run(4, is_killed=False)
    history.run(0, is_killed=True)
    alone = evolve(history.moments[-1], files={FILE: history.moments[-1].files[FILE]})
    assert history.open(alone.files)[0] is None
    history.moments.clear()
    history.run(8, is_killed=is_killed, release=release, after=alone)
    for moment in history.moments:
        data, message = history.open(moment.files)
        assert data in moment.possible, message
        assert message.startswith("cannot verify")
    history.run(4, is_killed=False)
    history.check_moments()


@pytest.mark.slow
def test_truncated_wal_that_0_6_0_has_used_since_takes_two_clean_stops(
    memory: Path,  # noqa: F811
    tmp_path_factory: pytest.TempPathFactory,
) -> None:
    """As the manual says: the first removes the WAL, and the second voids the stamp."""
    release = unpack("0.6.0", RELEASED["0.6.0"], tmp_path_factory).parent
    history = History(memory)
    history.run(4, is_killed=False)
    history.run(0, is_killed=True)
    files = history.moments[-1].files
    cut = evolve(history.moments[-1], files={FILE: files[FILE], WAL: files[WAL][:1000]})
    history.run(2, is_killed=True, release=release, after=cut)
    written = history.moments[-1].possible[-1]
    for _ in range(2):
        assert "does not match" in history.open(history.moments[-1].files)[1]
        history.run(0, is_killed=False, release=release)
    assert history.open(history.moments[-1].files)[0] == written


@pytest.mark.medium
@pytest.mark.parametrize("sql", ["SELECT * FROM log", "ANALYZE", "VACUUM"])
def test_killed_nodes_database_opens_after_another_program_has_merged_its_wal(
    memory: Path,  # noqa: F811
    sql: str,
) -> None:
    history = History(memory)
    history.run(12, is_killed=True)
    # A kill can come between a transaction and the update of the mark.
    for earlier, moment in pairwise(history.moments):
        mark = {MARK: earlier.files[MARK]} if MARK in earlier.files else {}
        write_files(history.directory, moment.files | mark)
        change(history.directory, sql)
        data, message = history.open(read_files(history.directory))
        assert data in moment.possible, message


@pytest.mark.slow
def test_lost_wal_of_0_6_0_is_not_mistaken_for_a_merged_one(
    memory: Path,  # noqa: F811
    tmp_path_factory: pytest.TempPathFactory,
) -> None:
    release = unpack("0.6.0", RELEASED["0.6.0"], tmp_path_factory).parent
    history = History(memory)
    history.run(4, is_killed=True)
    history.run(1, is_killed=True, release=release)
    files = history.moments[-1].files
    _, message = history.open({name: files[name] for name in (FILE, MARK)})
    assert "missing or has been replaced" in message


@pytest.mark.parametrize("ending", ["-synced", "-reserve", "-secure"])
def test_directory_that_has_lost_its_database_is_not_treated_as_new(
    tmp_path: Path, ending: str
) -> None:
    (tmp_path / f"{FILE}{ending}").write_bytes(bytes(1 if ending == "-reserve" else 0))
    assert f"the file is missing, but {FILE}{ending} exists" in refusal(tmp_path)
    assert [path.name for path in tmp_path.iterdir()] == [f"{FILE}{ending}"]


def test_save_syncs_nothing_beyond_its_transaction(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    done: list[object] = []
    with closing(Database(tmp_path, NODE)) as database:
        database.open()
        monkeypatch.setattr(os, "fsync", done.append)
        database._file.connection.set_trace_callback(done.append)
        for entry in commands(1, 20):
            database.write(None, [entry])
        assert [str(each).split()[0] for each in done] == ["INSERT"] * 20


def test_killed_nodes_files_stay_as_they_are_if_its_id_is_wrong(
    data_dir: Path, tmp_path: Path
) -> None:
    with closing(Database(data_dir, NODE)) as database:
        database.open()
        database.write(None, commands(22, 1, term=3))
        killed = crash_image(data_dir, tmp_path / "killed")
    files = read_files(killed)
    assert "belongs to node" in refusal(killed, "node1")
    assert read_files(killed) == files


def test_serial_wraps_around(data_dir: Path, tmp_path: Path) -> None:
    with (data_dir / FILE).open("r+b") as file:
        file.seek(60)
        file.write(bytes.fromhex("01fffffe"))
    with closing(Database(data_dir, NODE)) as database:
        database.open()
        early = crash_image(data_dir, tmp_path / "early")
        database.write(None, commands(22, 1, term=3))
    assert (data_dir / FILE).read_bytes()[60:64] == bytes.fromhex("01000002")
    assert len(reload(data_dir).entries) == 22
    (early / FILE).write_bytes((data_dir / FILE).read_bytes())
    assert "from another moment" in refusal(early)
