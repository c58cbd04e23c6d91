"""Describes the machine that measures, and how much of its processor time a host takes away."""

from __future__ import annotations

import os
import platform
import re
from pathlib import Path
from typing import Final

STOLEN_MAX: Final = 5.0
"""If the host of a virtual machine takes more percent than this, even ratios tell little."""


def describe() -> str:
    """Return the processor, the memory and the Python."""
    named = re.search(r"model name\s*: (.*)", Path("/proc/cpuinfo").read_text())
    memory = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") / (1 << 30)
    return (
        f"{os.cpu_count()} cores of {named[1] if named else platform.machine()}, {memory:.0f} GiB, "
        f"Python {platform.python_version()}"
    )


class Steal:
    """Counts the processor time that the host takes, from its creation on."""

    def __init__(self) -> None:
        self._before = _ticks()

    def percent(self) -> float:
        """Return the host's share so far."""
        passed = [now - before for now, before in zip(_ticks(), self._before, strict=True)]
        return 100 * passed[-1] / (sum(passed) or 1)


def _ticks() -> list[int]:
    """Return the times of all processors, from `user` to `steal`: see proc_stat(5)."""
    return [int(each) for each in Path("/proc/stat").read_text().split()[1:9]]
