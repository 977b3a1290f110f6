"""
Every form of an election.

Each returns once there is a leader in a later term. Probes show that a crash and a
partition leave every follower without a leader for a while.
"""

import shutil
from contextlib import contextmanager

from hraftd.server.health import Health
from tests.laws.probes import probing


@contextmanager
def _election(cluster, *, has_outage):
    """Provide the leader's name, and wait for a leader in a later term."""
    old = cluster.leader
    term = cluster.nodes[old].server.consensus.current_term
    followers = [it.server for name, it in cluster.nodes.items() if name != old]

    def has_new_leader():
        core = cluster.leader and cluster.nodes[cluster.leader].server.consensus
        return core and core.current_term > term and all(map(_has_leader, followers))

    def finds_no_leader(server):
        return lambda health: health is server.health and not _has_leader(server)

    with probing() as probes:
        if has_outage:
            outages = {
                f"{it.server_id} without a leader": finds_no_leader(it)
                for it in followers
            }
            probes.watch(Health, "tick", outages)
        yield old
        cluster.until(has_new_leader, step=0.01)


def _has_leader(server):
    return server.consensus.leader_id is not None


def _until_leader_is_missed(cluster, old):
    for name, node in cluster.nodes.items():
        if name != old:
            core = node.server.consensus
            cluster.until(lambda core=core: core.leader_id != old, step=0.01)


def transfer(cluster):
    with _election(cluster, has_outage=False) as old:
        cluster.elect("b" if old == "a" else "a")


def stop(cluster):
    with _election(cluster, has_outage=False) as old:
        stopped = cluster.stop(old)
        cluster.until(lambda: stopped.called, step=0.01)
        cluster.kill(old)
        cluster.start(old)


def crash(cluster):
    with _election(cluster, has_outage=True) as old:
        cluster.kill(old)
        _until_leader_is_missed(cluster, old)
        cluster.start(old)


def partition(cluster):
    with _election(cluster, has_outage=True) as old:
        for link in cluster.links(old):
            cluster.network.block(link)
        _until_leader_is_missed(cluster, old)
        cluster.until(lambda: not cluster.nodes[old].server.leads, step=0.01)
        for link in cluster.links(old):
            cluster.network.unblock(link)


def forced_removal(cluster):
    """Remove the leader, which stays away until :func:`replace_removed` is called."""
    with _election(cluster, has_outage=False) as old:
        cluster.succeed(f"DELETE /nodes/{old}?force&forward", name=old)
    cluster.kill(old)


def replace_removed(cluster):
    for name in sorted(set(cluster.names) - cluster.nodes.keys()):
        shutil.rmtree(cluster.directory / name)
        cluster.start(name, initial_cluster_state="existing")
        cluster.until_published()


FORMS = transfer, stop, crash, partition, forced_removal

#: The forms in which the cluster is without a leader for only a few milliseconds.
SEAMLESS = transfer, stop, forced_removal
