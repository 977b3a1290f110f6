"""A node enforces the limits that ``hraftd-etcd`` takes from etcd's flags."""

import pytest

from hraftd.node.gateway.limits import Limits
from tests.etcd_api import b64
from tests.etcd_api.auth import QUICK, EtcdNode

READ = {"request_range": {"key": b64("a")}}
COMPARE = {"key": b64("a"), "version": 0}


@pytest.mark.parametrize(
    ("txn", "status"),
    [
        ({"compare": [COMPARE] * 3, "success": [READ] * 3, "failure": [READ] * 3}, 200),
        ({"compare": [COMPARE] * 4}, 400),
        ({"success": [READ] * 4}, 400),
        ({"failure": [READ] * 4}, 400),
        ({"failure": [{"request_txn": {"success": [READ] * 2}}]}, 200),
        ({"failure": [{"request_txn": {"success": [READ] * 3}}]}, 400),
    ],
)
def test_each_list_of_a_transaction_is_limited(txn, status):
    answer = EtcdNode(limits=Limits(max_etcd_list=3)).call(None, "kv/txn", **txn)
    assert answer.code == status
    assert (b"too many operations" in answer.body) == (status == 400)


@pytest.mark.parametrize(("spare", "status"), [(0, 200), (-1, 400)])
def test_limit_on_a_request_covers_all_of_its_keys_and_values(spare, status):
    puts = [{"key": b64(key), "value": b64("value")} for key in "ab"]
    size = len("a" + "value")
    node = EtcdNode(limits=Limits(max_etcd_write_bytes=size + spare))
    assert node.call(None, "kv/put", **puts[0]).code == status
    # Like etcd, a node limits only writes.
    assert node.call(None, "kv/txn", success=[READ] * 2 * size).code == 200
    node = EtcdNode(limits=Limits(max_etcd_write_bytes=2 * size + spare))
    both = [{"request_put": put} for put in puts]
    assert node.call(None, "kv/txn", success=both).code == status


@pytest.mark.parametrize(("given", "cost"), [(1, QUICK.bcrypt_cost), (5, 5)])
def test_bcrypt_cost_is_raised_but_never_lowered(given, cost):
    node = EtcdNode(limits=Limits(min_bcrypt_cost=given))
    node.add_user("app")
    assert node.store.accounts.users["app"].password_hash.startswith(f"$2a$0{cost}$")


@pytest.mark.parametrize(("count", "status"), [(3, 200), (4, 400)])
def test_transaction_may_have_as_many_operations_as_the_limit(count, status):
    node = EtcdNode(limits=Limits(max_operations=3))
    assert node.call(None, "kv/txn", success=[READ] * count).code == status
