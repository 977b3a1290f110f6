"""Starts the laws' clusters, and makes calls to etcd's API."""

from contextlib import contextmanager

from hraftd.common.tuning import DEFAULT_TUNING
from tests.tools.etcd_json import encoded
from tests.tools.virtual_cluster import VirtualCluster


@contextmanager
def running(directory, names, tuning=DEFAULT_TUNING, prepare=lambda _: None):
    """Run a cluster that ``a`` leads, after ``prepare`` has been called with it."""
    directory.mkdir(exist_ok=True)
    cluster = VirtualCluster(directory, names)
    cluster.tuning = tuning
    prepare(cluster)
    try:
        cluster.boot()
        cluster.elect("a")
        yield cluster
    finally:
        cluster.kill("".join(cluster.nodes))


def log_in(cluster, name, password):
    """Return the headers of an etcd user's requests."""
    reply = cluster.succeed(*etcd("auth/authenticate", name=name, password=password))
    return {"Authorization": reply.content["token"]}


def enable_authentication(cluster):
    """Return the headers of root's requests."""
    cluster.succeed(*etcd("auth/user/add", name="root", password="secret"))
    cluster.succeed(*etcd("auth/user/grant", user="root", role="root"))
    cluster.succeed(*etcd("auth/enable"))
    return log_in(cluster, "root", "secret")


def etcd(method, headers=None, **fields):
    """Return the request line, the body and the headers of a call to etcd's API."""
    return f"POST /v3/{method}", encoded(fields), headers or {}
