"""etcd's errors: the gRPC code and the exact text of each. Clients compare both.

Source: etcd's `api/v3rpc/rpctypes/error.go` (3.5), and `client/v3/concurrency/election.go` for
elections. Only the errors that we send or expect are here. INVALID_SORT_OPTION exists only since
servers later than 3.5.1.
"""

from __future__ import annotations

from typing import Final

import msgspec

from quorate.errors import AccountFault


class Failure(msgspec.Struct, frozen=True):
    """One error: its gRPC code and its exact text."""

    code: int
    text: str


_UNKNOWN: Final = 2
_INVALID_ARGUMENT: Final = 3
_NOT_FOUND: Final = 5
_PERMISSION_DENIED: Final = 7
_RESOURCE_EXHAUSTED: Final = 8
_FAILED_PRECONDITION: Final = 9
_OUT_OF_RANGE: Final = 11
_UNAVAILABLE: Final = 14
_DATA_LOSS: Final = 15
_UNAUTHENTICATED: Final = 16

EMPTY_KEY: Final = Failure(_INVALID_ARGUMENT, "etcdserver: key is not provided")
KEY_NOT_FOUND: Final = Failure(_INVALID_ARGUMENT, "etcdserver: key not found")
VALUE_PROVIDED: Final = Failure(_INVALID_ARGUMENT, "etcdserver: value is provided")
LEASE_PROVIDED: Final = Failure(_INVALID_ARGUMENT, "etcdserver: lease is provided")
TOO_MANY_OPS: Final = Failure(_INVALID_ARGUMENT, "etcdserver: too many operations in txn request")
DUPLICATE_KEY: Final = Failure(_INVALID_ARGUMENT, "etcdserver: duplicate key given in txn request")
INVALID_SORT_OPTION: Final = Failure(_INVALID_ARGUMENT, "etcdserver: invalid sort option")
COMPACTED: Final = Failure(_OUT_OF_RANGE, "etcdserver: mvcc: required revision has been compacted")
FUTURE_REVISION: Final = Failure(
    _OUT_OF_RANGE, "etcdserver: mvcc: required revision is a future revision"
)
NO_SPACE: Final = Failure(_RESOURCE_EXHAUSTED, "etcdserver: mvcc: database space exceeded")

LEASE_NOT_FOUND: Final = Failure(_NOT_FOUND, "etcdserver: requested lease not found")
LEASE_EXISTS: Final = Failure(_FAILED_PRECONDITION, "etcdserver: lease already exists")
LEASE_TTL_TOO_LARGE: Final = Failure(_OUT_OF_RANGE, "etcdserver: too large lease TTL")


PEER_URL_EXISTS: Final = Failure(_FAILED_PRECONDITION, "etcdserver: Peer URLs already exists")
MEMBER_NOT_ENOUGH_STARTED: Final = Failure(
    _FAILED_PRECONDITION, "etcdserver: re-configuration failed due to not enough started members"
)
BAD_MEMBER_URLS: Final = Failure(_INVALID_ARGUMENT, "etcdserver: given member URLs are invalid")
MEMBER_NOT_FOUND: Final = Failure(_NOT_FOUND, "etcdserver: member not found")
MEMBER_NOT_LEARNER: Final = Failure(
    _FAILED_PRECONDITION, "etcdserver: can only promote a learner member"
)
LEARNER_NOT_READY: Final = Failure(
    _FAILED_PRECONDITION,
    "etcdserver: can only promote a learner member which is in sync with leader",
)
TOO_MANY_LEARNERS: Final = Failure(
    _FAILED_PRECONDITION, "etcdserver: too many learner members in cluster"
)

REQUEST_TOO_LARGE: Final = Failure(_INVALID_ARGUMENT, "etcdserver: request is too large")
TOO_MANY_REQUESTS: Final = Failure(_RESOURCE_EXHAUSTED, "etcdserver: too many requests")

ROOT_USER_NOT_EXIST: Final = Failure(_FAILED_PRECONDITION, "etcdserver: root user does not exist")
ROOT_ROLE_NOT_EXIST: Final = Failure(
    _FAILED_PRECONDITION, "etcdserver: root user does not have root role"
)
USER_ALREADY_EXISTS: Final = Failure(_FAILED_PRECONDITION, "etcdserver: user name already exists")
USER_EMPTY: Final = Failure(_INVALID_ARGUMENT, "etcdserver: user name is empty")
USER_NOT_FOUND: Final = Failure(_FAILED_PRECONDITION, "etcdserver: user name not found")
ROLE_ALREADY_EXISTS: Final = Failure(_FAILED_PRECONDITION, "etcdserver: role name already exists")
ROLE_NOT_FOUND: Final = Failure(_FAILED_PRECONDITION, "etcdserver: role name not found")
ROLE_EMPTY: Final = Failure(_INVALID_ARGUMENT, "etcdserver: role name is empty")
AUTH_FAILED: Final = Failure(
    _INVALID_ARGUMENT, "etcdserver: authentication failed, invalid user ID or password"
)
PERMISSION_NOT_GIVEN: Final = Failure(_INVALID_ARGUMENT, "etcdserver: permission not given")
PERMISSION_DENIED: Final = Failure(_PERMISSION_DENIED, "etcdserver: permission denied")
ROLE_NOT_GRANTED: Final = Failure(
    _FAILED_PRECONDITION, "etcdserver: role is not granted to the user"
)
PERMISSION_NOT_GRANTED: Final = Failure(
    _FAILED_PRECONDITION, "etcdserver: permission is not granted to the role"
)
AUTH_NOT_ENABLED: Final = Failure(_FAILED_PRECONDITION, "etcdserver: authentication is not enabled")
INVALID_AUTH_TOKEN: Final = Failure(_UNAUTHENTICATED, "etcdserver: invalid auth token")
INVALID_AUTH_MANAGEMENT: Final = Failure(_INVALID_ARGUMENT, "etcdserver: invalid auth management")

NO_LEADER: Final = Failure(_UNAVAILABLE, "etcdserver: no leader")
LEADER_CHANGED: Final = Failure(_UNAVAILABLE, "etcdserver: leader changed")
TIMEOUT: Final = Failure(_UNAVAILABLE, "etcdserver: request timed out")
CORRUPT: Final = Failure(_DATA_LOSS, "etcdserver: corrupt cluster")
BAD_LEADER_TRANSFEREE: Final = Failure(_FAILED_PRECONDITION, "etcdserver: bad leader transferee")


# etcd's lock and election services return these without a code, so gRPC reports "unknown".
ELECTION_NO_LEADER: Final = Failure(_UNKNOWN, "election: no leader")
ELECTION_NOT_LEADER: Final = Failure(_UNKNOWN, "election: not leader")
LEADER_NOT_PROVIDED: Final = Failure(_UNKNOWN, '"leader" field must be provided')


ACCOUNT_FAILURES: Final[dict[AccountFault, Failure]] = {
    AccountFault.USER_EXISTS: USER_ALREADY_EXISTS,
    AccountFault.USER_NOT_FOUND: USER_NOT_FOUND,
    AccountFault.ROLE_EXISTS: ROLE_ALREADY_EXISTS,
    AccountFault.ROLE_NOT_FOUND: ROLE_NOT_FOUND,
    AccountFault.ROLE_NOT_GRANTED: ROLE_NOT_GRANTED,
    AccountFault.PERMISSION_NOT_GRANTED: PERMISSION_NOT_GRANTED,
    AccountFault.ROOT_USER_MISSING: ROOT_USER_NOT_EXIST,
    AccountFault.ROOT_ROLE_MISSING: ROOT_ROLE_NOT_EXIST,
    AccountFault.ROOT_NEEDED: INVALID_AUTH_MANAGEMENT,
    AccountFault.NOT_ENABLED: AUTH_NOT_ENABLED,
}
"""etcd's failure for each reason to refuse a change of users, roles or permissions."""
