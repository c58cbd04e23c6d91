"""Lets the processes that a test starts see macOS."""

from __future__ import annotations

import os
import sys
from pathlib import Path

import pytest


def imitate_macos(monkeypatch: pytest.MonkeyPatch) -> None:
    """Start shared servers before this, since other tests use them too."""
    if sys.platform == "linux":
        monkeypatch.setenv("PYTHONPATH", str(Path(__file__).with_name("macos")), os.pathsep)
