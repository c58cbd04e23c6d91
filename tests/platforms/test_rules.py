"""Only `quorate.platforms` may name what only Linux has."""

from __future__ import annotations

import pytest
from tools.platform_rules import faults


@pytest.mark.parametrize(
    ("code", "name"),
    [
        ("now = time.clock_gettime(time.CLOCK_BOOTTIME)", "time.CLOCK_BOOTTIME"),
        ("from os import sched_getaffinity as cpus", "os.sched_getaffinity"),
        ("sync = getattr(os, 'fdatasync', None)", "os.fdatasync"),
        ("os.fsync(descriptor)", "os.fsync"),
        ("Path('/proc/self/fd')", "/proc/self/fd"),
        ("open(f'/proc/{process}/stat')", "/proc/"),
        ("ctypes.CDLL(None).prctl(1, 9)", "prctl"),
        ("os.sysconf('SC_AVPHYS_PAGES')", "SC_AVPHYS_PAGES"),
        ("def late(): import uvloop", "uvloop"),
        ("from caio.linux_aio import Context", "caio.linux_aio.Context"),
        ("import_module('caio.linux_aio')", "caio.linux_aio"),
    ],
)
def test_each_way_to_name_it_is_found(code: str, name: str) -> None:
    assert list(faults(f"\n{code}")) == [(2, name)]


@pytest.mark.parametrize(
    "code", ["'/process/1'", "'It reads /proc/self.'", "file.fsync()", "resource.name"]
)
def test_what_only_looks_alike_is_allowed(code: str) -> None:
    assert list(faults(code)) == []
