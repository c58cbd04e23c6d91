"""Waiting for what other processes do, which tell no event."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from typing import Final

import psutil

PATIENCE_SECONDS: Final = 60.0


def until(condition: Callable[[], object], seconds: float = PATIENCE_SECONDS) -> None:
    """Return once the condition holds; fail if that takes more than so many seconds."""
    deadline = time.monotonic() + seconds
    while not condition():
        assert time.monotonic() < deadline, "it did not happen"
        time.sleep(0.05)


def next_items[Item](changes: Iterator[Item]) -> list[Item]:
    """Return the items of the first loop over `changes` that gets any before its timeout."""
    items: list[Item] = []

    def has_any() -> bool:
        items.extend(changes)
        return bool(items)

    until(has_any)
    return items


def has_ended(process: int) -> bool:
    """Return whether a process has ended. It stays as a zombie until its parent asks for it."""
    try:
        return psutil.Process(process).status() == psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return True
