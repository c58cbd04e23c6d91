"""Refusals of commands: as an exception in the state machine, and as the caller's error.

Invariants: `CommandRefusedError` is raised only before anything was changed. The messages are part
of the outcomes that client sessions store, so all nodes of a cluster must use the same texts.
"""

from __future__ import annotations

from typing import Final

from quorate.errors import (
    AccountFault,
    AccountRefused,
    Alarmed,
    Compacted,
    DiskFull,
    FutureRevision,
    InvalidRequest,
    LeaseExists,
    LeaseNotFound,
    LimitExceeded,
    MembershipRefused,
    NotLeader,
    OutcomeUnknown,
    PermissionDenied,
    QuorateError,
    QuotaExceeded,
    StatementFailed,
    StoreSealed,
    Unauthenticated,
    Unavailable,
)
from quorate.kv.commands import Refusal, RefusalCode

SEALED: Final = -410
"""The `detail` of an invalid request to a sealed store. Older clients know no code for that."""


class CommandRefusedError(Exception):
    """A command was refused; `refusal` is its outcome."""

    def __init__(self, refusal: Refusal) -> None:
        super().__init__(refusal.message)
        self.refusal = refusal


def invalid(message: str) -> CommandRefusedError:
    """Return the error for an invalid request."""
    return CommandRefusedError(Refusal(RefusalCode.INVALID_REQUEST, message))


def limit_exceeded(what: str, size: int, limit: int) -> CommandRefusedError:
    """Return the error for a size over its limit. `what` names it with its unit."""
    return CommandRefusedError(
        Refusal(RefusalCode.LIMIT_EXCEEDED, f"{what}: {size}, the limit is {limit}", limit)
    )


def empty_key() -> CommandRefusedError:
    """Return the error for an empty key."""
    return invalid("the key is empty")


def lease_not_found(lease: int) -> CommandRefusedError:
    """Return the error for a lease that ended or never existed."""
    return CommandRefusedError(
        Refusal(RefusalCode.LEASE_NOT_FOUND, f"lease {lease:x} ended or never was", lease)
    )


def quota_exceeded(size: int, quota: int) -> CommandRefusedError:
    """Return the error for a write that needs space in a full store."""
    return CommandRefusedError(
        Refusal(
            RefusalCode.QUOTA_EXCEEDED,
            f"the store holds {size} bytes of {quota}: compact, delete, or raise the quota",
            quota,
        )
    )


def check_revision(revision: int, current: int, compact_revision: int) -> None:
    """Refuse a revision that was compacted or does not exist yet. 0 means the current one."""
    if revision <= 0:
        return
    if revision > current:
        raise CommandRefusedError(future(revision, current))
    if revision < compact_revision:
        raise CommandRefusedError(compacted(revision, compact_revision))


def future(revision: int, current: int) -> Refusal:
    """Return the refusal for a revision that does not exist yet."""
    return Refusal(
        RefusalCode.FUTURE_REVISION,
        f"revision {revision} does not exist yet; the store is at {current}",
        current,
    )


def compacted(revision: int, compact_revision: int) -> Refusal:
    """Return the refusal for a revision that was compacted."""
    return Refusal(
        RefusalCode.COMPACTED,
        f"revision {revision} was compacted away; the store was compacted at {compact_revision}",
        compact_revision,
    )


_ERRORS: Final[dict[RefusalCode, type[QuorateError]]] = {
    RefusalCode.INVALID_REQUEST: InvalidRequest,
    RefusalCode.LIMIT_EXCEEDED: LimitExceeded,
    RefusalCode.FUTURE_REVISION: FutureRevision,
    RefusalCode.LEASE_NOT_FOUND: LeaseNotFound,
    RefusalCode.LEASE_EXISTS: LeaseExists,
    RefusalCode.QUOTA_EXCEEDED: QuotaExceeded,
    RefusalCode.MEMBERSHIP_REFUSED: MembershipRefused,
    RefusalCode.UNAUTHENTICATED: Unauthenticated,
    RefusalCode.NOT_LEADER: NotLeader,
    RefusalCode.UNAVAILABLE: Unavailable,
    RefusalCode.STORAGE: DiskFull,
    RefusalCode.OUTCOME_UNKNOWN: OutcomeUnknown,
    RefusalCode.SESSION_EXPIRED: OutcomeUnknown,
    RefusalCode.PERMISSION_DENIED: PermissionDenied,
    RefusalCode.ALARMED: Alarmed,
}


def error_of(refusal: Refusal) -> QuorateError:
    """Return the error that the caller gets for a refusal."""
    if refusal.code is RefusalCode.COMPACTED:
        return Compacted(refusal.message, refusal.detail)
    if refusal.code is RefusalCode.ACCOUNT_REFUSED:
        return AccountRefused(refusal.message, AccountFault(refusal.detail))
    if refusal.code is RefusalCode.STATEMENT_FAILED:
        return StatementFailed(refusal.message, refusal.detail)
    if refusal.code is RefusalCode.INVALID_REQUEST and refusal.detail == SEALED:
        return StoreSealed(refusal.message)
    error = _ERRORS[refusal.code](refusal.message)
    error.detail = refusal.detail
    return error


def refusal_of(error: QuorateError) -> Refusal:
    """Return the refusal that carries an error to another process, where `error_of` restores it.

    The most specific class with a code decides. Errors without a code become invalid requests.
    """
    message = str(error)
    if isinstance(error, Compacted):
        return Refusal(RefusalCode.COMPACTED, message, error.compact_revision)
    if isinstance(error, AccountRefused):
        return Refusal(RefusalCode.ACCOUNT_REFUSED, message, error.fault)
    if isinstance(error, StatementFailed):
        return Refusal(RefusalCode.STATEMENT_FAILED, message, error.code)
    if isinstance(error, StoreSealed):
        return Refusal(RefusalCode.INVALID_REQUEST, message, SEALED)
    for kind in type(error).__mro__:
        for code, known in _ERRORS.items():
            if known is kind:
                return Refusal(code, message, error.detail)
    return Refusal(RefusalCode.INVALID_REQUEST, message)


def permission_denied(message: str) -> CommandRefusedError:
    """Return the error for a request that no role of its user allows."""
    return CommandRefusedError(Refusal(RefusalCode.PERMISSION_DENIED, message))
