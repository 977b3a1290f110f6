"""Which conformance tasks a schedule has."""

from __future__ import annotations

from random import Random
from typing import TYPE_CHECKING

from hraftd.simulator.whole.users.conformance.client_keys import use_client
from hraftd.simulator.whole.users.conformance.coordination import coordinate
from hraftd.simulator.whole.users.conformance.etcd_keys import use_etcd_api
from hraftd.simulator.whole.users.conformance.http_keys import use_http_api
from hraftd.simulator.whole.users.conformance.monitoring import monitor
from hraftd.simulator.whole.users.conformance.rounds import play_rounds

if TYPE_CHECKING:
    from hraftd.simulator.whole.users.conformance.rounds import Play
    from hraftd.simulator.whole.users.user import User

#: Each task, and the share of the schedules that have it.
TASKS: dict[str, tuple[Play, float]] = {
    "http_api": (use_http_api, 0.3),
    "etcd_api": (use_etcd_api, 0.25),
    "client": (use_client, 0.25),
    "coordination": (coordinate, 0.25),
    "monitoring": (monitor, 0.15),
}


def start_conformance_tasks(user: User, rng: Random) -> None:
    for name, (play, share) in TASKS.items():
        own_rng = Random(rng.getrandbits(64))
        who = f"{user.name}.{name}"
        if own_rng.random() < share:
            user.start(who, play_rounds(user, who, own_rng, play))
