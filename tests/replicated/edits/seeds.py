"""Chooses and runs the scenario of a seed."""

from random import Random

from tests.replicated.edits.one_member import OneMember
from tests.replicated.edits.programs import importer
from tests.replicated.edits.rolling_restart import RollingRestart


def check(seed):
    """Return the names of a seed's outcomes; raise if hraftd breaks a promise."""
    # Three members cost several times as much as one.
    cls = RollingRestart if seed % 4 == 0 else OneMember
    with importer() as load:
        scenario = cls(Random(seed), load)
        try:
            return [*scenario.run()]
        except Exception as error:
            error.add_note(f"seed {seed}: {scenario.describe()}")
            raise
