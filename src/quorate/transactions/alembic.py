"""Keeps Alembic's autogenerate from dropping the tables that transactions create."""

from __future__ import annotations

from typing import Final

TABLES: Final = frozenset({"quorate_branches", "quorate_calls", "quorate_changes", "quorate_undo"})


def include_name(name: str | None, type_: str, parent_names: object) -> bool:
    """Return False for these tables. Pass it as `context.configure(include_name=include_name)`."""
    del parent_names
    return type_ != "table" or name not in TABLES
