"""The settings that a client has for itself, by the names of their PRAGMAs.

Nodes share their connections among the clients, so each statement carries the settings that differ
from these.
"""

from __future__ import annotations

from collections.abc import Mapping
from types import MappingProxyType
from typing import Final

DEFAULTS: Final[Mapping[str, int]] = MappingProxyType(
    {
        "analysis_limit": 0,
        "automatic_index": 1,
        "case_sensitive_like": 0,
        "key_size_check": 0,
        "foreign_keys": 1,
        "ignore_check_constraints": 0,
        "legacy_alter_table": 0,
        "query_only": 0,
        "recursive_triggers": 0,
        "reverse_unordered_selects": 0,
        "trusted_schema": 1,
    }
)
ONLY_FOR_WRITES: Final = frozenset(
    (
        *("analysis_limit", "foreign_keys", "ignore_check_constraints", "legacy_alter_table"),
        *("query_only", "recursive_triggers"),
    )
)
"""The settings that don't change the result of a query."""
NO_TRIGGERS: Final = "no_triggers"
"""Among the settings of a statement that fires no trigger, as the write of a blob."""
PRIVATE_MARK: Final = "private_connection"
"""Among the settings of statements for a private connection. Nodes before version 3 would skip that
field of a request, but they refuse a setting that they don't know."""
