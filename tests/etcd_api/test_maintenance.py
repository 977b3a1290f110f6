"""Health, alarms, compaction and the former path prefix."""

from typing import TYPE_CHECKING

import pytest

from tests.etcd_api import WithNode, b64, kv
from tests.tools.grpc_codes import Code
from tests.tools.site_cluster import SiteCluster

if TYPE_CHECKING:
    from tests.web import Answer


class MaintenanceTests(WithNode):
    def send(self, method: str, path: str, body: bytes = b"") -> Answer:
        pending = self.browser.start(method, path, body)
        self.browser.network.settle(0.0, 0.025, 0.025)
        return self.successResultOf(pending)

    def test_health(self) -> None:
        for query in ("", "?serializable=false&exclude=NOSPACE"):
            answer = self.send("GET", f"/health{query}")
            assert (answer.code, answer.body) == (200, b'{"health":"true","reason":""}')
        assert self.send("POST", "/health").code == 405

    @pytest.mark.medium
    def test_isolated_node_is_healthy_only_if_serializable_is_set(self) -> None:
        cluster = SiteCluster()
        cluster.group.cut("c")
        cluster.group.clock.advance(5)
        answer = cluster.ask("c", "GET", "/health")
        assert answer.code == 503
        assert answer.body == b'{"health":"false","reason":"RAFT NO LEADER"}'
        assert cluster.ask("c", "GET", "/health?serializable=true").code == 200

    def test_request_may_have_no_body(self):
        answer = self.browser.start("POST", "/v3/maintenance/status")
        assert self.successResultOf(answer).code == 200

    def test_there_are_no_alarms(self) -> None:
        disarm = {"action": "DEACTIVATE", "memberID": str(2**64 - 1), "alarm": 1}
        for fields in ({}, {"action": 0, "memberID": 0, "alarm": "NONE"}, disarm):
            assert self.response_to("maintenance/alarm", **fields) == {}
        assert self.ask("maintenance/alarm", action="ACTIVATE").code == 501

    def test_status_has_the_fields_of_etcd_3_6(self) -> None:
        for limit, reported in (5e6, 5_000_000), (float("inf"), 2**63 - 1):
            self.node.gateway.quota.limit = lambda limit=limit: limit
            status = self.response_to("maintenance/status")
            assert status["dbSizeQuota"] == str(reported)
        assert (status["version"], status["storageVersion"]) == ("3.6.5", "3.6.0")

    def test_full_disk_is_an_alarm_and_an_error(self) -> None:
        self.node.server.health.free_disk_bytes = 0
        status = self.ask("maintenance/status").json
        member = status["header"]["member_id"]
        assert status["errors"] == [f"memberID:{member} alarm:NOSPACE "]
        alarms = self.response_to("maintenance/alarm")["alarms"]
        assert alarms == [{"memberID": member, "alarm": "NOSPACE"}]
        assert self.ask("maintenance/alarm", action="DEACTIVATE").code == 412
        health = b'{"health":"false","reason":"ALARM NOSPACE"}'
        assert self.send("GET", "/health").body == health

    def test_errors_have_no_spaces_between_their_fields(self) -> None:
        text = b'"etcdserver: requested lease not found"'
        expected = b'{"error":%b,"message":%b,"code":5}\n' % (text, text)
        assert self.ask("lease/revoke", ID=5).body == expected

    def test_database_size_follows_the_data(self) -> None:
        size = 50_000
        self.ask("kv/put", **kv("a", "v" * size))
        assert size < int(self.response_to("maintenance/status")["dbSize"]) < 2 * size

    def test_compaction_checks_the_revision_and_changes_nothing(self) -> None:
        revision = int(self.ask("kv/put", **kv("a")).json["header"]["revision"])
        assert self.response_to("kv/compaction", revision=revision, physical=True) == {}
        assert self.response_to("kv/range", key=b64("a"), revision=revision)["kvs"]
        for wrong, reason in ((revision + 99, "future"), (-1, "compacted")):
            answer = self.ask("kv/compaction", revision=wrong)
            assert (answer.code, answer.json["code"]) == (400, Code.OUT_OF_RANGE)
            assert reason in answer.json["message"]

    def test_v3beta_is_the_same_as_v3(self) -> None:
        assert self.send("POST", "/v3beta/kv/put", b'{"key": "YQ=="}').code == 200
        assert self.response_to("kv/range", key=b64("a"))["kvs"]
        assert (
            self.send("POST", "/v3beta/kv/put", b"{").json["code"]
            == Code.INVALID_ARGUMENT
        )

    def test_requests_are_counted_by_route(self) -> None:
        self.send("GET", "/health")
        self.send("POST", "/v3beta/maintenance/alarm")
        self.send("POST", "/v3/kv/compaction")
        metrics = self.send("GET", "/metrics").body.decode()
        for route in ("/health", "/v3/maintenance/alarm", "/v3/kv/compaction"):
            assert f'route="{route}"' in metrics
