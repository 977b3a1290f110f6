"""
The facts of etcd's protocol: its methods, and the numbers and types of its fields.

Fields have the names of the JSON API. Messages with the same fields share one entry,
since a message's name is never sent. Enumerations in requests are plain numbers, which
:mod:`hraftd.node.kv.etcd.requests` accepts.
"""

from __future__ import annotations

from typing import NamedTuple


class Field(NamedTuple):
    """A field of a message."""

    number: int
    name: str
    #: A scalar type, or the name of an enumeration or a message.
    kind: str
    is_repeated: bool


class Method(NamedTuple):
    """A gRPC method."""

    #: The equivalent path of the JSON API, without and with ``/v3/``.
    name: str
    path: bytes
    request: str
    response: str


def _method(name: str, request: str, response: str) -> Method:
    return Method(name, f"/v3/{name}".encode(), request, response)


def _fields(*groups: str) -> list[Field]:
    """Parse fields of the form ``number name type``, where ``*`` marks a list."""
    fields = (each.split() for group in groups for each in group.split(","))
    return [
        Field(int(number), name, kind.lstrip("*"), kind.startswith("*"))
        for number, name, kind in fields
    ]


_KEYS = "1 key bytes, 2 range_end bytes"
_HEADER = "1 header Header"

ENUMS = {
    "EventType": ("PUT", "DELETE"),
    "AlarmType": ("NONE", "NOSPACE", "CORRUPT"),
    "AccessType": ("READ", "WRITE", "READWRITE"),
}

MESSAGES = {
    "Empty": _fields(),
    "Header": _fields(
        "1 cluster_id uint64, 2 member_id uint64, 3 revision int64, 4 raft_term uint64"
    ),
    "HeaderResponse": _fields(_HEADER),
    # Keys.
    "KeyValue": _fields(
        "1 key bytes, 2 create_revision int64, 3 mod_revision int64",
        "4 version int64, 5 value bytes, 6 lease int64",
    ),
    "Range": _fields(
        _KEYS,
        "3 limit int64, 4 revision int64, 5 sort_order int64, 6 sort_target int64",
        "7 serializable bool, 8 keys_only bool, 9 count_only bool",
        "10 min_mod_revision int64, 11 max_mod_revision int64",
        "12 min_create_revision int64, 13 max_create_revision int64",
    ),
    "RangeResponse": _fields(_HEADER, "2 kvs *KeyValue, 3 more bool, 4 count int64"),
    "Put": _fields(
        "1 key bytes, 2 value bytes, 3 lease int64, 4 prev_kv bool",
        "5 ignore_value bool, 6 ignore_lease bool",
    ),
    "PutResponse": _fields(_HEADER, "2 prev_kv KeyValue"),
    "Delete": _fields(_KEYS, "3 prev_kv bool"),
    "DeleteResponse": _fields(_HEADER, "2 deleted int64, 3 prev_kvs *KeyValue"),
    "Compare": _fields(
        "1 result int64, 2 target int64, 3 key bytes, 4 version int64",
        "5 create_revision int64, 6 mod_revision int64, 7 value bytes, 8 lease int64",
        "64 range_end bytes",
    ),
    "Operation": _fields(
        "1 request_range Range, 2 request_put Put",
        "3 request_delete_range Delete, 4 request_txn Txn",
    ),
    "OperationResponse": _fields(
        "1 response_range RangeResponse, 2 response_put PutResponse",
        "3 response_delete_range DeleteResponse, 4 response_txn TxnResponse",
    ),
    "Txn": _fields("1 compare *Compare, 2 success *Operation, 3 failure *Operation"),
    "TxnResponse": _fields(_HEADER, "2 succeeded bool, 3 responses *OperationResponse"),
    "Compaction": _fields("1 revision int64, 2 physical bool"),
    # Leases.
    "Grant": _fields("1 TTL int64, 2 ID int64"),
    "Lease": _fields("1 ID int64"),
    "TimeToLive": _fields("1 ID int64, 2 keys bool"),
    "LeaseResponse": _fields(_HEADER, "2 ID int64, 3 TTL int64"),
    "TimeToLiveResponse": _fields(
        _HEADER, "2 ID int64, 3 TTL int64, 4 grantedTTL int64, 5 keys *bytes"
    ),
    "LeasesResponse": _fields(_HEADER, "2 leases *Lease"),
    # Watches.
    "WatchCreation": _fields(
        _KEYS,
        "3 start_revision int64, 4 progress_notify bool, 5 filters *int64",
        "6 prev_kv bool, 7 watch_id int64, 8 fragment bool",
    ),
    "WatchCancellation": _fields("1 watch_id int64"),
    "Watch": _fields(
        "1 create_request WatchCreation, 2 cancel_request WatchCancellation",
        "3 progress_request Empty",
    ),
    "Event": _fields("1 type EventType, 2 kv KeyValue, 3 prev_kv KeyValue"),
    "WatchResponse": _fields(
        _HEADER,
        "2 watch_id int64, 3 created bool, 4 canceled bool",
        "5 compact_revision int64, 6 cancel_reason string, 7 fragment bool",
        "11 events *Event",
    ),
    # Locks and elections.
    "Named": _fields("1 name bytes"),
    "Lock": _fields("1 name bytes, 2 lease int64"),
    "LockResponse": _fields(_HEADER, "2 key bytes"),
    "Unlock": _fields("1 key bytes"),
    "Campaign": _fields("1 name bytes, 2 lease int64, 3 value bytes"),
    "LeaderKey": _fields("1 name bytes, 2 key bytes, 3 rev int64, 4 lease int64"),
    "CampaignResponse": _fields(_HEADER, "2 leader LeaderKey"),
    "Proclaim": _fields("1 leader LeaderKey, 2 value bytes"),
    "Resign": _fields("1 leader LeaderKey"),
    "LeaderResponse": _fields(_HEADER, "2 kv KeyValue"),
    # The cluster.
    "MemberList": _fields("1 linearizable bool"),
    "Member": _fields(
        "1 ID uint64, 2 name string, 3 peerURLs *string, 4 clientURLs *string",
        "5 isLearner bool",
    ),
    "MembersResponse": _fields(_HEADER, "2 members *Member"),
    "MemberAdd": _fields("1 peerURLs *string, 2 isLearner bool"),
    "MemberAddResponse": _fields(_HEADER, "2 member Member, 3 members *Member"),
    "MemberChange": _fields("1 ID uint64, 2 peerURLs *string"),
    "MoveLeader": _fields("1 targetID uint64"),
    "StatusResponse": _fields(
        _HEADER,
        "2 version string, 3 dbSize int64, 4 leader uint64, 5 raftIndex uint64",
        "6 raftTerm uint64, 7 raftAppliedIndex uint64, 8 errors *string",
        "9 dbSizeInUse int64, 10 isLearner bool, 11 storageVersion string",
        "12 dbSizeQuota int64",
    ),
    "Hash": _fields("1 revision int64"),
    "HashResponse": _fields(
        _HEADER, "2 hash uint64, 3 compact_revision int64, 4 hash_revision int64"
    ),
    "Alarm": _fields("1 action int64, 2 memberID uint64, 3 alarm int64"),
    "ActiveAlarm": _fields("1 memberID uint64, 2 alarm AlarmType"),
    "AlarmResponse": _fields(_HEADER, "2 alarms *ActiveAlarm"),
    # Users and roles.
    "AuthStatusResponse": _fields(_HEADER, "2 enabled bool, 3 authRevision uint64"),
    "Authenticate": _fields("1 name string, 2 password string"),
    "AuthenticateResponse": _fields(_HEADER, "2 token string"),
    "UserOptions": _fields("1 no_password bool"),
    "UserAdd": _fields("1 name string, 2 password string, 3 options UserOptions"),
    "UserPassword": _fields(
        "1 name string, 2 password string, 3 hashedPassword string"
    ),
    "UserGrant": _fields("1 user string, 2 role string"),
    "UserRevoke": _fields("1 name string, 2 role string"),
    "Name": _fields("1 name string"),
    "Role": _fields("1 role string"),
    "GrantedPermission": _fields("1 permType int64, 2 key bytes, 3 range_end bytes"),
    "Permission": _fields("1 permType AccessType, 2 key bytes, 3 range_end bytes"),
    "RoleGrant": _fields("1 name string, 2 perm GrantedPermission"),
    "RoleRevoke": _fields("1 role string, 2 key bytes, 3 range_end bytes"),
    "UsersResponse": _fields(_HEADER, "2 users *string"),
    "RolesResponse": _fields(_HEADER, "2 roles *string"),
    "RoleResponse": _fields(_HEADER, "2 perm *Permission"),
    # Snapshots, and what etcd's files hold besides keys.
    "SnapshotResponse": _fields(_HEADER, "2 remaining_bytes uint64, 3 blob bytes"),
    "StoredLease": _fields("1 ID int64, 2 TTL int64, 3 RemainingTTL int64"),
    "StoredUser": _fields(
        "1 name string, 2 password bytes, 3 roles *string, 4 options UserOptions"
    ),
    "StoredRole": _fields("1 name string, 2 perm *Permission"),
    "WalRecord": _fields("1 type int64, 3 data bytes"),
    "WalEntry": _fields("4 change WalMemberChange"),
    "WalMemberChange": _fields("4 member bytes"),
}

#: What the paths of etcd's main services begin with. :data:`METHODS` leaves it out.
PACKAGE = "/etcdserverpb."
#: The paths of the lock and election services.
_LOCK = "/v3lockpb.Lock"
_ELECT = "/v3electionpb.Election"

METHODS = {
    "KV/Range": _method("kv/range", "Range", "RangeResponse"),
    "KV/Put": _method("kv/put", "Put", "PutResponse"),
    "KV/DeleteRange": _method("kv/deleterange", "Delete", "DeleteResponse"),
    "KV/Txn": _method("kv/txn", "Txn", "TxnResponse"),
    "KV/Compact": _method("kv/compaction", "Compaction", "HeaderResponse"),
    "Watch/Watch": _method("watch", "Watch", "WatchResponse"),
    "Lease/LeaseGrant": _method("lease/grant", "Grant", "LeaseResponse"),
    "Lease/LeaseRevoke": _method("lease/revoke", "Lease", "HeaderResponse"),
    "Lease/LeaseKeepAlive": _method("lease/keepalive", "Lease", "LeaseResponse"),
    "Lease/LeaseTimeToLive": _method(
        "lease/timetolive", "TimeToLive", "TimeToLiveResponse"
    ),
    "Lease/LeaseLeases": _method("lease/leases", "Empty", "LeasesResponse"),
    "Cluster/MemberList": _method(
        "cluster/member/list", "MemberList", "MembersResponse"
    ),
    "Cluster/MemberAdd": _method(
        "cluster/member/add", "MemberAdd", "MemberAddResponse"
    ),
    "Cluster/MemberPromote": _method(
        "cluster/member/promote", "MemberChange", "MembersResponse"
    ),
    "Cluster/MemberRemove": _method(
        "cluster/member/remove", "MemberChange", "MembersResponse"
    ),
    "Cluster/MemberUpdate": _method(
        "cluster/member/update", "MemberChange", "MembersResponse"
    ),
    "Maintenance/MoveLeader": _method(
        "maintenance/transfer-leadership", "MoveLeader", "HeaderResponse"
    ),
    "Maintenance/Status": _method("maintenance/status", "Empty", "StatusResponse"),
    "Maintenance/HashKV": _method("maintenance/hashkv", "Hash", "HashResponse"),
    "Maintenance/Alarm": _method("maintenance/alarm", "Alarm", "AlarmResponse"),
    "Maintenance/Defragment": _method(
        "maintenance/defragment", "Empty", "HeaderResponse"
    ),
    "Maintenance/Snapshot": _method(
        "maintenance/snapshot", "Empty", "SnapshotResponse"
    ),
    "Auth/AuthStatus": _method("auth/status", "Empty", "AuthStatusResponse"),
    "Auth/Authenticate": _method(
        "auth/authenticate", "Authenticate", "AuthenticateResponse"
    ),
    "Auth/AuthEnable": _method("auth/enable", "Empty", "HeaderResponse"),
    "Auth/AuthDisable": _method("auth/disable", "Empty", "HeaderResponse"),
    "Auth/UserAdd": _method("auth/user/add", "UserAdd", "HeaderResponse"),
    "Auth/UserGet": _method("auth/user/get", "Name", "RolesResponse"),
    "Auth/UserList": _method("auth/user/list", "Empty", "UsersResponse"),
    "Auth/UserDelete": _method("auth/user/delete", "Name", "HeaderResponse"),
    "Auth/UserChangePassword": _method(
        "auth/user/changepw", "UserPassword", "HeaderResponse"
    ),
    "Auth/UserGrantRole": _method("auth/user/grant", "UserGrant", "HeaderResponse"),
    "Auth/UserRevokeRole": _method("auth/user/revoke", "UserRevoke", "HeaderResponse"),
    "Auth/RoleAdd": _method("auth/role/add", "Name", "HeaderResponse"),
    "Auth/RoleGet": _method("auth/role/get", "Role", "RoleResponse"),
    "Auth/RoleList": _method("auth/role/list", "Empty", "RolesResponse"),
    "Auth/RoleDelete": _method("auth/role/delete", "Role", "HeaderResponse"),
    "Auth/RoleGrantPermission": _method(
        "auth/role/grant", "RoleGrant", "HeaderResponse"
    ),
    "Auth/RoleRevokePermission": _method(
        "auth/role/revoke", "RoleRevoke", "HeaderResponse"
    ),
    f"{_LOCK}/Lock": _method("lock/lock", "Lock", "LockResponse"),
    f"{_LOCK}/Unlock": _method("lock/unlock", "Unlock", "HeaderResponse"),
    f"{_ELECT}/Campaign": _method("election/campaign", "Campaign", "CampaignResponse"),
    f"{_ELECT}/Proclaim": _method("election/proclaim", "Proclaim", "HeaderResponse"),
    f"{_ELECT}/Resign": _method("election/resign", "Resign", "HeaderResponse"),
    f"{_ELECT}/Leader": _method("election/leader", "Named", "LeaderResponse"),
    f"{_ELECT}/Observe": _method("election/observe", "Named", "LeaderResponse"),
}

#: Each method by its path in gRPC.
BY_PATH = {
    (name if name.startswith("/") else PACKAGE + name).encode(): method
    for name, method in METHODS.items()
}

HEALTH_CHECK = b"/grpc.health.v1.Health/Check"
HEALTH_WATCH = b"/grpc.health.v1.Health/Watch"

_STREAM_TYPES = {
    b"Watch/Watch": "bidi_stream",
    b"Lease/LeaseKeepAlive": "bidi_stream",
    b"Maintenance/Snapshot": "server_stream",
    b"Election/Observe": "server_stream",
    b"Health/Watch": "server_stream",
}

#: The type of each path that a node serves, as gRPC's metrics name it.
CALL_TYPES = {
    path: _STREAM_TYPES.get(path.rpartition(b".")[2], "unary")
    for path in (*BY_PATH, HEALTH_CHECK, HEALTH_WATCH)
}
