"""What a node tells a client that sends ``Hraftd-If-Cluster``."""

import pytest

from tests.web import ScriptedServer, ask
from tests.web.secure import SecureNodes

pytestmark = pytest.mark.medium


@pytest.mark.parametrize("cluster", ["*", "another"])
@pytest.mark.parametrize(
    ("line", "user", "is_told"),
    [
        ("GET /key/app%2Fk", "app", True),
        ("GET /key/app%2Fk", None, False),
        ("GET /key/public%2Fk", None, False),
        ("GET /healthz", None, False),
    ],
)
def test_only_an_authenticated_user_learns_the_members(
    cluster: str, line: str, user: str | None, is_told: bool
) -> None:
    nodes = SecureNodes(app="write:app/", anyone="read:public/")
    answer = nodes.ask(line, user, "", f"Hraftd-If-Cluster: {cluster}")
    [member] = nodes.nodes[0].server.configuration.servers
    assert answer.headers.get("Hraftd-Members") == (member.http if is_told else None)


@pytest.mark.parametrize("user", ["app", None])
@pytest.mark.parametrize("is_ours", [True, False])
def test_only_the_clients_own_cluster_denies_access(user, is_ours):
    nodes = SecureNodes(app="write:app/")
    cluster = nodes.nodes[0].server.cluster_id if is_ours else "another"
    answer = nodes.ask("GET /key/secret", user, "", f"Hraftd-If-Cluster: {cluster}")
    assert answer.code in ((401, 403) if is_ours else (409,))


def test_node_without_users_names_its_cluster_and_its_members_to_anyone():
    server = ScriptedServer()
    answer = ask(server, ("GET", "/healthz", None, {"Hraftd-If-Cluster": "*"}))
    assert answer.headers["Hraftd-Cluster"] == server.cluster_id
    members = [it.http for it in server.configuration.servers]
    assert answer.headers["Hraftd-Members"].split() == members


@pytest.mark.parametrize("line", ["GET /key/k", "GET /healthz"])
@pytest.mark.parametrize(("ours", "is_refused"), [("ours", True), (None, False)])
def test_only_a_node_of_another_cluster_refuses_a_request(line, ours, is_refused):
    sent = *line.split(), None, {"Hraftd-If-Cluster": "another"}
    answer = ask(ScriptedServer(cluster_id=ours), sent)
    assert (answer.json.get("code") == "wrong_cluster") == is_refused
    assert answer.code != 500
