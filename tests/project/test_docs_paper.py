"""
The paper-to-code map covers every rule, and every section that the code cites.

:mod:`tests.project.test_docs_in_code` checks that its code references exist.
"""

import re
from functools import cache

import pytest

from tests.project.pages import ROOT, literals, text_of

#: How the required rows of each table begin. Figures 2 and 13 need one row for each
#: sentence in the box.
RULES = {
    "State (figure 2)": (
        "Persistent on all servers",
        "currentTerm",
        "votedFor",
        "log[]",
        "commitIndex",
        "lastApplied",
        "nextIndex[]",
        "matchIndex[]",
    ),
    "RequestVote RPC (figure 2)": (
        "Invoked by candidates",
        "Arguments",
        "Results",
        "Receiver 1",
        "Receiver 2",
    ),
    "AppendEntries RPC (figure 2)": (
        "Invoked by the leader",
        "Arguments",
        "Results",
        *(f"Receiver {step}" for step in range(1, 6)),
    ),
    "Rules for Servers (figure 2)": (
        "All: if commitIndex > lastApplied",
        "All: if a request or response has a term T > currentTerm",
        "Followers: respond",
        "Followers: if the election timeout elapses",
        "Candidates, on conversion: increment currentTerm",
        "Candidates, on conversion: vote for self",
        "Candidates, on conversion: reset election timer",
        "Candidates, on conversion: send RequestVote",
        "Candidates: if votes are received from a majority",
        "Candidates: if AppendEntries is received",
        "Candidates: if the election timeout elapses",
        "Leaders, upon election",
        "Leaders: repeat that during idle periods",
        "Leaders: append a client's command",
        "Leaders: respond after the entry is applied",
        "Leaders: if last log index",
        "Leaders, if successful",
        "Leaders, if it fails because of inconsistency",
        "Leaders: if there is an N > commitIndex",
    ),
    "Figure 3: what must always hold": (
        "Election Safety",
        "Leader Append-Only",
        "Log Matching",
        "Leader Completeness",
        "State Machine Safety",
    ),
    "InstallSnapshot RPC (figure 13)": (
        "Invoked by the leader",
        "Arguments",
        "Results",
        *(f"Receiver {step}" for step in range(1, 9)),
    ),
    "Section 5 of the paper": (
        *("§5.1:", "§5.2:", "§5.3,", "§5.4.3:", "§5.5:", "§5.6:"),
    ),
    "Other sections of the paper": ("§2:", "§7:"),
    "The dissertation: leaders and members": (
        *("D 3.10, step 1", "D 3.10, step 2", "D 3.10, step 3"),
        *("D 4.1:", "D 4.2.1:", "D 4.2.2:", "D 4.2.3:", "D 9.6:", "D 10.2.1:"),
    ),
    "The dissertation: snapshots": ("D 5.1:",),
    "The dissertation: clients": (
        "D 6.3:",
        *(f"D 6.4, step {step}:" for step in range(1, 6)),
    ),
}

#: Fields whose names in the code differ from those in figure 13.
CALLED = {"last_included_index": "last_index", "last_included_term": "last_term"}


@cache
def rows() -> dict[str, list[list[str]]]:
    """Return the rows by heading: a rule, its code, its name in the specification."""
    parts = re.split(r"\n([^\n]+)\n-{4,}\n", text_of("docs/learning/paper-to-code.rst"))
    found = {}
    for heading, text in zip(parts[1::2], parts[2::2], strict=True):
        _, _, *rows = re.split(r"\n   \* - ", text.rstrip())
        cells = [re.split(r"\n     -(?: |$)", row) for row in rows]
        found[heading] = [[" ".join(cell.split()) for cell in row] for row in cells]
    return found


def tables() -> dict[str, dict[str, str]]:
    """Return the first two columns of each table, by heading."""
    return {
        heading: {rule: code for rule, code, _ in found}
        for heading, found in rows().items()
    }


def test_every_rule_in_the_raft_paper_has_a_row_in_the_docs() -> None:
    """No table or rule is missing, and the table for a box has no extra rules."""
    assert set(tables()) == set(RULES)
    for heading, beginnings in RULES.items():
        rows = list(tables()[heading])
        for beginning in beginnings:
            assert any(row.startswith(beginning) for row in rows), beginning
        if "(figure" in heading:
            assert len(rows) == len(beginnings), heading


def test_every_documented_raft_rule_references_the_code() -> None:
    """Every row names something in the code."""
    for rows in tables().values():
        for rule, code in rows.items():
            assert "``hraftd." in code, rule


def test_tla_names_cited_in_the_docs_exist_in_the_specification() -> None:
    """The specification defines the names in the third column, and figure 3's."""
    defined = {
        name
        for module in ("Raft", "MCRaft")
        for name in re.findall(
            r"^(\w+)(?:\([^)]*\))? ==", (ROOT / f"spec/{module}.tla").read_text(), re.M
        )
    }
    for heading, found in rows().items():
        for rule, _, specified in found:
            assert set(literals(specified)) <= defined, rule
            assert not re.sub(r"``\w+``|, ", "", specified), rule
            if heading.startswith("Figure 3"):
                name = rule.title().replace("-", "").replace(" ", "")
                assert specified == f"``{name}``"


@pytest.mark.parametrize(
    "heading", [heading for heading in RULES if " RPC " in heading]
)
@pytest.mark.parametrize("side", ["Arguments", "Results"])
def test_every_rpc_field_in_the_paper_is_mapped_to_the_code(
    heading: str, side: str
) -> None:
    """Every argument and result in a box is mapped to a field that exists."""
    [(rule, code)] = [
        (rule, code)
        for rule, code in tables()[heading].items()
        if rule.startswith(side)
    ]
    fields = re.findall(r"\w+", rule.removeprefix(side))
    named = {name.rpartition(".")[2] for name in literals(code)}
    for field in fields:
        name = re.sub(r"([A-Z])", lambda found: "_" + found[1].lower(), field)
        assert CALLED.get(name, name) in named, field


NUMBER = r"\d+(?:\.\d+)*"
CITED = re.compile(
    r"\b(Raft|[Dd]issertation|diss\.)(?: \(extended\))?,?"
    rf"(?: sections?| chapters?)? ({NUMBER}(?:(?:,| and|, and) {NUMBER})*)"
)


def citations(text: str) -> set[str]:
    """Return the sections that a text cites, in the map's notation."""
    found = set()
    for work, numbers in CITED.findall(" ".join(text.replace("#", " ").split())):
        for number in re.findall(NUMBER, numbers):
            found.add(f"§{number}" if work == "Raft" else f"D {number}")
    return found


@pytest.mark.medium
def test_every_paper_section_cited_in_the_code_is_listed_in_the_docs() -> None:
    """
    Every section cited in hraftd's docstrings and comments has a row.

    A chapter counts as covered if any of its sections has a row.
    """
    written = "\n".join(rule for rows in tables().values() for rule in rows)
    listed = {
        f"{mark}{number}"
        for mark, numbers in re.findall(rf"(§|D )({NUMBER}(?:, {NUMBER})*)", written)
        for number in numbers.split(", ")
    }
    cited = set()
    for path in sorted((ROOT / "hraftd").rglob("*.py")):
        cited |= citations(path.read_text("utf-8"))
    assert {"§5.4.2", "D 4.2.3", "D 10.2.1"} <= cited
    missing = {
        section
        for section in cited
        if not any(one == section or one.startswith(f"{section}.") for one in listed)
    }
    assert missing == set()


def test_citation_parser_finds_section_numbers_but_not_issue_numbers() -> None:
    """It finds single sections, lists and wrapped citations, but not issue numbers."""
    assert citations("as in (Raft 5.2, 5.4). # x") == {"§5.2", "§5.4"}
    assert citations("(dissertation\n    # 4.2.3)") == {"D 4.2.3"}
    assert citations("diss. 3.10, and dissertation chapter 4") == {"D 3.10", "D 4"}
    assert citations("(canonical/raft 250; openraft 510)") == set()
