"""Holes that etcd had in who may do what, tried on a node by gRPC and as JSON.

CVE-2026-33343: a nested transaction was not judged. CVE-2026-33413: calls that nobody guarded.
CVE-2026-44283: leases and previous values of puts in transactions. GHSA-xg4h-6gfc-h4m8: a watch
saw past its range. CVE-2023-32082: the keys of a lease. The machine's own tests of these are in
`tests/kv/test_accounts.py`.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final, NamedTuple

import pytest

from quorate.codecs.etcd.messages import MESSAGES
from quorate.local_cluster import LocalCluster

from .callers import WAYS, Caller, GrpcCaller, operation
from .conftest import serving

pytestmark = pytest.mark.system
LEASE: Final = 7
HERS: Final = 8
SECRET: Final = b"x/1"
NOBODY: Final = (3, "etcdserver: user name is empty")
FORGER: Final = (16, "etcdserver: invalid auth token")
DENIED: Final = (7, "etcdserver: permission denied")
MADE_UP: Final = "a made-up token"
PERMISSIONS: Final = ((0, b"r/", b"r0"), (1, b"w/", b"w0"), (2, b"b/", b"b0"))


class Guarded(NamedTuple):
    """A node with accounts, and the tokens of its users."""

    address: str
    root: str
    ann: str


@pytest.fixture(scope="module")
def guarded(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Guarded]:
    """A node at which ann may read r/, write w/ and do both with b/, and has the lease 8."""
    cluster = LocalCluster(tmp_path_factory.mktemp("guarded") / "cluster", 1, 0, 0)
    for address in serving(cluster):
        ask = GrpcCaller(address).ask
        for name in ("root", "ann"):
            ask("Auth/UserAdd", name=name, password=name)
            ask("Auth/RoleAdd", name=name)
            ask("Auth/UserGrantRole", user=name, role=name)
        for kind, start, end in PERMISSIONS:
            permission = MESSAGES["Permission"](permType=kind, key=start, range_end=end)
            ask("Auth/RoleGrantPermission", name="ann", perm=permission)
        for lease, key in ((LEASE, SECRET), (HERS, b"b/1")):
            ask("Lease/LeaseGrant", ID=lease, TTL=100_000)
            ask("KV/Put", key=key, value=b"a secret", lease=lease)
        ask("KV/Put", key=b"w/1", value=b"a secret")
        ask("Auth/AuthEnable")
        tokens = (ask("Auth/Authenticate", name=each, password=each) for each in ("root", "ann"))
        yield Guarded(address, *(each.token for each in tokens))


@pytest.fixture(params=WAYS)
def caller(request: pytest.FixtureRequest, guarded: Guarded) -> Caller:
    return WAYS[request.param](guarded.address)


def nested(inner: Any) -> dict[str, dict[str, Any]]:
    """Return an operation in every place of a transaction that could be forgotten."""
    within = operation("txn", success=[inner])
    return {
        "inside one": {"success": [within]},
        "inside two": {"success": [operation("txn", failure=[within])]},
        "where it does not run": {"success": [operation("txn", failure=[inner])]},
    }


HIDDEN: Final = {
    "a read": operation("range", key=SECRET),
    "a write": operation("put", key=SECRET, value=b"taken"),
    "a deletion": operation("delete_range", key=b"x/", range_end=b"x0"),
    "a condition": operation("txn", compare=[MESSAGES["Compare"](key=SECRET, target=3)]),
    "a value that was there": operation("put", key=b"w/1", prev_kv=True),
    "a lease that holds what is not hers": operation("put", key=b"w/1", lease=LEASE),
    "what a deletion took": operation("delete_range", key=b"w/1", prev_kv=True),
}


@pytest.mark.parametrize("what", HIDDEN)
def test_a_transaction_gets_around_nothing(caller: Caller, guarded: Guarded, what: str) -> None:
    for place, fields in {"alone": {"success": [HIDDEN[what]]}, **nested(HIDDEN[what])}.items():
        assert caller.ask("KV/Txn", guarded.ann, **fields) == DENIED, place
    for key in (SECRET, b"w/1"):
        (kept,) = caller.ask("KV/Range", guarded.root, key=key).kvs
        assert kept.value == b"a secret"


ELSEWHERE: Final = ["http://127.0.0.1:9"]
FOR_ROOT: Final[dict[str, dict[str, Any]]] = {
    "KV/Compact": {"revision": 2},
    "Cluster/MemberAdd": {"peerURLs": ELSEWHERE, "isLearner": True},
    "Cluster/MemberRemove": {"ID": 9},
    "Cluster/MemberUpdate": {"ID": 9, "peerURLs": ELSEWHERE},
    "Cluster/MemberPromote": {"ID": 9},
    "Maintenance/Alarm": {"action": 1, "memberID": 9, "alarm": 1},
    "Maintenance/Defragment": {},
    "Maintenance/Hash": {},
    "Maintenance/HashKV": {},
    "Maintenance/Snapshot": {},
    "Maintenance/MoveLeader": {"targetID": 9},
    "Maintenance/Downgrade": {},
    "Lease/LeaseRevoke": {"ID": LEASE},
    "Lease/LeaseTimeToLive": {"ID": LEASE, "keys": True},
    "Auth/UserList": {},
    "Auth/UserAdd": {"name": "eve", "password": "eve"},
    "Auth/UserGrantRole": {"user": "ann", "role": "root"},
    "Auth/AuthDisable": {},
}
FOR_USERS: Final[dict[str, dict[str, Any]]] = {
    "Cluster/MemberList": {},
    "Maintenance/Alarm": {"action": 0},
    "Lease/LeaseGrant": {"TTL": 100},
    "Lease/LeaseKeepAlive": {"ID": HERS},
    "Lease/LeaseTimeToLive": {"ID": HERS, "keys": True},
    "Lease/LeaseLeases": {},
}


@pytest.mark.parametrize("call", FOR_ROOT)
def test_only_root_may_do_what_concerns_all(caller: Caller, guarded: Guarded, call: str) -> None:
    fields = FOR_ROOT[call]
    assert caller.ask(call, **fields) == NOBODY
    assert caller.ask(call, MADE_UP, **fields) == FORGER
    assert caller.ask(call, guarded.ann, **fields) == DENIED


@pytest.mark.parametrize("call", FOR_USERS)
def test_strangers_may_not_even_ask(caller: Caller, guarded: Guarded, call: str) -> None:
    fields = FOR_USERS[call]
    assert caller.ask(call, **fields) == NOBODY
    assert caller.ask(call, MADE_UP, **fields) == FORGER
    assert not isinstance(caller.ask(call, guarded.ann, **fields), tuple)


@pytest.mark.parametrize(
    ("key", "end"), [(b"r/", b"\0"), (b"r/", b"r1"), (b"r", b"r0"), (b"\0", b"\0"), (SECRET, b"")]
)
def test_a_watch_sees_no_further_than_its_user(
    caller: Caller, guarded: Guarded, key: bytes, end: bytes
) -> None:
    def watch(token: str, key: bytes, end: bytes, **more: Any) -> Any:
        asked = MESSAGES["WatchCreateRequest"](key=key, range_end=end, **more)
        return caller.ask("Watch/Watch", token, create_request=asked)

    for more in ({}, {"start_revision": 1}, {"prev_kv": True}):
        refused = watch(guarded.ann, key, end, **more)
        assert refused.canceled
        assert "PermissionDenied" in refused.cancel_reason
    assert not watch(guarded.ann, b"r/", b"r0").canceled
    for token, (_, words) in (("", NOBODY), (MADE_UP, FORGER)):
        refused = watch(token, key, end)
        assert refused.canceled
        assert words in refused.cancel_reason
