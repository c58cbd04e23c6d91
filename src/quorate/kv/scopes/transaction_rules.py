"""What a user with rights on transactions by a prefix may do with their keys.

The key of a transaction has its id, and the value its name. Its parts, row locks and messages
belong to whoever may write that key. The formats are those of `transactions.ledger.records`, which
lies above the machine. Unknown fields are refused: skipping one could fail or not by the depth of
the stack.
"""

from __future__ import annotations

import re
from hashlib import blake2b
from typing import Final, Literal
from urllib.parse import unquote_to_bytes

import msgspec

from quorate.kv.accounts import Rights
from quorate.kv.history import History
from quorate.kv.refusals import CommandRefusedError, permission_denied
from quorate.kv.scopes.rules import Visible, Writes, is_within
from quorate.store.transaction_keys import (
    ENDED,
    LANES,
    NAME_BYTES_MAX,
    NAMES,
    OPEN,
    OWNERS,
    PARKED,
    PARTS,
    ROOT,
    ROWS,
    STORE,
    WAKE,
)
from quorate.store.types import Put, prefix_end

_ID: Final = rb"([0-9a-f]{26})"
_OPEN: Final = re.compile(re.escape(OPEN) + _ID)
_PARTS: Final = re.compile(re.escape(PARTS) + _ID + rb"/")
_OF_TRANSACTION: Final = (
    re.compile(_PARTS.pattern + rb"[0-9a-f]{6}"),
    re.compile(re.escape(PARKED) + _ID),
    re.compile(re.escape(LANES) + rb"[^/]+/" + _ID + rb"-[0-9a-f]{6}"),
)
_STORE_ID: Final = re.compile(rb"[0-9a-f]{12}")
_TIME_MS_END: Final = 1 << 47
"""Later times can't be shown as dates."""


class Record(msgspec.Struct, array_like=True, frozen=True, gc=False, forbid_unknown_fields=True):
    """What the key of a transaction says."""

    phase: Literal[0, 1, 2]
    owner: str = ""
    name: str = ""
    began_ms: int = 0
    planned: bool = False
    parked: str = ""
    writes: int = 0


_decode: Final = msgspec.msgpack.Decoder(Record).decode


def name_in(value: bytes) -> bytes | None:
    """Return the name in the record of a transaction, or None if this is no record."""
    try:
        record = _decode(value)
    except msgspec.DecodeError, UnicodeDecodeError:
        return None
    return record.name.encode() if 0 <= record.began_ms < _TIME_MS_END else None


def owners_of(user: str) -> bytes:
    """Return how the owner keys of a user's processes begin. No other team may end them."""
    return b"%s%s." % (OWNERS, blake2b(user.encode(), digest_size=8).hexdigest().encode())


def may_use(rights: Rights, name: bytes | None, *, writes: bool) -> bool:
    """Return whether a user may see, or run and end, the transactions with this name."""
    if (rights.writable if writes else rights.readable).covers(ROOT, prefix_end(ROOT)):
        return True
    return name is not None and any(
        name.startswith(prefix) and (writable or not writes)
        for prefix, writable in rights.transactions.items()
    )


class TransactionRules:
    """The `ScopeRules` for transactions."""

    def __init__(self, history: History, rights: Rights) -> None:
        self._history = history
        self._rights = rights

    def view(self, start: bytes, end: bytes | None, revision: int) -> Visible | None:
        """Return which keys of a range the user sees at a revision (0: now); None: all."""
        if end == start + b"\0":
            end = None
        # Teams wait for each other's rows and messages, and see that a process has ended.
        if is_within(OWNERS, start, end) or is_within(LANES, start, end):
            return None
        if end is None and (start == STORE or start.startswith(ROWS)):
            return None
        if end is None and start.startswith(NAMES):
            self._need(unquote_to_bytes(start[len(NAMES) :]), writes=False, shown=True)
            return None
        if is_within(ENDED, start, end):
            return lambda each: may_use(self._rights, each.value, writes=False)
        if end is not None and is_within(OPEN, start, end):
            return lambda each: may_use(self._rights, name_in(each.value), writes=False)
        parts = _PARTS.match(start)
        if parts is not None and is_within(parts[0], start, end):
            key = OPEN + parts[1]
        elif end is None and start.startswith(OPEN):
            key = start
        else:
            raise _refusal(None, writes=False)
        # Refused, not hidden: a transaction that seems to have ended gets its branches rolled back.
        record = self._history.at(key, revision or self._history.revision)
        if record is not None:
            self._need(name_in(record.value), writes=False)
        return None

    def check_range_delete(self, start: bytes, end: bytes) -> None:
        """Refuse to delete a range, unless it has parts of one of the user's transactions."""
        parts = _PARTS.match(start)
        if parts is None or not is_within(parts[0], start, end):
            raise _refusal(None, writes=True)
        self._need_transaction(parts[1], {})

    def check_writes(self, writes: Writes) -> None:
        """Refuse the writes of a commit, unless all are allowed."""
        if not any(self._rights.transactions.values()):
            raise _refusal(None, writes=True)
        for key, put in writes.items():
            before = self._history.live.get(key)
            if key.startswith(OWNERS):
                self._check_owner(key)
                continue
            if before is not None:
                self._check(key, before.value, writes)
            if put is not None:
                self._check_put(put, writes, is_new=before is None)

    def _check_owner(self, key: bytes) -> None:
        if key != WAKE and not (key.startswith(owners_of(self._rights.user)) and key.isascii()):
            raise permission_denied(
                "this user's processes show that they live by keys of their own"
            )

    def _check_put(self, put: Put, writes: Writes, *, is_new: bool) -> None:
        if put.lease:
            raise _refusal(None, writes=True)
        if not (put.key == STORE and is_new and _STORE_ID.fullmatch(put.value)):
            self._check(put.key, put.value, writes, shown=True)

    def _check(self, key: bytes, value: bytes, writes: Writes, *, shown: bool = False) -> None:
        """Refuse a key with this value, unless it belongs to one of the user's transactions."""
        if _OPEN.fullmatch(key):
            self._need(name_in(value), writes=True, shown=shown)
        elif key.startswith(NAMES):
            self._need(unquote_to_bytes(key[len(NAMES) :]), writes=True, shown=True)
        elif key.startswith(ENDED):
            is_name = (
                len(value) <= NAME_BYTES_MAX and value.decode(errors="ignore").encode() == value
            )
            self._need(value if is_name else None, writes=True, shown=shown)
        elif key.startswith(ROWS):
            self._need_transaction(value, writes)
        else:
            found = next(filter(None, (each.fullmatch(key) for each in _OF_TRANSACTION)), None)
            if found is None:
                raise _refusal(None, writes=True)
            self._need_transaction(found[1], writes)

    def _need_transaction(self, identifier: bytes, writes: Writes) -> None:
        record = self._history.live.get(OPEN + identifier) or writes.get(OPEN + identifier)
        self._need(None if record is None else name_in(record.value), writes=True)

    def _need(self, name: bytes | None, *, writes: bool, shown: bool = False) -> None:
        """Refuse unless the user may use the name. That is told only if the user has given it."""
        if not may_use(self._rights, name, writes=writes):
            raise _refusal(name if shown else None, writes=writes)


def _refusal(name: bytes | None, *, writes: bool) -> CommandRefusedError:
    what = "run or end" if writes else "see"
    if name is None:
        return permission_denied(f"no role of this user allows to {what} this transaction")
    shown = repr(name[:64].decode(errors="backslashreplace")) if name else "without a name"
    return permission_denied(
        f"no role of this user allows to {what} a transaction {shown}: its name must begin with "
        "a granted prefix"
    )
