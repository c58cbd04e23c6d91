"""Brings a finished output to where the caller wants it: an address, a pipe or a device.

Such an output is made in the directory for temporary files first. Laws: only one sort at a time
writes to an address, and a finished output is kept until it has arrived.
"""

from __future__ import annotations

import hashlib
import os
import shutil
import stat
import tempfile
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

import msgspec

from quorate.errors import ConfigurationError, InvalidRequest, SortFailed
from quorate.platforms.file_locks import open_locked
from quorate.runtime.disk import presence
from quorate.runtime.disk.scratch import scratch_directory
from quorate.sorting.files.file_systems import remove, upload
from quorate.sorting.files.open_files import is_open_file, is_standard_output, open_file
from quorate.sorting.files.workspace import MANIFEST, manifest_of
from quorate.sorting.report import OnProgress, SortReport
from quorate.sorting.workers.pool import StoppedError
from quorate.store.credentials import without_password

BLOCK_BYTES: Final = 1 << 20
SortTo = Callable[[str], SortReport]
"""Sorts into a file or directory of this machine."""


class _Finished(msgspec.Struct, frozen=True):
    """An output that has not arrived yet, and the sort that made it."""

    sort: str
    report: SortReport


def goes_to_stream(output: str) -> bool:
    """Return whether an output is an open file of a process, a pipe or a device.

    These must stay what they are: a file with the same name would replace them.
    """
    if is_open_file(output) or is_standard_output(output):
        return True
    try:
        mode = Path(output).stat().st_mode
    except OSError:
        return False
    return not (stat.S_ISREG(mode) or stat.S_ISDIR(mode))


def deliver_to_stream(output: str, sort_to: SortTo, on_progress: OnProgress) -> SortReport:
    """Sort, and write the result to a pipe or device. Raises BrokenPipeError if nobody reads it."""
    with scratch_directory("quorate-sort-") as directory:
        local = Path(directory, "output")
        report = sort_to(str(local))
        done = 0
        try:
            with (
                local.open("rb") as source,
                os.fdopen(open_file(output, os.O_WRONLY | os.O_APPEND), "wb") as target,
            ):
                while block := source.read(BLOCK_BYTES):
                    target.write(block)
                    done += len(block)
                    on_progress("deliver", done, report.size)
        except BrokenPipeError:
            raise
        except OSError as error:
            raise SortFailed(f"{output} can't be written: {error}") from error
    return msgspec.structs.replace(report, output=output)


def deliver_to_address(
    output: str, sort_to: SortTo, on_progress: OnProgress, *, sort: str, resume: bool
) -> SortReport:
    """Sort, and copy the result to an address. `sort` names this sort of these inputs.

    An interrupted sort keeps its work only with `resume`. Raises SortFailed if the result can't be
    copied. It is kept then, and `resume` copies it.
    """
    with _scratch_directory(output) as directory:
        local, note = directory / "output", directory / "finished"
        kept = False
        try:
            report = _finished(note, sort) if resume else None
            if report is None:
                _clear(local, note)
                report = sort_to(str(local))
                note.write_bytes(msgspec.json.encode(_Finished(sort, report)))
            try:
                # The nodes of a cluster may have written it to its place.
                if presence.exists(local):
                    _upload(local, output, report, on_progress)
            except (InvalidRequest, SortFailed) as error:
                kept = True
                raise SortFailed(
                    f"{error}; the sorted output is kept as {local}: copy it to its place, or run "
                    "the same command again with --resume"
                ) from error
        except KeyboardInterrupt, StoppedError:
            kept = resume
            raise
        finally:
            if not kept:
                shutil.rmtree(directory)
    return msgspec.structs.replace(report, output=without_password(output))


def _finished(note: Path, sort: str) -> SortReport | None:
    """Return the report of a finished output that has not arrived yet, or None."""
    try:
        found = msgspec.json.decode(note.read_bytes(), type=_Finished)
    except FileNotFoundError, msgspec.DecodeError:
        return None
    return found.report if found.sort == sort else None


def _clear(local: Path, note: Path) -> None:
    """Delete the finished output of an earlier sort."""
    note.unlink(missing_ok=True)
    if local.is_dir():
        shutil.rmtree(local)
    local.unlink(missing_ok=True)


def _upload(local: Path, output: str, report: SortReport, on_progress: OnProgress) -> None:
    done = 0

    def on_done(further: int) -> None:
        nonlocal done
        done += further
        on_progress("deliver", min(done, report.size), report.size)

    # There must never be a manifest next to another output than its own.
    remove(f"{output}{MANIFEST}")
    upload(local, output, on_done)
    upload(manifest_of(local), f"{output}{MANIFEST}", on_done)


@contextmanager
def _scratch_directory(address: str) -> Iterator[Path]:
    """Return a private temporary directory for an output address, the same one each time.

    Raises ConfigurationError if another sort uses it.
    """
    name = hashlib.sha256(address.encode()).hexdigest()[:16]
    directory = Path(tempfile.gettempdir(), f"quorate-sort-{os.getuid()}-{name}")
    directory.mkdir(mode=0o700, exist_ok=True)
    if directory.lstat().st_uid != os.getuid():
        raise ConfigurationError(
            f"{directory} belongs to another user: set TMPDIR to another directory"
        )
    try:
        descriptor = open_locked(directory, os.O_RDONLY)
    except BlockingIOError:
        raise ConfigurationError(
            f"another sort is writing {without_password(address)}: wait for it, or choose another "
            "output"
        ) from None
    try:
        yield directory
    finally:
        os.close(descriptor)
