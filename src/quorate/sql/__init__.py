"""Replicated SQL databases, in SQLite's dialect.

`quorate.sql.connect(url)` returns a connection that works like one from `sqlite3`. This module also
has the other names of `sqlite3`, which are imported on first use.
"""

from __future__ import annotations

import importlib
from typing import Any

from quorate.aliases import install_aliases

install_aliases()


def __getattr__(name: str) -> Any:
    """Import the names of `sqlite3` once somebody asks for one."""
    if name.startswith("__") and name != "__all__":
        raise AttributeError(name)
    return getattr(importlib.import_module("quorate.sql.dbapi"), name)
