"""A cluster whose members are changed through etcd's API."""

import json
from typing import Any

from tests.tools.servers import member
from tests.tools.site_cluster import SiteCluster

ADD, PROMOTE = "cluster/member/add", "cluster/member/promote"
REMOVE, UPDATE = "cluster/member/remove", "cluster/member/update"
LIST, MOVE = "cluster/member/list", "maintenance/transfer-leadership"


def url_of(name: str) -> str:
    return f"http://{member(name).raft}"


class Members(SiteCluster):
    """A cluster that begins with the voters ``a``, ``b`` and ``c``."""

    def call(self, node: str, method: str, **fields: object) -> Any:
        return self.ask(node, "POST", f"/v3/{method}", json.dumps(fields).encode()).json

    def listed(self, node: str) -> dict[str, tuple[str, str, bool]]:
        """Return the id, the name and whether it is a learner, for each peer URL."""
        return {
            it["peerURLs"][0]: (it["ID"], it.get("name", ""), "isLearner" in it)
            for it in self.call(node, LIST, linearizable=True)["members"]
        }

    def id_of(self, name: str, node: str = "a") -> str:
        return self.listed(node)[url_of(name)][0]

    def join(self, name: str, node: str, address: str = "") -> Any:
        """Start a server, and send the request with which it would join."""
        self.group.start(name)
        self.serve(name)
        me = member(name)
        body = json.dumps({"id": name, "addr": address or me.raft, "http": me.http})
        return self.ask(node, "POST", "/join?forward", body.encode())

    def settle(self) -> None:
        self.group.clock.advance(3)
