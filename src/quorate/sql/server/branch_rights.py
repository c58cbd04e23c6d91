"""Checks who may end the prepared branch of a transaction in a database of the cluster.

Teams may share a database. A branch is then ended only by those who may end its transaction, whose
id is in its name. Other prepared transactions need no more than the right to write the database.
"""

from __future__ import annotations

import re
from collections import OrderedDict
from contextlib import suppress
from typing import Final

import msgspec

from quorate.hosting.store_view import StoreState
from quorate.kv.accounts import Rights
from quorate.kv.refusals import permission_denied
from quorate.kv.scopes.transaction_rules import may_use, name_in
from quorate.ledger.records import is_decided
from quorate.sql.requests import End, RunInTransaction, SqlRequest
from quorate.store.transaction_keys import OPEN, STORE

PREPARERS_KEPT: Final = 10_000
_BRANCH: Final = re.compile(rb"q-([0-9a-f]{12})-([0-9a-f]+)-[0-9a-f]+")
_ENDS: Final = (End.PREPARE, End.COMMIT_PREPARED, End.ROLL_BACK_PREPARED)


class BranchRights:
    """The check on one node, by the store as this node has it."""

    def __init__(self, machine: StoreState) -> None:
        self._machine = machine
        self._preparers: OrderedDict[str, Rights] = OrderedDict()
        """Who prepared each branch here. This node may not have applied its record yet."""

    def check(self, request: SqlRequest, rights: Rights | None) -> None:
        """Raise `CommandRefusedError` if the request concerns the branch of another team."""
        if rights is None or not isinstance(request, RunInTransaction) or request.end not in _ENDS:
            return
        if (key := self._record_key(request.name)) is None:
            return
        record = self._machine.history.live.get(key)
        if record is not None:
            # A record that its preparer can't have written was made to adopt the branch.
            users = (rights, self._preparers.get(request.name, rights))
            name = name_in(record.value)
            allowed = all(each.root or may_use(each, name, writes=True) for each in users)
        else:
            allowed = self._may_without_record(request, rights)
        if not (allowed or rights.root or self.completes_for_backup(request, rights)):
            raise permission_denied("this user has no permission to end this branch's transaction")
        if request.end is End.PREPARE:
            self._preparers.setdefault(request.name, rights)
            if len(self._preparers) > PREPARERS_KEPT:
                self._preparers.popitem(last=False)

    def completes_for_backup(self, request: SqlRequest, rights: Rights | None) -> bool:
        """Return whether a backup only commits a branch whose transaction has decided so."""
        if rights is None or not rights.saves_backups or not isinstance(request, RunInTransaction):
            return False
        if request.end is not End.COMMIT_PREPARED or request.begins or request.statements:
            return False
        key = self._record_key(request.name)
        record = None if key is None else self._machine.history.live.get(key)
        with suppress(msgspec.DecodeError, UnicodeDecodeError):
            return record is not None and is_decided(record.value)
        return False

    def _record_key(self, name: str) -> bytes | None:
        """Return the key of a branch's transaction, or None if that is not of this store."""
        branch, store = _BRANCH.fullmatch(name.encode()), self._machine.history.live.get(STORE)
        if branch is None or store is None or store.value != branch[1]:
            return None
        return OPEN + branch[2]

    def _may_without_record(self, request: RunInTransaction, rights: Rights) -> bool:
        """Decide about a branch whose record is still on its way here, or is gone."""
        if may_use(rights, None, writes=True):
            return True
        preparer = self._preparers.get(request.name)
        if preparer is None:
            # A branch without a transaction stops all writers, so each of them may roll it back.
            return request.end is not End.COMMIT_PREPARED
        prefixes = [prefix for prefix, writable in preparer.transactions.items() if writable]
        is_same_team = bool(prefixes) and all(
            may_use(rights, each, writes=True) for each in prefixes
        )
        return is_same_team or preparer.user == rights.user
