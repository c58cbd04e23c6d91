"""Refuses what does not run on this system, and names the way out."""

from __future__ import annotations

import sys

from quorate.errors import ConfigurationError


def need_unix(what: str, instead: str = "") -> None:
    """Raise ConfigurationError on Windows. `instead` is a second way out."""
    if sys.platform == "win32":
        other = f", or {instead}" if instead else ""
        raise ConfigurationError(f"{what} does not run on Windows: use WSL (wsl --install){other}")


def need_linux(what: str, instead: str) -> None:
    """Raise ConfigurationError on any other system. `instead` is a way out on all of them."""
    need_unix(what, instead)
    if sys.platform != "linux":
        raise ConfigurationError(f"{what} needs Linux: use a virtual machine, or {instead}")
