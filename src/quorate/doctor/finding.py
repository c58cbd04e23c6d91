"""The result of one check: what was found, how urgent it is, and what to do."""

from __future__ import annotations

import enum

import msgspec


class State(enum.StrEnum):
    """How urgent a finding is."""

    OK = "ok"
    WARNING = "warning"
    """The node works, but not as well or as long as it should."""
    PROBLEM = "problem"
    """The node can't work, or loses data."""


class Finding(msgspec.Struct, frozen=True):
    """What was found, what that means, and what to do about it."""

    about: str
    state: State
    meaning: str
    advice: str = ""
    """Empty if there is nothing to do."""


def fine(about: str, meaning: str) -> Finding:
    """Return a finding that needs no action."""
    return Finding(about, State.OK, meaning)


def warning(about: str, meaning: str, advice: str) -> Finding:
    """Return a finding that somebody should look after."""
    return Finding(about, State.WARNING, meaning, advice)


def problem(about: str, meaning: str, advice: str) -> Finding:
    """Return a finding that somebody has to look after now."""
    return Finding(about, State.PROBLEM, meaning, advice)


def readable(size: float) -> str:
    """Return a number of bytes as people write it."""
    for unit in ("bytes", "KB", "MB", "GB"):
        if size < 1000:
            return f"{size:.3g} {unit}"
        size /= 1000
    return f"{size:.3g} TB"
