"""The keys that only earlier releases write, and that this one still has to delete."""

from __future__ import annotations

from quorate.store.transaction_keys import ENDED


def ended_key(ended_ms: int, identifier: str) -> bytes:
    """Return the key by which earlier releases note when a name was committed."""
    return b"%s%013x-%s" % (ENDED, ended_ms, identifier.encode())
