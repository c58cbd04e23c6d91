"""Checks the requests of users with rights on top directories or on transactions: scoped rights.

Invariants: they only add to what the permissions on keys allow. Who owns such a key follows from
the state, so a commit is judged by the branch that it takes: one that is outdated fails by its
conditions, as it does for everybody.
"""

from __future__ import annotations

from quorate.kv.accounts import Rights
from quorate.kv.authorization import check_readable, check_rights
from quorate.kv.commands import Command, Enqueue, RevokeLease
from quorate.kv.commits import holds
from quorate.kv.refusals import permission_denied
from quorate.kv.scopes.reads import check_whole, rules_for
from quorate.kv.scopes.rules import ScopeRules
from quorate.kv.state import State
from quorate.store.types import Commit, Delete, DeleteRange, Get, Operation, Put, Range


def check_scoped(command: Command, rights: Rights, state: State) -> None:
    """Refuse a command that the user may not run. The shape of a commit was checked before.

    Raises `CommandRefusedError`.
    """
    check = _Check(state, rights)
    if isinstance(command, RevokeLease):
        check.lease(command.id)
    elif isinstance(command, Enqueue):
        check_rights(Enqueue(command.prefix, b""), rights, state.leases)
        check.lease(command.lease)
    elif isinstance(command, (Put, Delete, DeleteRange, Commit)):
        check.operation(command, runs=True)
        check.end()
    else:
        check_rights(command, rights, state.leases)


class _Check:
    """The check of one command. Its writes are judged together, since they refer to each other."""

    def __init__(self, state: State, rights: Rights) -> None:
        self._state = state
        self._rights = rights
        self._rules: dict[type, ScopeRules] = {}
        self._writes: dict[type, dict[bytes, Put | None]] = {}

    def operation(self, operation: Operation, *, runs: bool) -> None:
        if isinstance(operation, Commit):
            succeeds = runs
            for compare in operation.when:
                self._read(compare.key, compare.end, 0, runs=succeeds)
                succeeds = succeeds and holds(compare, self._state)
            for each in operation.then:
                self.operation(each, runs=succeeds)
            for each in operation.otherwise:
                self.operation(each, runs=runs and not succeeds)
        elif isinstance(operation, Get):
            self._read(operation.key, None, operation.revision, runs=runs)
        elif isinstance(operation, Range):
            self._read(operation.start, operation.end, operation.revision, runs=runs)
        elif isinstance(operation, DeleteRange):
            rules = self._rules_to_write(operation.start, operation.end)
            if rules is not None and runs:
                rules.check_range_delete(operation.start, operation.end)
        else:
            self._write(operation, runs=runs)

    def end(self) -> None:
        for kind, writes in self._writes.items():
            self._rules[kind].check_writes(writes)

    def lease(self, lease: int) -> None:
        """Refuse a lease with keys that the user may not delete."""
        for key in self._state.leases.keys(lease):
            if not self._rights.writable.covers(key, None):
                rules = rules_for(key, self._rights, self._state)
                if rules is None:
                    raise permission_denied(
                        f"lease {lease:x} holds keys that no role of this user allows to write"
                    )
                rules.check_writes({key: None})

    def _read(self, start: bytes, end: bytes | None, revision: int, *, runs: bool) -> None:
        if runs:
            check_whole(start, end, revision, self._rights, self._state)
        elif rules_for(start, self._rights, self._state) is None:
            check_readable(start, end, self._rights)

    def _write(self, operation: Put | Delete, *, runs: bool) -> None:
        put = operation if isinstance(operation, Put) else None
        rules = self._rules_to_write(operation.key, None)
        if put is not None:
            self.lease(put.lease)
        if rules is not None and runs:
            self._rules[type(rules)] = rules
            self._writes.setdefault(type(rules), {})[operation.key] = put

    def _rules_to_write(self, start: bytes, end: bytes | None) -> ScopeRules | None:
        """Return the rules that decide about a write; None if a permission on keys allows it."""
        if self._rights.writable.covers(start, end):
            return None
        rules = rules_for(start, self._rights, self._state)
        if rules is None:
            plain = Delete(start) if end is None else DeleteRange(start, end)
            check_rights(plain, self._rights, self._state.leases)
        return rules
