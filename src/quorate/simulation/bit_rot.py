"""Finds the stored bytes of a simulated disk, and flips their bits."""

from __future__ import annotations

from pathlib import Path
from random import Random
from typing import Final, NamedTuple

from quorate.runtime.wal import records
from quorate.runtime.wal.segment import PREFIX, sequence_of
from quorate.simulation.disk import VirtualFiles

UNPROVEN_BATCHES: Final = 2
"""After a crash, damage to a log's last synced batch may look like a torn write."""


class Stretch(NamedTuple):
    """Some bytes of a file. A local file is one of SQLite, which is real."""

    path: str
    start: int
    end: int
    is_local: bool = False
    padding: range = range(0)
    """The offsets among them that hold nothing, so that nobody reads them."""

    def flip(self, files: VirtualFiles, rng: Random) -> int:
        """Flip one of their bits, durably, and return its number in the file."""
        bit = rng.randrange(self.start * 8, self.end * 8)
        while bit // 8 in self.padding:
            bit = rng.randrange(self.start * 8, self.end * 8)
        if not self.is_local:
            files.flip(self.path, bit)
            return bit
        with Path(files.local.directory(self.path)).open("r+b") as file:
            file.seek(bit // 8)
            flipped = file.read(1)[0] ^ 1 << bit % 8
            file.seek(bit // 8)
            file.write(bytes([flipped]))
        return bit


def stored(files: VirtualFiles, *, spared_batches: int = UNPROVEN_BATCHES) -> list[list[Stretch]]:
    """Return for each file with content where that is. Of a log, the last batches are left out."""
    found: dict[str, list[Stretch]] = {}
    logs: dict[str, list[Stretch]] = {}
    for path in files.paths():
        directory, _, name = path.rpartition("/")
        if sequence_of(name) is not None:
            logs.setdefault(directory, []).extend(_records_in(path, files.content(path)))
        elif not name.startswith(PREFIX) and (size := len(files.content(path))):
            found[path] = [Stretch(path, 0, size)]
    for log in logs.values():
        for record in log[: max(len(log) - spared_batches, 0)]:
            found.setdefault(record.path, []).append(record)
    root = files.local.directory("")
    for local in Path(root).rglob("*.db"):
        path = str(local).removeprefix(root)
        if size := local.stat().st_size:
            found[path] = [Stretch(path, 0, size, is_local=True)]
    return [found[path] for path in sorted(found)]


def _records_in(path: str, image: bytes) -> list[Stretch]:
    """Return the batches of a segment. The first one begins with the segment's opening."""
    preamble = records.read_preamble(image)
    found: list[Stretch] = []
    start, offset, batch, padding = 0, records.PREAMBLE_BYTES, 0, range(0)
    while preamble and (header := records.read_header(image, offset, preamble.salt)):
        if header.batch < batch:
            break  # of an earlier use of this file
        end, batch = offset + records.HEADER_BYTES + header.length, header.batch
        offset = records.padded(end)
        if header.kind == records.RecordKind.BATCH:
            found.append(Stretch(path, start, end, padding=padding))
            start = offset
        padding = range(end, offset)
    return found
