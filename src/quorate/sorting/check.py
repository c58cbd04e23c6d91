"""Checks whether a file is sorted, and whether it matches its manifest."""

from __future__ import annotations

import zlib
from collections.abc import Iterator
from functools import lru_cache
from io import FileIO
from pathlib import Path
from typing import Final

import msgspec
import numpy as np
import numpy.typing as npt

from quorate.errors import InvalidRequest
from quorate.sorting.columns.reader import read_rows
from quorate.sorting.columns.tables import ColumnTable
from quorate.sorting.columns.worker import column_names, survey
from quorate.sorting.files.workspace import manifest_of
from quorate.sorting.formats import (
    Auto,
    Columns,
    Csv,
    FileFault,
    Format,
    Records,
    RowFault,
    TextColumns,
)
from quorate.sorting.guessing.column_names import resolved_keys
from quorate.sorting.guessing.recognition import content_of, format_of_files
from quorate.sorting.plan import Input
from quorate.sorting.report import CheckReport, Manifest, OnProgress, format_checksum
from quorate.sorting.rows.records import RecordTable
from quorate.sorting.rows.row_hashes import BLOCK_BYTES, Bytes
from quorate.sorting.rows.row_order import equal_neighbours, first_disorder
from quorate.sorting.rows.row_places import place_of
from quorate.sorting.rows.tables import UNLIMITED, CheckableRows, tables_of
from quorate.sorting.rows.text_columns import end_of_rows, text_rows
from quorate.sorting.splits import NEWLINE
from quorate.sorting.workers.tasks import Tally

READ_BYTES: Final = 4 << 20
CRC_BYTES: Final = 1 << 18
"""How many bytes are summed up at once: they stay in the processor's cache."""


def check_file(found: Input, kind: Format, on_progress: OnProgress) -> CheckReport:
    """Read a file once, and report on it. Raises InvalidRequest if a row is ill-formed."""
    tally = Tally()
    read = crc_sum = duplicates = 0
    disorder: int | None = None
    last = b""
    tables = _column_tables(found, kind) if isinstance(kind, Columns) else _tables(found, kind)
    for table, size in tables:
        first = table.key(0)
        if disorder is None:
            place = 0 if tally.rows and first < last else first_disorder(table)
            disorder = None if place is None else tally.rows + place
        duplicates += equal_neighbours(table) + (first == last and tally.rows > 0)
        last = table.key(-1)
        tally += table.tally()
        if isinstance(table, RecordTable):
            crc_sum += _sum_of_crcs(table.rows)
        read += size
        on_progress("check", min(read, found.size), found.size)
    return CheckReport(
        rows=tally.rows,
        checksum=format_checksum(tally.checksum),
        crc_sum=f"{crc_sum:x}" if isinstance(kind, Records) else None,
        duplicate_keys=duplicates,
        first_disorder=disorder,
        as_manifest=_matches_manifest(Path(found.path), tally),
    )


def _column_tables(found: Input, kind: Columns) -> Iterator[tuple[CheckableRows, int]]:
    """Yield the rows of a file of columns, a part at a time, with their size in bytes."""
    try:
        (groups,) = survey(kind, [found.path])
        keys = resolved_keys(kind.keys, column_names(kind, [found.path]))
        kind = msgspec.structs.replace(kind, keys=keys)
        for group in range(len(groups)):
            for batch in read_rows(kind, found.path, group):
                yield ColumnTable(kind, batch), batch.nbytes
    except FileFault as fault:
        raise InvalidRequest(str(fault)) from fault


def _tables(found: Input, kind: Format) -> Iterator[tuple[CheckableRows, int]]:
    """Yield the rows of a file, a part at a time, with their size in bytes.

    Each table is valid until the next.
    """
    buffer: Bytes = np.empty(READ_BYTES + BLOCK_BYTES, np.uint8)
    kept = 0
    begin = found.begin
    with FileIO(found.path) as file:
        file.seek(begin)
        while True:
            filled = kept + _fill(file, buffer[kept:-BLOCK_BYTES])
            ended = filled < len(buffer) - BLOCK_BYTES
            if ended and filled and found.ending:
                buffer[filled] = ord(NEWLINE)
                filled += 1
            whole = _whole_rows_size(kind, buffer[:filled], ended=ended)
            try:
                if whole and isinstance(kind, TextColumns):
                    for batch in text_rows(kind, buffer, whole, UNLIMITED):
                        yield ColumnTable(kind, batch), batch.nbytes
                elif whole:
                    for table in tables_of(kind, buffer, whole, UNLIMITED):
                        yield table, len(table.data)
            except RowFault as fault:
                raise InvalidRequest(
                    f"{place_of(found.path, begin + fault.offset)}: {fault.reason}"
                ) from fault
            if ended:
                return
            begin += whole
            kept = filled - whole
            # A row that fills the whole buffer needs a larger one.
            following = buffer if whole else np.empty(2 * len(buffer), np.uint8)
            following[:kept] = buffer[whole:filled].copy()
            buffer = following


def _whole_rows_size(kind: Format, data: Bytes, *, ended: bool) -> int:
    """Return the size of the whole rows in this data, which begins with a row."""
    if isinstance(kind, Records):
        whole = len(data) - len(data) % kind.size
        if ended and whole < len(data):
            raise InvalidRequest(
                "the file ends in the middle of a record: its size is not a multiple of "
                f"{kind.size}"
            )
        return whole
    if ended:
        return len(data)
    if isinstance(kind, Csv) and kind.quotes is not False:
        return end_of_rows(data)
    return data.tobytes().rfind(NEWLINE) + 1


def _fill(file: FileIO, buffer: Bytes) -> int:
    """Read until the buffer is full or the file ends. Return the number of bytes."""
    filled = 0
    while filled < len(buffer):
        count = file.readinto(buffer[filled:].data)
        if not count:
            break
        filled += count
    return filled


def format_of_file(path: str, auto: Auto) -> Format:
    """Return the format in the manifest of a file, or else the one that the file seems to have."""
    content = content_of(path)
    manifest = _manifest(Path(path))
    if manifest is not None and auto == Auto():
        return manifest.format
    if content.codec or content.encoding:
        raise InvalidRequest(
            f"{path} is in {content.codec or content.encoding}: only plain text can be checked"
        )
    return format_of_files(auto, [path], [content])


def _matches_manifest(path: Path, tally: Tally) -> bool | None:
    manifest = _manifest(path)
    if manifest is None:
        return None
    return (manifest.rows, manifest.checksum) == (tally.rows, format_checksum(tally.checksum))


def _manifest(path: Path) -> Manifest | None:
    try:
        return msgspec.json.decode(manifest_of(path).read_bytes(), type=Manifest)
    except FileNotFoundError:
        return None
    except msgspec.DecodeError as error:
        raise InvalidRequest(f"{manifest_of(path)} is not a valid manifest: {error}") from error


def _sum_of_crcs(rows: Bytes) -> int:
    """Return the sum of the CRC-32 of each record, like valsort.

    A CRC is linear: it is the CRC of zeros, changed by each byte according to its position.
    """
    size = rows.shape[1]
    tables = _contributions(size)
    step = max(1, CRC_BYTES // size)
    total = 0
    for start in range(0, len(rows), step):
        columns = np.ascontiguousarray(rows[start : start + step].T)
        crcs = np.full(columns.shape[1], zlib.crc32(bytes(size)), np.uint32)
        for table, column in zip(tables, columns, strict=True):
            crcs ^= np.take(table, column, mode="clip")
        total += int(crcs.sum(dtype=np.uint64))
    return total


@lru_cache(maxsize=1)
def _contributions(size: int) -> npt.NDArray[np.uint32]:
    """Return how each value of a byte changes the CRC, for each position in a record."""
    zero = zlib.crc32(b"\0")
    base = np.array([zlib.crc32(bytes([value])) ^ zero for value in range(256)], np.uint32)
    tables = np.empty((size, 256), np.uint32)
    tables[-1] = base
    for place in range(size - 2, -1, -1):
        behind = tables[place + 1]
        tables[place] = (behind >> np.uint32(8)) ^ base[behind & np.uint32(255)]
    return tables
