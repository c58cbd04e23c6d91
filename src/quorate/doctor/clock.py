"""Checks that something, such as NTP, keeps the machine's clock right."""

from __future__ import annotations

import ctypes
from typing import Final

from quorate.doctor.finding import Finding, fine, warning

ABOUT: Final = "clock"
TIMEX_BYTES: Final = 208
"""The size of the kernel's `struct timex`. All zeros, it asks and sets nothing (adjtimex(2))."""
TIME_ERROR: Final = 5


def examine_clock() -> list[Finding]:
    """Ask the kernel whether something keeps the clock right. Empty if it doesn't tell."""
    state = ctypes.CDLL(None).adjtimex(ctypes.create_string_buffer(TIMEX_BYTES))
    if state < 0:
        return []
    if state != TIME_ERROR:
        return [fine(ABOUT, "it is synchronised")]
    return [
        warning(
            ABOUT,
            "nothing synchronises it, so certificates and logins may expire too early or too late",
            "install chrony, or enable systemd-timesyncd",
        )
    ]
