"""Checks a command against the user's permissions and the raised alarms, before it runs.

Invariants: a commit needs the permissions for every operation in both of its branches, at any
depth, whichever of them runs. Changing the keys attached to a lease needs write permission for all
of them, since ending the lease deletes them. Alarms never weaken the check of permissions.

These are etcd's rules (3.6, `server/etcdserver/apply`), without the holes that etcd had in 2026:
CVE-2026-33343, CVE-2026-33413, CVE-2026-44283 and GHSA-xg4h-6gfc-h4m8.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import Any, Final

from quorate.kv.accounts import Rights
from quorate.kv.commands import (
    ACCOUNT_COMMANDS,
    Alarm,
    AlarmKind,
    Command,
    DisarmAlarm,
    Enqueue,
    GrantLease,
    RaiseAlarm,
    Refusal,
    RefusalCode,
    RevokeLease,
)
from quorate.kv.leases import LeaseTable
from quorate.kv.refusals import CommandRefusedError, permission_denied
from quorate.store.types import Commit, Delete, DeleteRange, Get, Operation, Put, Range, prefix_end

_SHOWN: Final = 64
_ALWAYS_ALLOWED: Final = (*ACCOUNT_COMMANDS, RaiseAlarm, DisarmAlarm)
"""Commands that no alarm stops, so that an alarm can be ended."""


def check_rights(command: Command, rights: Rights, leases: LeaseTable) -> None:
    """Refuse a command that the user may not run. Raises `CommandRefusedError`."""
    if rights.root:
        return
    check = _CHECKS.get(command.__class__)
    if check is None:
        raise permission_denied(f"{command.__class__.__name__} needs the role root")
    check(command, rights, leases)


def check_read(operation: Get | Range, rights: Rights) -> None:
    """Refuse a read that the user may not do. Raises `CommandRefusedError`."""
    if isinstance(operation, Get):
        check_readable(operation.key, None, rights)
    else:
        check_readable(operation.start, operation.end, rights)


def check_readable(start: bytes, end: bytes | None, rights: Rights) -> None:
    """Refuse to show keys that the user may not read. Raises `CommandRefusedError`."""
    if not rights.root and not rights.readable.covers(start, end):
        raise permission_denied(f"no role of this user allows to read {_describe(start, end)}")


def check_alarms(command: Command, alarms: Iterable[Alarm]) -> None:
    """Refuse a command that a raised alarm stops. Raises `CommandRefusedError`."""
    if isinstance(command, _ALWAYS_ALLOWED):
        return
    for alarm in alarms:
        if alarm.kind is AlarmKind.CORRUPT:
            raise corrupt(alarm)
        if _adds_data(command):
            raise CommandRefusedError(
                Refusal(
                    RefusalCode.QUOTA_EXCEEDED,
                    f"the alarm NO_SPACE of member {alarm.member:x} stops all writes: "
                    "make room, then disarm it",
                )
            )


def corrupt(alarm: Alarm) -> CommandRefusedError:
    """Return the error for every request while the data of a member is marked as damaged."""
    return CommandRefusedError(
        Refusal(
            RefusalCode.ALARMED,
            f"the alarm CORRUPT of member {alarm.member:x} stops the store: replace that member, "
            "then disarm it",
        )
    )


def _adds_data(command: Command | Operation) -> bool:
    if isinstance(command, Commit):
        return any(map(_adds_data, (*command.then, *command.otherwise)))
    return isinstance(command, (Put, Enqueue, GrantLease))


def _check_put(command: Put, rights: Rights, leases: LeaseTable) -> None:
    _check_writable(command.key, None, rights)
    if command.lease:
        _check_lease(command.lease, rights, leases)


def _check_delete(command: Delete, rights: Rights, _: LeaseTable) -> None:
    _check_writable(command.key, None, rights)


def _check_delete_range(command: DeleteRange, rights: Rights, _: LeaseTable) -> None:
    _check_writable(command.start, command.end, rights)


def _check_enqueue(command: Enqueue, rights: Rights, leases: LeaseTable) -> None:
    _check_writable(command.prefix, prefix_end(command.prefix), rights)
    if command.lease:
        _check_lease(command.lease, rights, leases)


def _check_revoke(command: RevokeLease, rights: Rights, leases: LeaseTable) -> None:
    _check_lease(command.id, rights, leases)


def _check_get(command: Get | Range, rights: Rights, _: LeaseTable) -> None:
    check_read(command, rights)


def _check_commit(command: Commit, rights: Rights, leases: LeaseTable) -> None:
    for compare in command.when:
        check_readable(compare.key, compare.end, rights)
    _check_all(command.then, rights, leases)
    _check_all(command.otherwise, rights, leases)


def _check_all(operations: Sequence[Operation], rights: Rights, leases: LeaseTable) -> None:
    for operation in operations:
        _CHECKS[operation.__class__](operation, rights, leases)


def _allow(_command: GrantLease, _rights: Rights, _leases: LeaseTable) -> None:
    """Every user may do this."""


def _check_lease(lease: int, rights: Rights, leases: LeaseTable) -> None:
    for key in leases.attached(lease):
        if not rights.writable.covers(key, None):
            raise permission_denied(
                f"lease {lease:x} holds keys that no role of this user allows to write"
            )


def _check_writable(start: bytes, end: bytes | None, rights: Rights) -> None:
    if not rights.writable.covers(start, end):
        raise permission_denied(f"no role of this user allows to write {_describe(start, end)}")


def _describe(start: bytes, end: bytes | None) -> str:
    if end is None:
        return repr(start[:_SHOWN])
    return f"all keys from {start[:_SHOWN]!r} to {end[:_SHOWN] or 'the end'!r}"


_CHECKS: Final[dict[type, Callable[[Any, Rights, LeaseTable], None]]] = {
    Put: _check_put,
    Delete: _check_delete,
    DeleteRange: _check_delete_range,
    Commit: _check_commit,
    Enqueue: _check_enqueue,
    Get: _check_get,
    Range: _check_get,
    GrantLease: _allow,
    RevokeLease: _check_revoke,
}
