"""Copies databases to and from SQLite files: one file, or a directory with all databases."""

from __future__ import annotations

import argparse
import json
import os
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Final
from urllib.parse import quote, unquote

from quorate.cli.data.sql_session import progress
from quorate.client.async_client import AsyncClient
from quorate.errors import InvalidRequest, QuorateError
from quorate.platforms import file_names
from quorate.runtime.disk.private_files import make_private_directory
from quorate.sorting.files.endings import check_ending
from quorate.store.types import ReadConsistency

UNITS: Final = ("bytes", "KiB", "MiB", "GiB", "TiB")
SUFFIX: Final = ".db"


def only(known: Sequence[str]) -> str:
    """Return the only database. Raises InvalidRequest if there are others."""
    if len(known) == 1:
        return known[0]
    shown = f"there are {', '.join(known)}" if known else "there are none yet"
    raise InvalidRequest(f"specify a database: {shown}")


def unknown(name: str) -> InvalidRequest:
    """Return the error for a database that does not exist."""
    return InvalidRequest(f"there is no database {name!r}: see quorate database list")


async def load(client: AsyncClient, parsed: argparse.Namespace) -> int:
    """Copy a file into a database, or each file of a directory into one of its name."""
    known = [each.name for each in await client.list_databases()]
    for name, file in _sources(Path(parsed.load), parsed.database, known).items():
        with progress("rows") as on_progress:
            rows = await client.database(name).load(
                file, on_progress=on_progress, replace=parsed.replace
            )
        done = f"{rows} rows loaded from {file} into {name}"
        print(json.dumps({"database": name, "rows": rows}) if parsed.json else done)
    return 0


async def save(client: AsyncClient, parsed: argparse.Namespace) -> int:
    """Write a database to a file, or all databases to a directory."""
    if not parsed.save.endswith(("/", os.sep)) and not os.path.isdir(parsed.save):  # noqa: ASYNC240, PTH112  nothing else runs
        check_ending(parsed.save, "a SQLite file")
    known = [each.name for each in await client.list_databases()]
    if parsed.database and parsed.database not in known:
        raise unknown(parsed.database)
    consistency = ReadConsistency.STALE if parsed.stale else ReadConsistency.LINEARIZABLE
    targets = _targets(parsed.save, parsed.database, known)
    failed = []
    for name, file in targets.items():
        try:
            with progress("bytes") as on_progress:
                database = client.database(name)
                size = await database.save(file, on_progress=on_progress, consistency=consistency)
        except QuorateError as error:
            if len(targets) == 1:
                raise
            # One dead database must not cost the others their backup.
            print(f"quorate: {name} was not saved: {error}", file=sys.stderr)
            failed.append(name)
        else:
            done = f"{name} saved to {file}: {size_for_people(size)}"
            print(json.dumps({"database": name, "bytes": size}) if parsed.json else done)
    others = ", other databases" if known != list(targets) else ""
    print(
        f"quorate: this leaves out keys, maps, files{others}: quorate backup save saves everything",
        file=sys.stderr,
    )
    return int(bool(failed))


def _sources(place: Path, database: str, known: Sequence[str]) -> dict[str, Path]:
    """Return the file to load for each database."""
    if not place.exists():
        raise InvalidRequest(f"there is no file {place}")
    if database or not place.is_dir():
        return {database or only(known): place}
    found = {unquote(file.stem): file for file in sorted(place.glob(f"*{SUFFIX}"))}
    if not found:
        raise InvalidRequest(f"no file in {place} ends in {SUFFIX}")
    return found


def _targets(path: str, database: str, known: Sequence[str]) -> dict[str, Path]:
    """Return the file for each database to save. A path that ends with "/" is created."""
    place = Path(path)
    if path.endswith(("/", os.sep)):
        make_private_directory(place)
    if not place.is_dir():
        return {database or only(known): place}
    names = [database] if database else known
    files = {name: quote(name, safe=" ") + SUFFIX for name in names}
    file_names.check(files.values())
    return {name: place / file for name, file in files.items()}


def size_for_people(count: float) -> str:
    """Return a number of bytes with a unit that fits."""
    unit = 0
    while count >= 1024 and unit < len(UNITS) - 1:
        count /= 1024
        unit += 1
    return f"{count:.{0 if unit == 0 else 1}f} {UNITS[unit]}"
