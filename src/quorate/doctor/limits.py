"""Checks the system's limits for a node: open files, memory and CPU time."""

from __future__ import annotations

import os
import sys
from typing import Final

from quorate.doctor.finding import Finding, fine, problem, readable, warning
from quorate.platforms import machine
from quorate.platforms.memory import machine_memory
from quorate.platforms.processes import open_files_limit

ABOUT: Final = "limits"
OPEN_FILES_MIN: Final = 256
OPEN_FILES_USUAL: Final = 4096
"""Each client takes one, and so do the files of databases."""
MEMORY_MIN_BYTES: Final = 256_000_000
COPIES: Final = 3
"""How many times its store a node may have in memory, while it takes a snapshot."""
DEFAULT_QUOTA_BYTES: Final = 2 * 1024**3


def examine_limits(process: int, quota_bytes: int) -> list[Finding]:
    """Look at the limits of a running node, or with 0 at those that one started here would have.

    `quota_bytes` is the largest size of the store in the settings; 0: the default.
    """
    allowed = machine.open_files_of(process) if process else None
    if allowed is None:  # some systems hide the processes of other users
        # A node raises its soft limit to the hard one.
        process, allowed = os.getpid(), open_files_limit(hard=True)
    findings = [_check_open_files(allowed, runs=process != os.getpid())]
    memory = min(machine_memory().total, machine.group_memory(process))
    findings.append(_check_memory(memory, quota_bytes or DEFAULT_QUOTA_BYTES))
    cores = machine.group_cores(process)
    if cores < 1:
        findings.append(
            warning(
                ABOUT,
                f"the node is limited to {cores:.2g} of a CPU core, and is throttled beyond that, "
                "so other nodes may consider it dead",
                "give it at least one core",
            )
        )
    return findings


def _check_open_files(allowed: int, *, runs: bool) -> Finding:
    if allowed == sys.maxsize:
        return fine(ABOUT, "the number of open files has no limit")
    whose = "the node" if runs else "a node that is started from here"
    advice = "LimitNOFILE=65536 in its systemd unit, or ulimit -n 65536"
    if allowed < OPEN_FILES_MIN:
        meaning = f"{whose} may open only {allowed} files, and will soon refuse clients"
        return problem(ABOUT, meaning, advice)
    if allowed < OPEN_FILES_USUAL:
        meaning = f"{whose} may open {allowed} files, and each client takes one"
        return warning(ABOUT, meaning, advice)
    return fine(ABOUT, f"{whose} may open {allowed} files")


def _check_memory(memory: int, quota: int) -> Finding:
    if memory < MEMORY_MIN_BYTES:
        meaning = f"the node has only {readable(memory)} of memory, and may be killed at any time"
        return problem(ABOUT, meaning, f"give it {readable(MEMORY_MIN_BYTES)} or more")
    if memory < COPIES * quota:
        return warning(
            ABOUT,
            f"the store may grow to {readable(quota)}, for which a node needs "
            f"{readable(COPIES * quota)} of memory, but it has {readable(memory)}",
            f"give it more, or set quota_bytes to {memory // COPIES}",
        )
    return fine(ABOUT, f"{readable(memory)} of memory is enough for the store")
