"""``hraftd user`` and ``hraftd role`` with a running node."""

import io
import json
import shutil
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
from twisted.internet.task import Clock

from hraftd.cli.arguments.parsing import read_options
from hraftd.cli.commands import COMMANDS, load
from hraftd.cli.exit_codes import DONE, FAILED, UNAVAILABLE, USAGE, CommandError
from hraftd.cli.output import Screen
from hraftd.cli.users import places
from hraftd.client import (
    NotAuthenticated,
    OutcomeUnknown,
    PreconditionFailed,
    Unavailable,
)
from hraftd.client.blocking import Client
from hraftd.common.environment import CLIENT_VARIABLES
from hraftd.node.gateway.writes.version_gate import VersionGate
from hraftd.security.adoption import MARKER
from hraftd.security.directory import make_directory
from tests.client.served import ServedNode
from tests.tools.ports import free_port
from tests.tools.users import add_user

from . import Ran, Terminal

pytestmark = pytest.mark.medium


def run(line, output=io.StringIO):
    name, *words = line.split()
    screen = Screen(output(), output())
    try:
        status = load(COMMANDS[name].main)(read_options(name, words), screen)
    except CommandError as stop:
        return Ran(stop.status, screen.out.getvalue(), stop.line)
    return Ran(status, screen.out.getvalue(), screen.err.getvalue())


def succeed(line):
    ran = run(line)
    assert ran.status == DONE, ran
    return ran.out.strip()


class Site:
    """A node with the user ``old``, and a copy of its directory named ``dir``."""

    def __init__(self, folder):
        make_directory(folder / "node")
        self.old = f"old:{add_user(folder / 'node', 'old', ['read'])}"
        shutil.copytree(folder / "node", folder / "dir")
        self.file = folder / "dir" / "users"
        self.node = ServedNode(folder / "node")

    def knows(self, user):
        with Client(self.node.address, ca="dir/ca.pem", user=user) as client:
            try:
                return bool(client.status())
            except NotAuthenticated:
                return False


@pytest.fixture
def site(tmp_path, monkeypatch):
    site = Site(tmp_path)
    monkeypatch.chdir(tmp_path)
    for name in CLIENT_VARIABLES:
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setenv("HRAFTD_ENDPOINTS", site.node.address)
    yield site
    site.node.end()


@pytest.fixture
def clock(monkeypatch):
    """Give the commands a virtual clock for their own deadlines and pauses."""
    clock = Clock()
    time = SimpleNamespace(monotonic=clock.seconds, sleep=clock.advance)
    monkeypatch.setattr(places, "time", time)
    return clock


def test_directory_form_changes_the_cluster_and_marks_the_file(site):
    before = site.file.read_text()
    assert "old" in succeed("user dir --list")
    assert site.file.read_text() == before
    added = run("user dir app write:app/")
    assert added.err == ""
    assert site.knows(added.out.strip())
    assert site.knows(site.old)
    assert site.file.read_text() == MARKER
    assert site.file.with_suffix(".old").read_text() == before
    assert run("user dir --remove old") == Ran(DONE, "", "")
    assert not site.knows(site.old)
    assert "unknown user old" in run("user dir --remove old").err
    files = succeed("user dir --cert app").splitlines()
    assert [line.split()[0] for line in files] == ["app.crt", "app.key"]
    assert "(certificate)" in succeed("user dir --list app")


def test_removal_fails_if_the_file_is_marked_and_no_node_responds(site):
    succeed("user dir app")
    ran = run(f"user dir --remove old --endpoint 127.0.0.1:{free_port()}")
    assert ran.status == UNAVAILABLE
    assert site.file.read_text() == MARKER


def test_operator_manages_roles_and_passwords_with_their_own_credentials(
    site, monkeypatch
):
    monkeypatch.setenv("HRAFTD_CA", "dir/ca.pem")
    monkeypatch.setenv("HRAFTD_USER", site.old)
    assert "requires the right admin" in run("user --cluster me admin").err
    monkeypatch.setenv("HRAFTD_USER", succeed("user --cluster ops admin --secure dir"))
    assert "unknown role dev" in run("user --cluster dev1 role:dev").err
    succeed("role dev read:prod/ deny:prod/secrets/")
    first = succeed("user --cluster dev1 role:dev write:a%b/")
    second = succeed("user --cluster --rotate dev1")
    listed = succeed("user --cluster --list dev1 --json").splitlines()
    assert [json.loads(it)["rights"] for it in listed] == 2 * [
        ["role:dev", "write:a%b/"]
    ]
    succeed("user --cluster --remove-old dev1")
    assert (site.knows(first), site.knows(second)) == (False, True)
    assert succeed("role --list") == "dev  read:prod/ deny:prod/secrets/"
    assert json.loads(succeed("role --list dev --json")) == {
        "name": "dev",
        "rights": ["read:prod/", "deny:prod/secrets/"],
    }
    assert succeed("role --list other") == ""
    assert "in use by dev1" in run("role --remove dev").err
    succeed("user --cluster --set-rights dev1 read")
    succeed("role --remove dev")
    assert succeed("role --list") == ""


@pytest.mark.parametrize("line", ["user --cluster new", "role dev read"])
def test_script_fails_without_a_node_after_any_change_with_its_directory(site, line):
    succeed("user --cluster --list --secure dir")
    assert site.file.read_text() != MARKER
    succeed(f"{line} --secure dir")
    ran = run(f"user dir late --endpoint 127.0.0.1:{free_port()}")
    assert (ran.status, ran.out) == (UNAVAILABLE, "")


def test_script_that_adds_a_user_to_an_old_copy_is_told_to_reach_a_node(site):
    shutil.copytree("dir", "copy")
    succeed("user dir other read")
    added = run(f"user copy app read --endpoint 127.0.0.1:{free_port()}")
    assert not site.knows(added.out.strip())
    assert "repeat this command once it can reach a node" in added.err
    assert site.knows(succeed("user copy app read"))


def test_unmarked_copy_is_marked_by_its_next_change(site):
    shutil.copytree("dir", "second")
    succeed("user dir app")
    succeed("user second --remove app")
    assert Path("second/users").read_text() == MARKER


def test_unmarked_copy_is_marked_even_by_an_edit_that_changes_nothing(site):
    shutil.copytree("dir", "second")
    succeed("user dir app")
    succeed("user second --set-rights old read")
    assert Path("second/users").read_text() == MARKER


def test_marked_file_is_never_edited_or_awaited(site, clock, monkeypatch):
    site.file.write_text(MARKER)
    ran = run("user dir app")
    assert ("use --cluster in place" in ran.err, clock.seconds()) == (True, 0)
    monkeypatch.setattr(VersionGate, "allows", lambda *_: False)
    assert "requires every member to run" in run("user dir app").err
    site.file.with_name("admin.password").unlink()
    assert run("user dir app").status == USAGE
    assert site.file.read_text() == MARKER


def test_node_without_users_is_not_taken_for_an_old_release(site, monkeypatch):
    status, plain = Client.status, {"users": None, "users_revision": None}
    monkeypatch.setattr(
        Client, "status", lambda *it, **named: status(*it, **named) | plain
    )
    assert "old" in succeed("user --cluster --list --secure dir")


@pytest.mark.parametrize(("timeout", "seconds"), [(1, 1), (60, 2)])
def test_silent_node_delays_an_edit_of_the_file_only_briefly(
    site, monkeypatch, timeout, seconds
):
    status = Mock(side_effect=Unavailable("timed out"))
    monkeypatch.setattr(Client, "status", status)
    succeed(f"user dir app --timeout {timeout}")
    assert status.call_args.kwargs["timeout"] == seconds


def test_change_that_has_succeeded_needs_no_further_response(site, monkeypatch):
    put = places._Cluster._put

    def put_and_lose_the_node(*arguments):
        put(*arguments)
        monkeypatch.setattr(places._Cluster, "_get", Mock(side_effect=Unavailable("")))

    monkeypatch.setattr(places._Cluster, "_put", put_and_lose_the_node)
    assert site.knows(succeed("user dir app"))


@pytest.mark.parametrize(
    "line",
    [
        "user",
        "user --cluster",
        "user dir a --secure dir",
        "role dev",
        "role",
        "role --remove --secure dir",
        "role --remove dev read --secure dir",
        "role --list --secure missing",
    ],
)
def test_incomplete_command_line_is_refused(site, line):
    assert run(line).status == USAGE


def test_file_that_the_nodes_do_not_have_is_not_adopted(site, clock):
    add_user(site.file.parent, "uncopied", [])
    ran = run("user dir --remove old --timeout 60s")
    assert 60 < clock.seconds() < 62
    assert (ran.status, "copy the right one" in ran.err) == (FAILED, True)
    assert "old " in site.file.read_text()
    succeed("user --cluster --secure dir new")
    assert "differs from the file that the cluster" in run("user dir other").err
    assert "uncopied" in site.file.read_text()


def test_read_only_directory_stays_as_it_is(site, monkeypatch):
    def refuse(*_):
        raise OSError(30, "Read-only file system")

    monkeypatch.setattr("hraftd.security.directory.replacing", refuse)
    assert site.knows(succeed("user dir app"))
    assert run("user dir --remove old") == Ran(DONE, "", "")
    assert not site.knows(site.old)


def test_wrong_admin_password_is_no_reason_to_edit_the_file(site):
    site.file.with_name("admin.password").write_text("another long password\n")
    assert "rejected the password" in run("user dir --remove old").err
    assert "old " in site.file.read_text()


def test_cluster_with_an_older_member_keeps_its_files_and_refuses_roles(
    site, monkeypatch
):
    monkeypatch.setattr(VersionGate, "allows", lambda *_: False)
    assert "Copy dir" in run("user dir app read").err
    for line in ("user dir b deny:a", "user dir b admin", "role a read --secure dir"):
        assert "requires every member to run hraftd 3.0.0" in run(line).err
    assert len(succeed("user dir --list").splitlines()) == 2
    # Without a node, nothing is known about the members' versions.
    succeed(f"user dir b deny:a --endpoint 127.0.0.1:{free_port()}")
    assert "not every member is known" in run("user dir --remove app").err


def test_cluster_without_a_leader_keeps_its_files(site, monkeypatch):
    status = Client.status
    monkeypatch.setattr(
        Client, "status", lambda *it, **named: status(*it, **named) | {"leader": None}
    )
    assert "since the cluster has no leader" in run("user dir app read").err
    assert "app " in site.file.read_text()


def test_endpoints_of_different_clusters_are_refused(site, monkeypatch):
    other = f"127.0.0.1:{free_port()}"
    status = Client.status

    def status_of(client, address, **named):
        found = status(client, site.node.address, **named)
        return found | {"cluster": "another" if address == other else "one"}

    monkeypatch.setattr(Client, "status", status_of)
    ran = run(f"user dir app --endpoint {site.node.address},{other}")
    assert (ran.status, "different clusters" in ran.err) == (FAILED, True)
    assert "app" not in succeed("user dir --list")


def test_one_endpoint_that_denies_access_does_not_prevent_a_change(site, monkeypatch):
    other = f"127.0.0.1:{free_port()}"
    status = Client.status

    def status_of(client, address=None, **named):
        if address == other:
            raise NotAuthenticated("wrong password", 401, code="not_authenticated")
        return status(client, address, **named)

    monkeypatch.setattr(Client, "status", status_of)
    assert run(f"user dir app --endpoint {other}").status == FAILED
    assert site.knows(succeed(f"user dir app --endpoint {site.node.address},{other}"))


def test_directory_with_only_the_users_can_be_edited(site):
    site.file.with_name("admin.password").unlink()
    assert "Only the file has changed" in run("user dir --remove old").err
    assert "old " not in site.file.read_text()


def test_directory_without_the_users_can_change_those_of_the_cluster(site):
    site.file.unlink()
    assert site.knows(succeed("user --cluster app --secure dir"))
    assert not site.file.exists()
    assert run("user dir --remove app") == Ran(DONE, "", "")


def test_file_that_has_repeated_the_clusters_change_is_marked(site):
    succeed("user dir --set-rights old write")
    adopted = site.file.with_suffix(".old").read_text()
    site.file.write_text(adopted.replace(" read\n", " write\n"), newline="")
    assert run("user dir app").err == ""
    assert site.file.read_text() == MARKER


def test_edit_that_changes_nothing_does_not_adopt_the_file(site):
    before = site.file.read_text()
    succeed("user dir --set-rights old read")
    assert site.file.read_text() == before
    with Client(site.node.address, secure="dir") as client:
        assert client.status()["users_revision"] == 0


def test_terminal_is_told_the_next_steps_of_a_rotation(site):
    told = run("user dir --rotate old", Terminal).err
    assert "The cluster keeps its users now" in told
    assert "run: hraftd user dir --remove-old old" in told
    assert run("user dir --rotate old").err == ""


def test_second_password_is_pointed_out_except_in_json(site):
    assert run("user dir app").err == ""
    assert "has its own rights (none)" in run("user dir app read").err
    assert run("user dir app read --json").err == ""


def test_certificate_that_may_be_valid_keeps_its_files(site, monkeypatch):
    def put(*_):
        raise OutcomeUnknown("the response was lost")

    monkeypatch.setattr(places._Cluster, "_put", put)
    ran = run("user dir --cert old")
    assert (ran.status != DONE, ran.out) == (True, "")
    assert sorted(it.name for it in Path().glob("old.*")) == ["old.crt", "old.key"]


def test_change_gives_up_if_the_users_keep_changing(site, monkeypatch, clock):
    def put(*_):
        assert clock.seconds() <= 60
        clock.advance(25)
        raise PreconditionFailed("the users have changed", None)

    monkeypatch.setattr(places._Cluster, "_put", put)
    ran = run("user dir app --timeout 60s")
    assert (ran.status, ran.out, clock.seconds()) == (UNAVAILABLE, "", 75)


@pytest.mark.parametrize("is_own", [True, False], ids=["lost response", "rival"])
def test_conflict_is_resolved_without_repeating_or_losing_a_change(
    site, monkeypatch, is_own
):
    put = places._Cluster._put

    def put_after_another(cluster, version, text):
        monkeypatch.setattr(places._Cluster, "_put", put)
        if is_own:
            put(cluster, version, text)
        else:
            succeed("user --cluster --secure dir rival")
        with pytest.raises(PreconditionFailed) as conflict:
            put(cluster, version, text)
        raise conflict.value

    monkeypatch.setattr(places._Cluster, "_put", put_after_another)
    assert site.knows(succeed("user dir app"))
    names = [line.split()[0] for line in succeed("user dir --list").splitlines()]
    assert names == (["old", "app"] if is_own else ["old", "rival", "app"])


def test_removal_is_repeated_after_a_rival_has_changed_the_same_user(site, monkeypatch):
    put = places._Cluster._put

    def put_after_another(cluster, version, text):
        monkeypatch.setattr(places._Cluster, "_put", put)
        succeed("user dir --set-rights old write")
        put(cluster, version, text)

    monkeypatch.setattr(places._Cluster, "_put", put_after_another)
    succeed("user dir --remove old")
    assert not site.knows(site.old)
