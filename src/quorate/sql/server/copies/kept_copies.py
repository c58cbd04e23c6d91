"""Keeps the copies that differed from their leader's as SQLite files, since they may be right."""

from __future__ import annotations

import re
from contextlib import closing, suppress
from pathlib import Path
from typing import Final

import apsw

from quorate.runtime.disk import presence
from quorate.runtime.disk.private_files import make_private_directory
from quorate.sql.server.applying.replica import Sync, copy_to, explained, remove
from quorate.sql.server.applying.spool import UNFINISHED
from quorate.sql.server.reading.streams import drop_state

DIRECTORY: Final = "differing"
"""Beside the directories of the copies. Only an operator deletes its files."""
_NAME: Final = re.compile(r"(\d+)-[-0-9a-f]+\.sqlite", re.ASCII)


def kept_path(path: str) -> str:
    """Return where the file of a copy is kept if it differs."""
    file = Path(path)
    return str(file.parent.parent / DIRECTORY / f"{file.parent.name}-{file.stem}.sqlite")


def keep(path: str, sync: Sync) -> None:
    """Keep the file of a copy durably, unless that was done. Raises DiskFull and StorageFailed."""
    target = Path(kept_path(path))
    unfinished = f"{target}{UNFINISHED}"
    try:
        if not presence.exists(target):
            make_private_directory(target.parent)
            copy_to(path, unfinished)
            with closing(apsw.Connection(unfinished)) as file, suppress(apsw.CorruptError):
                file.pragma("journal_mode", "delete")
                drop_state(file)
            sync(unfinished)
            Path(unfinished).replace(target)
        sync(str(target.parent))
        sync(str(target.parent.parent))
    except (apsw.Error, OSError) as error:
        remove(unfinished)
        raise explained(error, unfinished) from error


def kept_files(directory: str) -> list[tuple[int, str]]:
    """Return the files below the directory of all copies, each with the number of its group."""
    with suppress(OSError):
        paths = sorted(Path(directory, DIRECTORY).iterdir())
        return [(int(found[1]), str(e)) for e in paths if (found := _NAME.fullmatch(e.name))]
    return []
