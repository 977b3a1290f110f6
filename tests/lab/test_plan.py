"""Which nodes ``hraftd dev`` starts, and on which ports."""

import socket
from contextlib import closing
from typing import TYPE_CHECKING

import pytest

from hraftd.cli.exit_codes import FAILED, USAGE, CommandError
from hraftd.cli.tap import Options
from hraftd.lab.plan import PLAN_FILE, DevOptions, Plan, choose_plan, is_free

if TYPE_CHECKING:
    from pathlib import Path


def all_free(port: int) -> bool:
    return True


def refusal(wanted: DevOptions, *taken: int) -> CommandError:
    """Return the error with which these options are refused."""
    with pytest.raises(CommandError) as stopped:
        choose_plan(wanted, lambda port: port not in taken)
    assert "\n" not in stopped.value.line
    return stopped.value


def test_default_plan_is_three_nodes_on_the_documented_ports() -> None:
    plan = choose_plan(DevOptions(), all_free)
    nodes = plan.node_plans()
    assert [node.http for node in nodes] == [
        "localhost:11000",
        "localhost:11001",
        "localhost:11002",
    ]
    assert [node.raft_port for node in nodes] == [12000, 12001, 12002]


def test_first_node_bootstraps_and_the_others_join_it(tmp_path: Path) -> None:
    """The generated command lines must be valid for a node."""
    first, *others = Plan().node_plans()
    for node in (first, *others):
        options = Options()
        options.parseOptions(node.arguments(tmp_path, first))
        assert options.settings is not None
        assert options.settings.me.id == node.id
        assert options.settings.me.http == node.http
        assert options.settings.data_dir == tmp_path / node.id
        assert options.settings.join == (() if node == first else (first.http,))


def test_node_count_and_base_port_can_be_chosen() -> None:
    nodes = choose_plan(DevOptions(nodes=5, port=20_000), all_free).node_plans()
    assert [node.http_port for node in nodes] == list(range(20_000, 20_005))


@pytest.mark.parametrize("taken", [11000, 11002, 12001])
def test_error_reports_which_required_port_is_in_use(taken: int) -> None:
    stop = refusal(DevOptions(), taken)
    assert stop.status == FAILED
    assert f"port {taken} is already in use" in stop.line
    assert "--free-ports" in stop.line
    assert "another --port" in stop.line
    # The default is three nodes from port 11000, and free ports are sought in tens.
    for advised in DevOptions(free_ports=True), DevOptions(port=11010):
        assert choose_plan(advised, lambda port: port != taken) == Plan(3, 11010)


def test_free_ports_option_picks_the_next_free_range_or_fails_if_none_exists() -> None:
    busy = {11000, 12011}
    assert (
        choose_plan(DevOptions(free_ports=True), lambda port: port not in busy).port
        == 11020
    )
    assert "--port" in refusal(DevOptions(free_ports=True), *range(11000, 13000)).line
    assert choose_plan(DevOptions(port=13000), lambda port: port >= 13000).port == 13000


def test_port_is_free_only_if_nothing_listens_on_it() -> None:
    with closing(socket.socket()) as listener:
        listener.bind(("127.0.0.1", 0))
        listener.listen()
        port = listener.getsockname()[1]
        assert not is_free(port)
    assert is_free(port)


def test_data_directory_remembers_the_node_count_and_ports(tmp_path: Path) -> None:
    """The cluster restarts as it was, whichever ports are free by then."""
    directory = tmp_path / "new" / "data"
    plan = choose_plan(
        DevOptions(nodes=1, free_ports=True, data_dir=directory),
        lambda port: port != 11000,
    )
    assert plan == Plan(1, 11010)
    assert choose_plan(DevOptions(data_dir=directory), all_free) == plan
    assert (
        choose_plan(DevOptions(free_ports=True, data_dir=directory), all_free) == plan
    )
    assert choose_plan(DevOptions(1, 11010, data_dir=directory), all_free) == plan
    for other in (
        DevOptions(nodes=3, data_dir=directory),
        DevOptions(None, 5, False, directory),
    ):
        stop = refusal(other)
        assert stop.status == USAGE
        assert str(directory) in stop.line
    assert "requires it" in refusal(DevOptions(data_dir=directory), 12010).line
    # As the errors advise: omit the option, free the port, or use another directory.
    assert choose_plan(DevOptions(data_dir=directory), all_free) == plan
    another = DevOptions(nodes=3, data_dir=tmp_path / "another")
    assert choose_plan(another, lambda port: port != 12010) == Plan()


def test_non_empty_or_invalid_data_directory_is_refused_and_left_untouched(
    tmp_path: Path,
) -> None:
    (tmp_path / "node0").mkdir()
    assert "is not empty" in refusal(DevOptions(data_dir=tmp_path)).line
    assert [path.name for path in tmp_path.iterdir()] == ["node0"]
    file = tmp_path / "file"
    file.touch()
    assert "--data-dir" in refusal(DevOptions(data_dir=file)).line
    assert "--data-dir" in refusal(DevOptions(data_dir=file / "below")).line
    for advised in tmp_path / "node0", tmp_path / "new":
        assert choose_plan(DevOptions(data_dir=advised), all_free) == Plan()


@pytest.mark.parametrize(
    "note",
    [
        *("", "[]", "3", '{"nodes": 3}x', '{"node": 3}'),
        *('{"nodes": 0}', '{"nodes": "3"}', '{"port": 65535}', '{"port": 1.5}'),
        "[" * 10_000,
    ],
)
def test_damaged_plan_file_is_named_in_the_error(tmp_path: Path, note: str) -> None:
    (tmp_path / PLAN_FILE).write_text(note)
    assert str(tmp_path / PLAN_FILE) in refusal(DevOptions(data_dir=tmp_path)).line
    # The replacement that the error suggests is valid.
    text = refusal(DevOptions(data_dir=tmp_path)).line
    (tmp_path / PLAN_FILE).write_text(text[text.index("{") :])
    assert choose_plan(DevOptions(data_dir=tmp_path), all_free) == Plan()


def test_no_directory_is_created_when_a_port_is_in_use(tmp_path: Path) -> None:
    refusal(DevOptions(data_dir=tmp_path / "new"), 11000)
    assert list(tmp_path.iterdir()) == []
