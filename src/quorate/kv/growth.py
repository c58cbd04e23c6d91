"""Tells writes that add data from those that a full disk must still take."""

from __future__ import annotations

from typing import Final

import msgspec

from quorate.kv.commands import Enqueue, decode_commands
from quorate.kv.scopes.file_index import ENTRIES, KEPT, OPEN, QUOTAS, TRASH
from quorate.store.types import Commit, Put

_REMOVALS: Final = tuple(ENTRIES + each for each in (TRASH, KEPT, OPEN, QUOTAS))
"""The removal of a file or directory puts keys here."""


def adds_data(body: bytes) -> bool:
    """Return whether a client's encoded commands may add keys or values."""
    try:
        pending: list[object] = list(decode_commands(body))
    except (msgspec.MsgspecError, ValueError, RecursionError):
        return True
    while pending:
        command = pending.pop()
        if isinstance(command, Commit):
            pending += (*command.then, *command.otherwise)
        elif isinstance(command, Enqueue) or (
            isinstance(command, Put) and not command.key.startswith(_REMOVALS)
        ):
            return True
    return False
