"""Reads Linux's `/proc`. Other systems have none, and a sandbox may hide it."""

from __future__ import annotations

import os
import sys
from contextlib import suppress
from typing import Final

ROOT: Final = "/proc"


def read(name: str) -> str:
    """Return the text of a file such as "self/statm", or "" if it can't be read."""
    if sys.platform == "linux":
        with suppress(OSError), open(f"{ROOT}/{name}", "rb") as file:  # noqa: PTH123  pathlib loads slowly
            return os.fsdecode(file.read())
    return ""


def exists() -> bool:
    """Return whether this process can see itself there."""
    return bool(read("self/statm"))
