"""The transcripts match what really happens."""

from pathlib import Path

import pytest

from tests.scenarios.script import Script, check

HERE = Path(__file__).parent
TRANSCRIPTS = sorted(path.name for path in HERE.glob("*.txt"))


@pytest.mark.parametrize("name", TRANSCRIPTS)
def test_transcript_matches_the_actual_output(
    name: str, request: pytest.FixtureRequest
) -> None:
    check(HERE / name, request)


def test_transcripts_exist_for_figures_7_and_8_of_the_raft_paper() -> None:
    assert {"figure_7.txt", "figure_8.txt"} <= set(TRANSCRIPTS)


def test_wrong_result_in_a_transcript_is_detected() -> None:
    text = "Prose.\n\n> newcomer a\nnonsense\n\nMore prose.\n"
    assert Script().play(text) == (
        "Prose.\n\n> newcomer a\na starts and has no leader in term 0\n\nMore prose.\n"
    )


@pytest.mark.parametrize(
    "command",
    ["sing", "start slowly", "server a 1\n> start", "cluster a\n\n> add a b sideways"],
)
def test_invalid_command_in_a_transcript_raises_value_error(command: str) -> None:
    """A misspelt transcript must not be mistaken for a short one."""
    with pytest.raises(
        ValueError, match=r"no command|do not start|empty line|not added"
    ):
        Script().play(f"> {command}\n")
