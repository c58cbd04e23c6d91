"""With accounts enabled, an etcd and a node of ours allow and refuse the same to the same users.

Left out is what etcd 3.5.1 lets through and ought not: nested and empty transactions, previous
values and leases of puts in transactions, compaction and the list of leases by anybody. So are
ranges that hold no key: etcd grants them, and denies reading them; and puts that keep a
value or lease: here that takes the right to read too.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final, NamedTuple

import pytest
from google.protobuf.message import Message
from hypothesis import given, settings
from hypothesis import strategies as st

from quorate.codecs.etcd.messages import MESSAGES
from quorate.codecs.etcd.services import RPCS, Rpc

from .requests import any_range, compares, deletions, keys, nested_range, puts
from .servers import Asking
from .test_differential import QUIETLY

pytestmark = [pytest.mark.peer, pytest.mark.system]
LENGTH: Final = 40
EXAMPLES: Final = 2
LONG_EXAMPLES: Final = 80
ROOT: Final = "root"
USERS: Final = ("ann", "bob")
ROLES: Final = ("some", "other")
NOBODY: Final = ""
FORGER: Final = "a made-up token"


class Said(NamedTuple):
    """A request, and who makes it."""

    who: str
    rpc: Rpc
    message: Any


def rpc(name: str) -> Rpc:
    return RPCS[f"/etcdserverpb.{name}"]


def make(name: str, /, **fields: Any) -> tuple[Rpc, Any]:
    call = rpc(f"Auth/{name}")
    return call, call.request(**fields)


def _plain_put(put: Any) -> Any:
    """Leave out of a put what etcd does not judge inside of a transaction."""
    plain = MESSAGES["PutRequest"]()
    plain.CopyFrom(put)
    for field in ("lease", "prev_kv", "ignore_value", "ignore_lease"):
        plain.ClearField(field)
    return plain


operation = MESSAGES["RequestOp"]
operations = st.one_of(
    nested_range.map(lambda each: operation(request_range=each)),
    puts().map(lambda each: operation(request_put=_plain_put(each))),
    deletions(st.sampled_from((b"", b"b", b"c", b"zz"))).map(
        lambda each: operation(request_delete_range=each)
    ),
)
transactions = st.builds(
    MESSAGES["TxnRequest"],
    compare=st.lists(compares(), max_size=2),
    success=st.lists(operations, max_size=2),
    failure=st.lists(operations, max_size=1),
).filter(lambda each: each.compare or each.success or each.failure)
permissions = st.builds(
    MESSAGES["Permission"],
    permType=st.integers(0, 2),
    key=keys.filter(bool),
    range_end=st.sampled_from((b"", b"", b"\0", b"zz")),
)
users = st.sampled_from((*USERS, ROOT, "eve"))
roles = st.sampled_from((*ROLES, ROOT))


@st.composite
def changes(draw: st.DrawFn) -> tuple[Rpc, Any]:
    """A question about accounts, or a change of them."""
    user, role, permission = draw(users), draw(roles), draw(permissions.filter(holds_keys))
    return draw(
        st.sampled_from(
            (
                make("UserGet", name=user),
                make("UserList"),
                make("UserDelete", name=user),
                make("UserGrantRole", user=user, role=role),
                make("UserRevokeRole", name=user, role=role),
                make("RoleAdd", name=role),
                make("RoleGet", role=role),
                make("RoleList"),
                make("RoleDelete", role=role),
                make("RoleGrantPermission", name=role, perm=permission),
                make("RoleGrantPermission", name=role, perm=permission),
                make("RoleRevokePermission", role=role, key=permission.key),
            )
        )
    )


def holds_keys(message: Any) -> bool:
    """Tell whether every range in a message could have a key in it."""
    fields = {field.name: value for field, value in message.ListFields()}
    end = fields.get("range_end", b"")
    if end not in (b"", b"\0") and end <= fields.get("key", b""):
        return False
    inner = [each for value in fields.values() for each in _messages(value)]
    return all(map(holds_keys, inner))


def keeps_nothing(put: Any) -> bool:
    return not put.ignore_value and not put.ignore_lease


def _messages(value: Any) -> list[Any]:
    if isinstance(value, bytes | str | int | float):
        return []
    return [value] if isinstance(value, Message) else [*value]


def requests() -> st.SearchStrategy[tuple[Rpc, Any]]:
    return st.one_of(
        any_range.filter(holds_keys).map(lambda each: (rpc("KV/Range"), each)),
        puts().filter(keeps_nothing).map(lambda each: (rpc("KV/Put"), each)),
        deletions().filter(holds_keys).map(lambda each: (rpc("KV/DeleteRange"), each)),
        transactions.filter(holds_keys).map(lambda each: (rpc("KV/Txn"), each)),
        changes(),
    )


callers = st.sampled_from((*USERS, *USERS, *USERS, ROOT, ROOT, NOBODY, FORGER))
sequences = st.lists(
    st.tuples(callers, requests()).map(lambda each: Said(each[0], *each[1])),
    min_size=LENGTH,
    max_size=LENGTH,
)


class Guarded:
    """One server with accounts, and the tokens of its users."""

    def __init__(self, server: Asking) -> None:
        self._server = server
        self._tokens: dict[str, str] = {}

    def begin(self) -> None:
        """Have root, ann with a role that allows something, and bob with none."""
        ask = self._server.ask
        for name in (*USERS, "eve"):
            ask(*make("UserDelete", name=name))
        for name in ROLES:
            ask(*make("RoleDelete", role=name))
        for name in (ROOT, *USERS):
            ask(*make("UserAdd", name=name, password=name))
        for name in (ROOT, "some"):
            ask(*make("RoleAdd", name=name))
        for kind, key, end in ((0, b"a", b"c"), (1, b"b", b"d"), (2, b"e", b"")):
            given_ = MESSAGES["Permission"](permType=kind, key=key, range_end=end)
            ask(*make("RoleGrantPermission", name="some", perm=given_))
        ask(*make("UserGrantRole", user="ann", role="some"))
        ask(*make("UserGrantRole", user=ROOT, role=ROOT))
        self._server.empty()
        ask(*make("AuthEnable"))

    def end(self) -> None:
        """Ask nobody who they are any more."""
        self._tokens.clear()
        self._become(ROOT)
        self._server.ask(*make("AuthDisable"))
        self._server.token = ""
        self._tokens.clear()

    def say(self, said: Said) -> Any:
        """Return the answer that a user gets."""
        self._become(said.who)
        answer = self._server.compared(said.rpc, said.message)
        if said.rpc.path.startswith("/etcdserverpb.Auth/") and not isinstance(answer, tuple):
            # Some changes end logins with one of the two: see the page about differences.
            self._tokens.clear()
        return answer

    def _become(self, who: str) -> None:
        if who in (NOBODY, FORGER):
            self._server.token = who
            return
        if who not in self._tokens:
            self._server.token = ""
            answer = self._server.ask(*make("Authenticate", name=who, password=who))
            # Who was deleted can't log in, with either.
            self._tokens[who] = FORGER if isinstance(answer, tuple) else answer.token
        self._server.token = self._tokens[who]


@pytest.fixture
def both(etcd: str, single: str) -> Iterator[tuple[Guarded, Guarded]]:
    theirs, ours = Asking(etcd), Asking(single)
    yield Guarded(theirs), Guarded(ours)
    theirs.close()
    ours.close()


def compare(both: tuple[Guarded, Guarded], sequence: list[Said]) -> None:
    for server in both:
        server.begin()
    try:
        for place, said in enumerate(sequence):
            expected, answer = (server.say(said) for server in both)
            assert answer == expected, (
                f"request {place}, {said.who} {said.rpc.path}: {said.message}"
            )
    finally:
        for server in both:
            server.end()


@settings(QUIETLY, max_examples=EXAMPLES, derandomize=True)
@given(sequence=sequences)
def test_users_may_do_what_they_may_with_etcd(
    both: tuple[Guarded, Guarded], sequence: list[Said]
) -> None:
    compare(both, sequence)


@pytest.mark.soak
@pytest.mark.timeout(3600)
@settings(QUIETLY, max_examples=LONG_EXAMPLES)
@given(sequence=sequences)
def test_users_may_do_what_they_may_with_etcd_for_long(
    both: tuple[Guarded, Guarded], sequence: list[Said]
) -> None:
    compare(both, sequence)
