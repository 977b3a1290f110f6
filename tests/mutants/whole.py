"""Bugs in the layers around the Raft core, which ``--whole`` has to find."""

from __future__ import annotations

from tests.mutants.mutant import Mutant


def _bug(name: str, module: str, right: str, wrong: str) -> Mutant:
    return Mutant(name, f"hraftd.{module}", right, wrong, "hraftd", is_whole=True)


WHOLE_MUTANTS = (
    # Bugs that hraftd 0.4.0 had.
    _bug(
        "a restore does not raise indexes that have passed the backup's",
        "gateway.backups",
        "if requests.all_peers_support_user_tokens():",
        "if index >= requests.applied_index:",
    ),
    _bug(
        "indexes continue in microseconds since 1970, with 16 digits",
        "kv.indexes",
        "_SINCE_1970 if index >= 10**15 else _SINCE_2026",
        "_SINCE_1970",
    ),
    _bug(
        "a follower adds its own outdated offset to a forwarded write's index",
        "gateway.forwarding",
        "Applied(applied.index + applied.index_offset, applied.result)",
        "self._with_own_offset(applied)",
    ),
)
