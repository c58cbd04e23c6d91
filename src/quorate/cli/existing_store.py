"""Keeps commands that only read from creating a store at a mistyped `file:PATH`."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Final

from quorate.client.engine_table import need_file_engine
from quorate.errors import ConfigurationError
from quorate.runtime.disk import presence

READING: Final = (
    *("compact", "get", "list", "members", "range", "scan", "stats", "status"),
    *("save", "size", "failed", "ls", "cat", "du", "read", "groups", "check"),
)
"""The commands that only read. `watch` may wait for a store that is still to come."""
FILES: Final = ("lock", "identity.json")
"""A store has one of these files from its first moment on."""


def need_store(url: str | None) -> None:
    """Raise ConfigurationError if a URL, or else $QUORATE_URL, is a path without a store."""
    scheme, _, rest = (url or os.environ.get("QUORATE_URL", "")).partition(":")
    directory = Path(rest.removeprefix("//"))
    if scheme == "file" and rest and not any(presence.exists(directory / name) for name in FILES):
        need_file_engine()
        raise ConfigurationError(
            f"there is no store in {directory}: check the path; the first write creates a store"
        )
