"""Tells statements that add data from those that a full disk must still take."""

from __future__ import annotations

import re
from typing import Final

from quorate.sql.lexer import OPAQUE

_ADDS: Final = re.compile(r"\b(?:insert|replace\s+into|update|create|alter)\b", re.IGNORECASE)


def may_grow(statement: str) -> bool:
    """Return whether a statement may make a database larger. Its triggers are not looked at."""
    return _ADDS.search(OPAQUE.sub(" ", statement)) is not None
