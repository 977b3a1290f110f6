"""A cluster whose members speak different versions."""

from hraftd.common.releases import PeerVersion
from hraftd.node.gateway.gateway import Gateway
from hraftd.node.gateway.writes import version_gate
from hraftd.node.gateway.writes.version_gate import VersionGate
from hraftd.node.kv.commands import BATCH_VERSION, FIRST_VERSION
from tests.gateway.batching import BatchingTestCase
from tests.tools.sites import build_gateway


class GatedCluster(BatchingTestCase):
    """A cluster in which the test decides which versions the members speak."""

    def setUp(self) -> None:
        # The existing versions stand in for those that come after the baseline.
        self.patch(version_gate, "BASELINE_VERSION", FIRST_VERSION)
        #: What each node knows of the others' wire versions.
        self.seen = {name: dict.fromkeys("abc", BATCH_VERSION) for name in "abc"}
        self.gates: dict[str, VersionGate] = {}
        super().setUp()

    def serve(self, name: str) -> Gateway:
        running = self.group.machines[name].running
        server, store = running.server, running.store
        gate = self.gates[name] = VersionGate(
            server, store, lambda peer: PeerVersion(self.seen[name].get(peer) or 0)
        )
        return build_gateway(server, store, running.clock, gate=gate)
