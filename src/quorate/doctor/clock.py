"""Checks that something, such as NTP, keeps the machine's clock right."""

from __future__ import annotations

from typing import Final

from quorate.doctor.finding import Finding, fine, warning
from quorate.platforms.machine import is_clock_synchronised

ABOUT: Final = "clock"


def examine_clock() -> list[Finding]:
    """Ask the kernel whether something keeps the clock right. Empty if it doesn't tell."""
    is_synchronised = is_clock_synchronised()
    if is_synchronised is None:
        return []
    if is_synchronised:
        return [fine(ABOUT, "it is synchronised")]
    return [
        warning(
            ABOUT,
            "nothing synchronises it, so certificates and logins may expire too early or too late",
            "install chrony, or enable systemd-timesyncd",
        )
    ]
