"""etcd's protobuf messages, built from tables of their fields instead of generated code.

`schema` explains the format of the tables. The messages have etcd's names and packages, in a
descriptor pool of their own, so they don't clash with another etcd client in the same process.
Enum fields are read and set as plain numbers.
"""

from __future__ import annotations

from typing import Any, Final

from google.protobuf.descriptor_pool import DescriptorPool
from google.protobuf.internal.enum_type_wrapper import EnumTypeWrapper
from google.protobuf.message_factory import GetMessageClass

from quorate.codecs.etcd.schema import ProtoFile, describe, repeated_fields

# Ranges of keys: etcd writes a single key without an end, and a missing bound as a zero byte.

FROM_KEY: Final = b"\0"
"""As the end of a range: no upper bound. As its start: no lower bound."""


def range_of(key: bytes, range_end: bytes) -> tuple[bytes, bytes | None]:
    """Convert etcd's key and range end to start and end: None for one key, empty for no bound."""
    if not range_end:
        return key, None
    return (b"" if key == FROM_KEY else key), (b"" if range_end == FROM_KEY else range_end)


def span_of(start: bytes, end: bytes | None) -> tuple[bytes, bytes]:
    """Convert start and end to etcd's key and range end, the reverse of `range_of`."""
    return (start, b"") if end is None else (start or FROM_KEY, end or FROM_KEY)


# Keys, watches and leases.
#
# Source: etcd's `api/mvccpb/kv.proto` and `api/etcdserverpb/rpc.proto` (3.5).

VALUES: Final = ProtoFile(
    path="etcd/api/mvccpb/kv.proto",
    package="mvccpb",
    enums={"Event.EventType": "PUT DELETE"},
    messages={
        "KeyValue": (
            "key=1 bytes, create_revision=2 int64, mod_revision=3 int64, version=4 int64, "
            "value=5 bytes, lease=6 int64"
        ),
        "Event": "type=1 Event.EventType, kv=2 KeyValue, prev_kv=3 KeyValue",
    },
)
KV_ENUMS: Final = {
    "RangeRequest.SortOrder": "NONE ASCEND DESCEND",
    "RangeRequest.SortTarget": "KEY VERSION CREATE MOD VALUE",
    "Compare.CompareResult": "EQUAL GREATER LESS NOT_EQUAL",
    "Compare.CompareTarget": "VERSION CREATE MOD VALUE LEASE",
    "WatchCreateRequest.FilterType": "NOPUT NODELETE",
}
KV_MESSAGES: Final = {
    "ResponseHeader": (
        "cluster_id=1 uint64, member_id=2 uint64, revision=3 int64, raft_term=4 uint64"
    ),
    "RangeRequest": (
        "key=1 bytes, range_end=2 bytes, limit=3 int64, revision=4 int64, "
        "sort_order=5 RangeRequest.SortOrder, sort_target=6 RangeRequest.SortTarget, "
        "serializable=7 bool, keys_only=8 bool, count_only=9 bool, min_mod_revision=10 int64, "
        "max_mod_revision=11 int64, min_create_revision=12 int64, max_create_revision=13 int64"
    ),
    "RangeResponse": "header=1 ResponseHeader, kvs=2 KeyValue *, more=3 bool, count=4 int64",
    "PutRequest": (
        "key=1 bytes, value=2 bytes, lease=3 int64, prev_kv=4 bool, ignore_value=5 bool, "
        "ignore_lease=6 bool"
    ),
    "PutResponse": "header=1 ResponseHeader, prev_kv=2 KeyValue",
    "DeleteRangeRequest": "key=1 bytes, range_end=2 bytes, prev_kv=3 bool",
    "DeleteRangeResponse": "header=1 ResponseHeader, deleted=2 int64, prev_kvs=3 KeyValue *",
    "RequestOp": (
        "request_range=1 RangeRequest ?request, request_put=2 PutRequest ?request, "
        "request_delete_range=3 DeleteRangeRequest ?request, request_txn=4 TxnRequest ?request"
    ),
    "ResponseOp": (
        "response_range=1 RangeResponse ?response, response_put=2 PutResponse ?response, "
        "response_delete_range=3 DeleteRangeResponse ?response, "
        "response_txn=4 TxnResponse ?response"
    ),
    "Compare": (
        "result=1 Compare.CompareResult, target=2 Compare.CompareTarget, key=3 bytes, "
        "version=4 int64 ?target_union, create_revision=5 int64 ?target_union, "
        "mod_revision=6 int64 ?target_union, value=7 bytes ?target_union, "
        "lease=8 int64 ?target_union, range_end=64 bytes"
    ),
    "TxnRequest": "compare=1 Compare *, success=2 RequestOp *, failure=3 RequestOp *",
    "TxnResponse": "header=1 ResponseHeader, succeeded=2 bool, responses=3 ResponseOp *",
    "CompactionRequest": "revision=1 int64, physical=2 bool",
    "CompactionResponse": "header=1 ResponseHeader",
    "WatchRequest": (
        "create_request=1 WatchCreateRequest ?request_union, "
        "cancel_request=2 WatchCancelRequest ?request_union, "
        "progress_request=3 WatchProgressRequest ?request_union"
    ),
    "WatchCreateRequest": (
        "key=1 bytes, range_end=2 bytes, start_revision=3 int64, progress_notify=4 bool, "
        "filters=5 WatchCreateRequest.FilterType *, prev_kv=6 bool, watch_id=7 int64, "
        "fragment=8 bool"
    ),
    "WatchCancelRequest": "watch_id=1 int64",
    "WatchProgressRequest": "",
    "WatchResponse": (
        "header=1 ResponseHeader, watch_id=2 int64, created=3 bool, canceled=4 bool, "
        "compact_revision=5 int64, cancel_reason=6 string, fragment=7 bool, events=11 Event *"
    ),
    "LeaseGrantRequest": "TTL=1 int64, ID=2 int64",
    "LeaseGrantResponse": "header=1 ResponseHeader, ID=2 int64, TTL=3 int64, error=4 string",
    "LeaseRevokeRequest": "ID=1 int64",
    "LeaseRevokeResponse": "header=1 ResponseHeader",
    "LeaseCheckpoint": "ID=1 int64, remaining_TTL=2 int64",
    "LeaseCheckpointRequest": "checkpoints=1 LeaseCheckpoint *",
    "LeaseCheckpointResponse": "header=1 ResponseHeader",
    "LeaseKeepAliveRequest": "ID=1 int64",
    "LeaseKeepAliveResponse": "header=1 ResponseHeader, ID=2 int64, TTL=3 int64",
    "LeaseTimeToLiveRequest": "ID=1 int64, keys=2 bool",
    "LeaseTimeToLiveResponse": (
        "header=1 ResponseHeader, ID=2 int64, TTL=3 int64, grantedTTL=4 int64, keys=5 bytes *"
    ),
    "LeaseLeasesRequest": "",
    "LeaseStatus": "ID=1 int64",
    "LeaseLeasesResponse": "header=1 ResponseHeader, leases=2 LeaseStatus *",
}
KV_SERVICES: Final = {
    "KV": {
        "Range": "RangeRequest RangeResponse /v3/kv/range",
        "Put": "PutRequest PutResponse /v3/kv/put",
        "DeleteRange": "DeleteRangeRequest DeleteRangeResponse /v3/kv/deleterange",
        "Txn": "TxnRequest TxnResponse /v3/kv/txn",
        "Compact": "CompactionRequest CompactionResponse /v3/kv/compaction",
    },
    "Watch": {
        "Watch": "*WatchRequest *WatchResponse /v3/watch",
    },
    "Lease": {
        "LeaseGrant": "LeaseGrantRequest LeaseGrantResponse /v3/lease/grant",
        "LeaseRevoke": (
            "LeaseRevokeRequest LeaseRevokeResponse /v3/lease/revoke /v3/kv/lease/revoke"
        ),
        "LeaseKeepAlive": "*LeaseKeepAliveRequest *LeaseKeepAliveResponse /v3/lease/keepalive",
        "LeaseTimeToLive": (
            "LeaseTimeToLiveRequest LeaseTimeToLiveResponse "
            "/v3/lease/timetolive /v3/kv/lease/timetolive"
        ),
        "LeaseLeases": (
            "LeaseLeasesRequest LeaseLeasesResponse /v3/lease/leases /v3/kv/lease/leases"
        ),
    },
}


# Users, roles and permissions.
#
# Source: etcd's `api/authpb/auth.proto` and `api/etcdserverpb/rpc.proto` (3.5).

ACCOUNTS: Final = ProtoFile(
    path="etcd/api/authpb/auth.proto",
    package="authpb",
    enums={"Permission.Type": "READ WRITE READWRITE"},
    messages={
        "UserAddOptions": "no_password=1 bool",
        "User": "name=1 bytes, password=2 bytes, roles=3 string *, options=4 UserAddOptions",
        "Permission": "permType=1 Permission.Type, key=2 bytes, range_end=3 bytes",
        "Role": "name=1 bytes, keyPermission=2 Permission *",
    },
)
AUTH_MESSAGES: Final = {
    "AuthEnableRequest": "",
    "AuthDisableRequest": "",
    "AuthStatusRequest": "",
    "AuthenticateRequest": "name=1 string, password=2 string",
    "AuthUserAddRequest": (
        "name=1 string, password=2 string, options=3 UserAddOptions, hashedPassword=4 string"
    ),
    "AuthUserGetRequest": "name=1 string",
    "AuthUserDeleteRequest": "name=1 string",
    "AuthUserChangePasswordRequest": "name=1 string, password=2 string, hashedPassword=3 string",
    "AuthUserGrantRoleRequest": "user=1 string, role=2 string",
    "AuthUserRevokeRoleRequest": "name=1 string, role=2 string",
    "AuthRoleAddRequest": "name=1 string",
    "AuthRoleGetRequest": "role=1 string",
    "AuthUserListRequest": "",
    "AuthRoleListRequest": "",
    "AuthRoleDeleteRequest": "role=1 string",
    "AuthRoleGrantPermissionRequest": "name=1 string, perm=2 Permission",
    "AuthRoleRevokePermissionRequest": "role=1 string, key=2 bytes, range_end=3 bytes",
    "AuthEnableResponse": "header=1 ResponseHeader",
    "AuthDisableResponse": "header=1 ResponseHeader",
    "AuthStatusResponse": "header=1 ResponseHeader, enabled=2 bool, authRevision=3 uint64",
    "AuthenticateResponse": "header=1 ResponseHeader, token=2 string",
    "AuthUserAddResponse": "header=1 ResponseHeader",
    "AuthUserGetResponse": "header=1 ResponseHeader, roles=2 string *",
    "AuthUserDeleteResponse": "header=1 ResponseHeader",
    "AuthUserChangePasswordResponse": "header=1 ResponseHeader",
    "AuthUserGrantRoleResponse": "header=1 ResponseHeader",
    "AuthUserRevokeRoleResponse": "header=1 ResponseHeader",
    "AuthRoleAddResponse": "header=1 ResponseHeader",
    "AuthRoleGetResponse": "header=1 ResponseHeader, perm=2 Permission *",
    "AuthRoleListResponse": "header=1 ResponseHeader, roles=2 string *",
    "AuthUserListResponse": "header=1 ResponseHeader, users=2 string *",
    "AuthRoleDeleteResponse": "header=1 ResponseHeader",
    "AuthRoleGrantPermissionResponse": "header=1 ResponseHeader",
    "AuthRoleRevokePermissionResponse": "header=1 ResponseHeader",
}
AUTH_SERVICES: Final = {
    "Auth": {
        "AuthEnable": "AuthEnableRequest AuthEnableResponse /v3/auth/enable",
        "AuthDisable": "AuthDisableRequest AuthDisableResponse /v3/auth/disable",
        "AuthStatus": "AuthStatusRequest AuthStatusResponse /v3/auth/status",
        "Authenticate": "AuthenticateRequest AuthenticateResponse /v3/auth/authenticate",
        "UserAdd": "AuthUserAddRequest AuthUserAddResponse /v3/auth/user/add",
        "UserGet": "AuthUserGetRequest AuthUserGetResponse /v3/auth/user/get",
        "UserList": "AuthUserListRequest AuthUserListResponse /v3/auth/user/list",
        "UserDelete": "AuthUserDeleteRequest AuthUserDeleteResponse /v3/auth/user/delete",
        "UserChangePassword": (
            "AuthUserChangePasswordRequest AuthUserChangePasswordResponse /v3/auth/user/changepw"
        ),
        "UserGrantRole": "AuthUserGrantRoleRequest AuthUserGrantRoleResponse /v3/auth/user/grant",
        "UserRevokeRole": (
            "AuthUserRevokeRoleRequest AuthUserRevokeRoleResponse /v3/auth/user/revoke"
        ),
        "RoleAdd": "AuthRoleAddRequest AuthRoleAddResponse /v3/auth/role/add",
        "RoleGet": "AuthRoleGetRequest AuthRoleGetResponse /v3/auth/role/get",
        "RoleList": "AuthRoleListRequest AuthRoleListResponse /v3/auth/role/list",
        "RoleDelete": "AuthRoleDeleteRequest AuthRoleDeleteResponse /v3/auth/role/delete",
        "RoleGrantPermission": (
            "AuthRoleGrantPermissionRequest AuthRoleGrantPermissionResponse /v3/auth/role/grant"
        ),
        "RoleRevokePermission": (
            "AuthRoleRevokePermissionRequest AuthRoleRevokePermissionResponse /v3/auth/role/revoke"
        ),
    },
}


# Members and maintenance.
#
# Source: etcd's `api/etcdserverpb/rpc.proto` (3.6). 3.5 lacks some fields, and gives `HashKV` the
# HTTP path of `Hash` by mistake.

CLUSTER_ENUMS: Final = {
    "AlarmType": "NONE NOSPACE CORRUPT",
    "AlarmRequest.AlarmAction": "GET ACTIVATE DEACTIVATE",
    "DowngradeRequest.DowngradeAction": "VALIDATE ENABLE CANCEL",
}
CLUSTER_MESSAGES: Final = {
    "HashRequest": "",
    "HashKVRequest": "revision=1 int64",
    "HashKVResponse": (
        "header=1 ResponseHeader, hash=2 uint32, compact_revision=3 int64, hash_revision=4 int64"
    ),
    "HashResponse": "header=1 ResponseHeader, hash=2 uint32",
    "SnapshotRequest": "",
    "SnapshotResponse": (
        "header=1 ResponseHeader, remaining_bytes=2 uint64, blob=3 bytes, version=4 string"
    ),
    "Member": (
        "ID=1 uint64, name=2 string, peerURLs=3 string *, clientURLs=4 string *, isLearner=5 bool"
    ),
    "MemberAddRequest": "peerURLs=1 string *, isLearner=2 bool",
    "MemberAddResponse": "header=1 ResponseHeader, member=2 Member, members=3 Member *",
    "MemberRemoveRequest": "ID=1 uint64",
    "MemberRemoveResponse": "header=1 ResponseHeader, members=2 Member *",
    "MemberUpdateRequest": "ID=1 uint64, peerURLs=2 string *",
    "MemberUpdateResponse": "header=1 ResponseHeader, members=2 Member *",
    "MemberListRequest": "linearizable=1 bool",
    "MemberListResponse": "header=1 ResponseHeader, members=2 Member *",
    "MemberPromoteRequest": "ID=1 uint64",
    "MemberPromoteResponse": "header=1 ResponseHeader, members=2 Member *",
    "DefragmentRequest": "",
    "DefragmentResponse": "header=1 ResponseHeader",
    "MoveLeaderRequest": "targetID=1 uint64",
    "MoveLeaderResponse": "header=1 ResponseHeader",
    "AlarmRequest": "action=1 AlarmRequest.AlarmAction, memberID=2 uint64, alarm=3 AlarmType",
    "AlarmMember": "memberID=1 uint64, alarm=2 AlarmType",
    "AlarmResponse": "header=1 ResponseHeader, alarms=2 AlarmMember *",
    "DowngradeRequest": "action=1 DowngradeRequest.DowngradeAction, version=2 string",
    "DowngradeResponse": "header=1 ResponseHeader, version=2 string",
    "StatusRequest": "",
    "StatusResponse": (
        "header=1 ResponseHeader, version=2 string, dbSize=3 int64, leader=4 uint64, "
        "raftIndex=5 uint64, raftTerm=6 uint64, raftAppliedIndex=7 uint64, errors=8 string *, "
        "dbSizeInUse=9 int64, isLearner=10 bool, storageVersion=11 string, dbSizeQuota=12 int64, "
        "downgradeInfo=13 DowngradeInfo"
    ),
    "DowngradeInfo": "enabled=1 bool, targetVersion=2 string",
}
CLUSTER_SERVICES: Final = {
    "Cluster": {
        "MemberAdd": "MemberAddRequest MemberAddResponse /v3/cluster/member/add",
        "MemberRemove": "MemberRemoveRequest MemberRemoveResponse /v3/cluster/member/remove",
        "MemberUpdate": "MemberUpdateRequest MemberUpdateResponse /v3/cluster/member/update",
        "MemberList": "MemberListRequest MemberListResponse /v3/cluster/member/list",
        "MemberPromote": "MemberPromoteRequest MemberPromoteResponse /v3/cluster/member/promote",
    },
    "Maintenance": {
        "Alarm": "AlarmRequest AlarmResponse /v3/maintenance/alarm",
        "Status": "StatusRequest StatusResponse /v3/maintenance/status",
        "Defragment": "DefragmentRequest DefragmentResponse /v3/maintenance/defragment",
        "Hash": "HashRequest HashResponse /v3/maintenance/hash",
        "HashKV": "HashKVRequest HashKVResponse /v3/maintenance/hashkv",
        "Snapshot": "SnapshotRequest *SnapshotResponse /v3/maintenance/snapshot",
        "MoveLeader": "MoveLeaderRequest MoveLeaderResponse /v3/maintenance/transfer-leadership",
        "Downgrade": "DowngradeRequest DowngradeResponse /v3/maintenance/downgrade",
    },
}


# Locks and elections.
#
# Source: etcd's `v3lockpb/v3lock.proto` and `v3electionpb/v3election.proto` (3.5, under
# `server/etcdserver/api`).

_API: Final = "etcd/server/etcdserver/api"
_RPC: Final = "etcd/api/etcdserverpb/rpc.proto"

LOCK: Final = ProtoFile(
    path=f"{_API}/v3lock/v3lockpb/v3lock.proto",
    package="v3lockpb",
    imports=(_RPC,),
    messages={
        "LockRequest": "name=1 bytes, lease=2 int64",
        "LockResponse": "header=1 ResponseHeader, key=2 bytes",
        "UnlockRequest": "key=1 bytes",
        "UnlockResponse": "header=1 ResponseHeader",
    },
    services={
        "Lock": {
            "Lock": "LockRequest LockResponse /v3/lock/lock",
            "Unlock": "UnlockRequest UnlockResponse /v3/lock/unlock",
        },
    },
)
ELECTION: Final = ProtoFile(
    path=f"{_API}/v3election/v3electionpb/v3election.proto",
    package="v3electionpb",
    imports=(_RPC, "etcd/api/mvccpb/kv.proto"),
    messages={
        "CampaignRequest": "name=1 bytes, lease=2 int64, value=3 bytes",
        "CampaignResponse": "header=1 ResponseHeader, leader=2 LeaderKey",
        "LeaderKey": "name=1 bytes, key=2 bytes, rev=3 int64, lease=4 int64",
        "LeaderRequest": "name=1 bytes",
        "LeaderResponse": "header=1 ResponseHeader, kv=2 KeyValue",
        "ResignRequest": "leader=1 LeaderKey",
        "ResignResponse": "header=1 ResponseHeader",
        "ProclaimRequest": "leader=1 LeaderKey, value=2 bytes",
        "ProclaimResponse": "header=1 ResponseHeader",
    },
    services={
        "Election": {
            "Campaign": "CampaignRequest CampaignResponse /v3/election/campaign",
            "Proclaim": "ProclaimRequest ProclaimResponse /v3/election/proclaim",
            "Leader": "LeaderRequest LeaderResponse /v3/election/leader",
            "Observe": "LeaderRequest *LeaderResponse /v3/election/observe",
            "Resign": "ResignRequest ResignResponse /v3/election/resign",
        },
    },
)


# gRPC's own services: health checks and reflection.
#
# Source: gRPC's `grpc/health/v1/health.proto`, as in the servers of etcd 3.5 (without the later
# `List`), and `grpc/reflection/v1alpha/reflection.proto`.

HEALTH: Final = ProtoFile(
    path="grpc/health/v1/health.proto",
    package="grpc.health.v1",
    enums={"HealthCheckResponse.ServingStatus": "UNKNOWN SERVING NOT_SERVING SERVICE_UNKNOWN"},
    messages={
        "HealthCheckRequest": "service=1 string",
        "HealthCheckResponse": "status=1 HealthCheckResponse.ServingStatus",
    },
    services={
        "Health": {
            "Check": "HealthCheckRequest HealthCheckResponse",
            "Watch": "HealthCheckRequest *HealthCheckResponse",
        },
    },
)
REFLECTION: Final = ProtoFile(
    path="grpc/reflection/v1alpha/reflection.proto",
    package="grpc.reflection.v1alpha",
    messages={
        "ServerReflectionRequest": (
            "host=1 string, file_by_filename=3 string ?message_request, "
            "file_containing_symbol=4 string ?message_request, "
            "file_containing_extension=5 ExtensionRequest ?message_request, "
            "all_extension_numbers_of_type=6 string ?message_request, "
            "list_services=7 string ?message_request"
        ),
        "ExtensionRequest": "containing_type=1 string, extension_number=2 int32",
        "ServerReflectionResponse": (
            "valid_host=1 string, original_request=2 ServerReflectionRequest, "
            "file_descriptor_response=4 FileDescriptorResponse ?message_response, "
            "all_extension_numbers_response=5 ExtensionNumberResponse ?message_response, "
            "list_services_response=6 ListServiceResponse ?message_response, "
            "error_response=7 ErrorResponse ?message_response"
        ),
        "FileDescriptorResponse": "file_descriptor_proto=1 bytes *",
        "ExtensionNumberResponse": "base_type_name=1 string, extension_number=2 int32 *",
        "ListServiceResponse": "service=1 ServiceResponse *",
        "ServiceResponse": "name=1 string",
        "ErrorResponse": "error_code=1 int32, error_message=2 string",
    },
    services={
        "ServerReflection": {
            "ServerReflectionInfo": "*ServerReflectionRequest *ServerReflectionResponse",
        },
    },
)


# All tables together, and the message classes built from them.

SERVER: Final = ProtoFile(
    path="etcd/api/etcdserverpb/rpc.proto",
    package="etcdserverpb",
    imports=(VALUES.path, ACCOUNTS.path),
    enums=KV_ENUMS | CLUSTER_ENUMS,
    messages=KV_MESSAGES | CLUSTER_MESSAGES | AUTH_MESSAGES,
    services=KV_SERVICES | CLUSTER_SERVICES | AUTH_SERVICES,
)
FILES: Final = (VALUES, ACCOUNTS, SERVER, LOCK, ELECTION, HEALTH, REFLECTION)
"""All files; each comes after the files that it imports."""
DESCRIPTORS: Final = tuple(describe(FILES))
"""The protobuf descriptors of `FILES`."""
REPEATED: Final = repeated_fields(DESCRIPTORS)
"""The full names of all repeated fields."""
POOL: Final = DescriptorPool()
"""The descriptor pool of all messages here."""


def _classes() -> dict[str, Any]:
    for file in DESCRIPTORS:
        POOL.Add(file)
    return {
        name: GetMessageClass(POOL.FindMessageTypeByName(f"{file.package}.{name}"))
        for file in FILES
        for name in file.messages
    }


MESSAGES: Final = _classes()
"""All message classes by their name without the package; these names are unique.

The classes are built at run time, so their fields have no static types. The enums of a message are
attributes of its class (`RangeRequest.SortOrder`), and so are their values
(`RangeRequest.DESCEND`).
"""
AlarmType: Final[Any] = EnumTypeWrapper(POOL.FindEnumTypeByName("etcdserverpb.AlarmType"))
"""The only enum outside a message: `AlarmType.NOSPACE`."""

KeyValue: Final[Any] = MESSAGES["KeyValue"]
Event: Final[Any] = MESSAGES["Event"]
RangeRequest: Final[Any] = MESSAGES["RangeRequest"]
RangeResponse: Final[Any] = MESSAGES["RangeResponse"]
PutRequest: Final[Any] = MESSAGES["PutRequest"]
TxnRequest: Final[Any] = MESSAGES["TxnRequest"]
Compare: Final[Any] = MESSAGES["Compare"]
RequestOp: Final[Any] = MESSAGES["RequestOp"]
WatchRequest: Final[Any] = MESSAGES["WatchRequest"]
Member: Final[Any] = MESSAGES["Member"]
AuthenticateRequest: Final[Any] = MESSAGES["AuthenticateRequest"]
