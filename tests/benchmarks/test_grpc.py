"""What the gRPC load generator does to etcd, and which responses it counts."""

import shutil
import socket
from base64 import b64decode, b64encode
from contextlib import closing
from typing import TYPE_CHECKING, Any

import pytest

from benchmarks import grpc
from benchmarks.asking import TlsPort, Unanswered, ask
from benchmarks.grpc import INSTALL, WATCHES, run_grpc, why_no_grpc
from benchmarks.measurements import Setting, Trial
from benchmarks.requests import PAGE_KEYS, Keys, Kind, Workload, key_name
from benchmarks.systems.etcd import Etcd, current_revision
from benchmarks.systems.hraftd import Hraftd

if TYPE_CHECKING:
    from pathlib import Path

    from benchmarks.wrk import Result

needs_grpc = pytest.mark.skipif(why_no_grpc() is not None, reason=INSTALL)
needs_etcd = pytest.mark.skipif(shutil.which("etcd") is None, reason="install etcd")

CLIENTS = 4

PREFIXES = Kind.RANGE, Kind.COUNT


@pytest.mark.parametrize("has_go", [False, True])
@pytest.mark.parametrize("has_library", [False, True])
def test_grpc_load_needs_both_go_and_its_grpc_library(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, has_go: bool, has_library: bool
) -> None:
    monkeypatch.setattr(grpc, "GOPATH", tmp_path)
    monkeypatch.setattr(shutil, "which", lambda name: name if has_go else None)
    if has_library:
        (tmp_path / "src" / "google.golang.org" / "grpc").mkdir(parents=True)
    assert why_no_grpc() == (None if has_go and has_library else INSTALL)


def load(port: int, kind: Kind, value: str = "") -> Result:
    """Send requests for ten keys for a second."""
    return run_grpc(port, Workload(kind, CLIENTS, 1, Keys(10), value))


def stored(port: int) -> list[dict[str, Any]]:
    first, end = (b64encode(key).decode() for key in (b"key", b"kez"))
    response = ask(port, "POST", "/v3/kv/range", {"key": first, "range_end": end})
    return list(response.get("kvs", ()))


def values(port: int) -> dict[str, bytes]:
    return {
        b64decode(pair["key"]).decode(): b64decode(pair["value"])
        for pair in stored(port)
    }


def puts_so_far(port: int) -> int:
    return sum(int(pair["version"]) for pair in stored(port))


@pytest.mark.release
@needs_grpc
@needs_etcd
def test_updates_and_events_on_a_secure_cluster_match_its_writes(
    tmp_path: Path,
) -> None:
    with Etcd(has_tls=True, has_user=True).cluster(tmp_path) as cluster:
        cluster.start(1)
        port = cluster.until_led().http
        assert isinstance(port, TlsPort)
        with pytest.raises(Unanswered, match="user name is empty"):
            stored(TlsPort(port, port.context))

        events = load(port, Kind.WATCH, "a").good
        before = puts_so_far(port)
        assert events == WATCHES * before > 0

        result = load(port, Kind.UPDATE, "b")
        assert result.errors == 0
        assert set(values(port).values()) == {b"b"}
        # Each client may leave a request in flight.
        assert 0 <= puts_so_far(port) - before - result.good <= CLIENTS


@pytest.mark.release
@needs_grpc
@needs_etcd
def test_only_requests_that_take_effect_count_as_successful(tmp_path: Path) -> None:
    names = [key_name(number) for number in range(10)]
    with Etcd().cluster(tmp_path) as cluster:
        cluster.start(2)
        port = cluster.until_led().http
        for kind in (Kind.LOCAL_READ, Kind.LIST, Kind.TRANSACTION, *PREFIXES):
            result = load(port, kind)
            assert result.good == 0 < result.bad

        assert load(port, Kind.CREATE, "a").good == 10
        assert values(port) == dict.fromkeys(names, b"a")
        assert load(port, Kind.TRANSACTION, "b").errors == 0
        assert values(port) == dict.fromkeys(names, b"b")
        assert load(port, Kind.DELETE).good == 10
        assert values(port) == {}
        assert load(port, Kind.PUT_WITH_TTL, "c").errors == 0
        assert ["lease" in pair for pair in stored(port)] == [True] * 10
        assert load(port, Kind.LINEARIZABLE_READ).good > 0
        for kind in (Kind.RENEW, Kind.PAGES, *PREFIXES):
            result = load(port, kind, "c")
            assert result.good > 0 == result.errors
        before = stored(port)
        result = load(port, Kind.PAGES_WITH_WRITES, "c")
        assert result.good > 0 == result.errors
        assert stored(port) != before

        # Without a majority, only serializable reads are answered.
        for node in cluster.nodes:
            if node.http != port:
                node.child.kill()
        for kind in (Kind.LOCAL_READ, Kind.LIST):
            result = load(port, kind)
            assert result.good > 0 == result.bad
        assert load(port, Kind.LINEARIZABLE_READ).good == 0


@pytest.mark.release
@needs_grpc
@needs_etcd
def test_loads_that_defeat_caches_use_each_key_once(tmp_path: Path) -> None:
    setting = Setting(nodes=1, keys=200, is_binary=True)
    with setting.cluster(Etcd(), Trial(1, tmp_path)) as cluster:
        port = cluster.until_led().http
        [value] = set(values(port).values())
        assert len(value) == setting.value_bytes
        assert value.decode(errors="ignore").encode() != value
        first = current_revision(port) + 1

        def count(kind: Kind) -> int:
            keys = Keys(setting.keys)
            workload = Workload(kind, CLIENTS, 30, keys, setting.value, revision=first)
            return run_grpc(port, workload).good

        assert count(Kind.RANGE_ONCE) == setting.keys / PAGE_KEYS
        assert count(Kind.PUT_ONCE) == count(Kind.REPLAY) == setting.keys
        assert {pair["version"] for pair in stored(port)} == {"2"}
        assert set(values(port).values()) == {value}


@pytest.mark.release
@needs_grpc
def test_a_single_client_spreads_its_calls_evenly_over_the_nodes(
    tmp_path: Path,
) -> None:
    """Each node is a cluster of its own, so it stores only the puts that it got."""
    setting, trial = Setting(nodes=1, keys=1), Trial(1, tmp_path)
    with (
        setting.cluster(Hraftd(), trial) as first,
        setting.cluster(Hraftd(), trial) as second,
    ):
        port, other = first.nodes[0].http, second.nodes[0].http
        workload = Workload(Kind.PUT, 1, 1, Keys(10), "a", other_ports=(other,))
        result = run_grpc(port, workload)
        assert result.good > 2
        for each in (port, other):
            assert puts_so_far(each) == pytest.approx(result.good / 2, abs=1)


@pytest.mark.release
@needs_grpc
def test_grpc_load_fails_if_the_connection_is_refused() -> None:
    with closing(socket.socket()) as deaf:
        deaf.bind(("127.0.0.1", 0))
        with pytest.raises(ValueError, match=r"unable to connect.* connection refused"):
            load(deaf.getsockname()[1], Kind.WRITE)
