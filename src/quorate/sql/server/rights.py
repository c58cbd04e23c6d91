"""Checks what a user may do with a database."""

from __future__ import annotations

from typing import Final

from quorate.kv.accounts import Rights
from quorate.kv.refusals import permission_denied
from quorate.sql.requests import (
    CheckCopies,
    DeleteDatabase,
    ListDatabases,
    LoadRequest,
    RecoveryRequest,
    SetDatabaseCopies,
    SqlRequest,
)

DATABASES: Final = b"databases/"
"""Permissions on the keys `databases/NAME/` of the store are permissions on the database NAME."""


def check_request(request: SqlRequest, rights: Rights) -> None:
    """Raise `CommandRefusedError` if the user may not send this request.

    Statements can read whatever they write to, so writing needs both rights.
    """
    name = request.database
    if isinstance(request, ListDatabases) and not name:
        return  # the list has only what the user may read
    changes = isinstance(
        request, DeleteDatabase | SetDatabaseCopies | LoadRequest | RecoveryRequest | CheckCopies
    )
    if not may_read(name, rights) or (changes and not may_write(name, rights)):
        raise permission_denied(
            f"this user has no permission to {'change' if changes else 'read'} the database "
            f"{name!r}: grant the keys under {_keys_of(name)[0].decode()!r}"
        )


def may_read(name: str, rights: Rights | None) -> bool:
    """Return whether a user may read a database. None stands for all rights."""
    return rights is None or rights.root or rights.readable.covers(*_keys_of(name))


def may_write(name: str, rights: Rights | None) -> bool:
    """Return whether a user who may read a database may also write to it."""
    return rights is None or rights.root or rights.writable.covers(*_keys_of(name))


def _keys_of(name: str) -> tuple[bytes, bytes]:
    start = DATABASES + name.encode()
    return start + b"/", start + b"0"
