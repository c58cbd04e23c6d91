"""Checks the system's limits for a node: open files, memory and CPU time."""

from __future__ import annotations

import os
import re
from pathlib import Path
from typing import Final

from quorate.doctor.finding import Finding, fine, problem, readable, warning

ABOUT: Final = "limits"
OPEN_FILES_MIN: Final = 256
OPEN_FILES_USUAL: Final = 4096
"""Each client takes one, and so do the files of databases."""
MEMORY_MIN_BYTES: Final = 256_000_000
COPIES: Final = 3
"""How many times its store a node may have in memory, while it takes a snapshot."""
DEFAULT_QUOTA_BYTES: Final = 2 * 1024**3
GROUPS: Final = Path("/sys/fs/cgroup")
UNLIMITED: Final = 1 << 60


def node_on(directory: str) -> int:
    """Return the process that has locked a data directory, or 0 if there is none."""
    try:
        lock = (Path(directory) / "lock").stat()
        lines = Path("/proc/locks").read_text().splitlines()
    except OSError:
        return 0
    # Not the device: on Btrfs, a file tells another one.
    found = re.search(rf"FLOCK\s+\S+\s+WRITE\s+(\d+)\s+\S+:{lock.st_ino}\s", "\n".join(lines))
    return int(found[1]) if found else 0


def examine_limits(process: int, quota_bytes: int) -> list[Finding]:
    """Look at the limits of a running node, or with 0 at those that one started here would have.

    `quota_bytes` is the largest size of the store in the settings; 0: the default.
    """
    # Some systems hide the processes of other users.
    who = str(process) if Path(f"/proc/{process}/limits").exists() else "self"
    findings = [_check_open_files(who)]
    memory = min(machine_memory(), group_limit(who, "memory", "memory.max"))
    findings.append(_check_memory(memory, quota_bytes or DEFAULT_QUOTA_BYTES))
    cores = group_cores(who)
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


def _check_open_files(who: str) -> Finding:
    text = Path(f"/proc/{who}/limits").read_text()
    # A node raises its soft limit to the hard one.
    skipped = r"\S+\s+" if who == "self" else ""
    found = re.search(rf"^Max open files\s+{skipped}(\d+|unlimited)", text, re.MULTILINE)
    if found is None or not found[1].isdigit():
        return fine(ABOUT, "the number of open files has no limit")
    allowed = int(found[1])
    whose = "a node that is started from here" if who == "self" else "the node"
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


def machine_memory() -> int:
    """Return the memory of this machine in bytes."""
    return os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")


def group_limit(who: str, controller: str, file: str) -> int:
    """Return the lowest limit of a process's control groups in bytes, or a large number."""
    values = [text.strip() for text in _read_groups(who, controller, file)]
    return min((int(value) for value in values if value.isdigit()), default=UNLIMITED)


def group_cores(who: str) -> float:
    """Return how many cores the control groups allow a process to use, or a large number."""
    limits = [text.split() for text in _read_groups(who, "cpu", "cpu.max")]
    return min(
        (int(most) / int(period) for most, period in limits if most != "max"), default=UNLIMITED
    )


def _read_groups(who: str, controller: str, file: str) -> list[str]:
    """Return a file of a process's control group, and of all above it."""
    paths = {}
    for line in Path(f"/proc/{who}/cgroup").read_text().splitlines():
        _, controllers, path = line.split(":", 2)
        paths[controllers] = path.lstrip("/")
    found = []
    # Version 1 has a tree for each controller, and version 2 one for all.
    older = {"memory.max": "memory.limit_in_bytes"}.get(file, file)
    trees = [(GROUPS / controller, controller, older), (GROUPS, "", file)]
    for root, name, wanted in trees:
        if name not in paths:
            continue
        place = root / paths[name]
        # Within a container, the path may be that outside of it.
        above = [each for each in (place, *place.parents) if each.is_relative_to(root)]
        found += [(each / wanted).read_text() for each in above if (each / wanted).is_file()]
    return found
