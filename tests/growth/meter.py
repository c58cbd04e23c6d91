"""Counts what a piece of work costs all processes of a simulation together."""

from __future__ import annotations

import cProfile
import gc
import resource
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

import pytest

from quorate.runtime.wal.segment import PREFIX
from quorate.simulation.disk import VirtualFile, VirtualFiles
from quorate.simulation.network import Stream
from quorate.simulation.table import VirtualTable

NOISE = {
    "calls": 20_000,
    "cpu_ms": 300,
    "sent": 20_000,
    "read": 100_000,
    "written": 100_000,
    "left": 50_000,
}
"""The measures, and by how much each may differ without a meaning, as by a heartbeat more.

`calls` are those of functions. `cpu_ms` finds what they miss, such as work in C. The others are
bytes: sent over the network, read from and written to disks, and left on them outside the logs.
"""


@contextmanager
def metered(costs: Counter[str], left: Callable[[], int]) -> Iterator[None]:
    """Add the cost of the body to `costs`. `left()` returns the bytes on the disks."""
    profile = cProfile.Profile(subcalls=False)
    with pytest.MonkeyPatch.context() as patch:
        _count_simulated_bytes(patch, costs)
        costs.subtract(_real_costs(), left=left())
        gc.disable()  # a collection takes time for all objects, also those of other tests
        try:
            with profile:
                yield
        finally:
            costs.update(_real_costs(), left=left())
            gc.enable()
    costs["calls"] += sum(each.callcount for each in profile.getstats())


def left_on(disk: VirtualFiles) -> int:
    """Return the bytes on a simulated disk. The size of a log depends on its last snapshot."""
    paths = (path for path in disk.paths() if not Path(path).name.startswith(PREFIX))
    return sum(disk.open(path).size() for path in paths) + left_in(Path(disk.local.directory("")))


def left_in(directory: Path) -> int:
    """Return the bytes in a real directory."""
    return sum(each.stat().st_size for each in directory.rglob("*") if each.is_file())


def _real_costs() -> dict[str, int]:
    """Return what this process and its ended children have used. Some files are real."""
    io = Path("/proc/self/io")
    found = dict(line.split(": ") for line in io.read_text().splitlines()) if io.exists() else {}
    read, written = int(found.get("rchar", 0)), int(found.get("wchar", 0))
    return {"cpu_ms": round(_cpu_ms()), "read": read, "written": written}


def _cpu_ms() -> float:
    """Return the CPU time outside the kernel. That inside depends on the machine's free memory."""
    processes = resource.RUSAGE_SELF, resource.RUSAGE_CHILDREN
    return sum(resource.getrusage(each).ru_utime for each in processes) * 1000


def _count_simulated_bytes(patch: pytest.MonkeyPatch, costs: Counter[str]) -> None:
    """A log fills its segments with zeros and reads them whole. Both would hide the rest."""
    send, read, write, commit = (
        Stream.write,
        VirtualFile.read,
        VirtualFile.write,
        VirtualTable.write,
    )

    def sending(stream: Stream, data: bytes) -> None:
        costs["sent"] += len(data)
        send(stream, data)

    def reading(file: VirtualFile, offset: int, size: int) -> bytes:
        data = read(file, offset, size)
        costs["read"] += 0 if PREFIX in file._inode.path else len(data)
        return data

    def writing(file: VirtualFile, offset: int, data: bytes) -> None:
        is_filling = PREFIX in file._inode.path and data == bytes(len(data))
        costs["written"] += 0 if is_filling else len(data)
        write(file, offset, data)

    def committing(table: VirtualTable, changes: Sequence[tuple[bytes, bytes | None]]) -> None:
        """Count the changes alone: unlike a real table, a simulated one rewrites all its rows."""
        written, begun = costs["written"], _cpu_ms()
        commit(table, changes)
        costs["cpu_ms"] -= _cpu_ms() - begun
        costs["written"] = written + sum(len(key) + len(value or b"") for key, value in changes)

    patch.setattr(Stream, "write", sending)
    patch.setattr(VirtualFile, "read", reading)
    patch.setattr(VirtualFile, "write", writing)
    patch.setattr(VirtualTable, "write", committing)
