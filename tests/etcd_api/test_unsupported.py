"""The advice for calls that hraftd lacks, and the warning after ``auth enable``."""

from typing import Any

import pytest
from twisted.internet.task import Clock
from twisted.logger import capturedLogs, formatEvent

from tests.etcd_api.grpc import Client
from tests.tools.grpc_codes import Code
from tests.web import Browser, OneNode
from tests.web.secure import SecureNodes

OFF = "authentication is off"


@pytest.mark.parametrize("is_grpc", [False, True])
def test_request_to_enable_authentication_leaves_a_warning(is_grpc: bool) -> None:
    """Only a node with etcd's flags has etcd's users."""
    node, advice = OneNode(Clock()), "hraftd secure"
    client, browser = Client(node), Browser(node.site, node.clock)

    def ask(method: str, path: str) -> Any:
        answer = browser.start(method, path, b"{}" if method == "POST" else b"")
        browser.network.settle(0.0, 0.025)
        return answer.result.json

    def refusal(grpc: str, path: str) -> str:
        if is_grpc:
            code, text = client.call(grpc).status
        else:
            content = ask("POST", f"/v3/{path}")
            code, text = content["code"], content["message"]
        assert code == Code.UNIMPLEMENTED
        return text

    assert refusal("Auth/UserAdd", "auth/user/add").endswith("hraftd user")
    assert ask("GET", "/status")["weaknesses"] == []
    with capturedLogs() as events:
        for _ in range(3):
            assert refusal("Auth/AuthEnable", "auth/enable").endswith(advice)
    [warning] = ask("GET", "/status")["weaknesses"]
    assert warning.startswith(OFF)
    assert warning.endswith(advice)
    assert [*map(formatEvent, events)].count(warning) == 1
    assert "errors" not in ask("POST", "/v3/maintenance/status")


@pytest.mark.parametrize("insecure_too", [False, True])
def test_secure_node_warns_only_if_users_are_optional(insecure_too: bool) -> None:
    nodes = SecureNodes(insecure_too=insecure_too)
    assert nodes.ask("POST /v3/auth/enable", "admin", "{}").code == 501
    warnings = str(nodes.ask("GET /status", "admin").json["weaknesses"])
    assert (OFF in warnings) == ("--insecure-too" in warnings) == insecure_too
