"""Makes the first file of a recovered database from a copy and the entries of its log."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import closing, suppress
from pathlib import Path
from typing import NamedTuple

import apsw
import msgspec

from quorate.errors import SnapshotDamaged
from quorate.hosting.groups.recovery.offline import Copy, CopyFiles, EntriesAfter, Found, Taken
from quorate.hosting.host import Host
from quorate.hosting.recovery import StoppedNode, Survivors
from quorate.runtime.disk import presence
from quorate.runtime.disk.private_files import make_private_directory
from quorate.runtime.disk.scratch import scratch_directory
from quorate.sql.plain_file import check_file, find_damage
from quorate.sql.server.applying.replica import (
    BASE,
    NAME_DIGITS,
    SUFFIX,
    CopyDiffers,
    Replica,
    Sync,
    copy_with_spool,
    explained,
    read_base,
    read_parts,
    write_parts,
)
from quorate.sql.server.applying.spool import SPOOL, UNFINISHED
from quorate.sql.server.copies.checksums import SUMS, has_checksums, lacks_checksums, seal
from quorate.sql.server.copies.uploads import complete_seed


class Source(NamedTuple):
    """One node's copy of a database."""

    path: str
    entries: Sequence[tuple[int, bytes]]
    """The log after the file's base."""


class DatabaseFiles(CopyFiles[Source]):
    """The copies of the databases on stopped nodes."""

    def read(
        self, node: StoppedNode, directory: str, entries_after: EntriesAfter
    ) -> Found[Source] | None:
        """Return the newest file of a copy. Only `take` opens it."""
        local = Path(node.ports.local.directory(directory))
        path = max(map(str, local.glob("[0-9a-f]" * NAME_DIGITS + SUFFIX)), default="")
        try:
            base = read_base(path) if path else None
        except msgspec.DecodeError as error:
            raise SnapshotDamaged(f"{path}{BASE} is damaged") from error
        if base is None:
            return None
        entries = entries_after(base)
        return Found(base, Source(path, entries), is_empty=not base.index and not entries)

    def take(self, name: str, copies: Sequence[Copy[Source]], relative: str) -> Taken | None:  # noqa: ARG002  the file has all
        """Check the first copy, and apply its log to it. The node's own stays where it is."""
        is_own = copies[0].node is self.survivors.own
        if not _take(self.survivors, copies[0].content, relative, is_own=is_own):
            return None
        return Taken([] if is_own else [relative])

    def title(self, name: str) -> str:
        """Return what messages call a database."""
        return f"the database {name!r}"


def write_whole(path: str, entries: Sequence[tuple[int, bytes]], host: Host, target: str) -> None:
    """Copy a running database, with the entries that only its log has."""
    make_private_directory(Path(target).parent)
    copy_with_spool(path, target)
    with (
        closing(Replica(target, host.ports.local.sync, host.cluster_id)) as file,
        suppress(CopyDiffers),
    ):
        for entry in entries:  # a copy that differs is the last resort, as far as it gets
            file.apply([entry])
    Path(target + SPOOL).unlink(missing_ok=True)


def write_seed(
    path: str, entries: Sequence[tuple[int, bytes]], host: Host, target: str, start: int
) -> None:
    """Make the seed of a log that goes on after the entry `start`. Raises QuorateError."""
    unfinished, sync = target + UNFINISHED, host.ports.local.sync
    try:
        write_whole(path, entries, host, unfinished)
        check_file(unfinished, "the best copy", indexes=False)
        with closing(Replica(unfinished, sync, host.cluster_id)) as file:
            file.begin_at(start)
        complete_seed(target, sync)
    except (apsw.Error, OSError) as error:
        raise explained(error, unfinished) from error


def _take(survivors: Survivors, copy: Source, relative: str, *, is_own: bool) -> bool:
    """Make a copy the node's own, with all entries of its log. Return False if it is damaged."""
    if lacks_checksums(copy.path):
        return False
    cluster, local = survivors.own.cluster_id, survivors.ports.local
    if not survivors.staging:
        with scratch_directory("quorate-recover-") as scratch:
            return _catch_up(copy, _duplicate(copy, Path(scratch), _no_sync), _no_sync, cluster)
    path, directory = copy.path, f"{survivors.staging}/{relative}"
    if not is_own:
        staged = Path(local.directory(directory))
        survivors.ports.files.make_directory(directory)
        make_private_directory(staged)
        path = _duplicate(copy, staged, local.sync)
        local.sync(str(staged.parent))
    is_intact = _catch_up(copy, path, local.sync, cluster)
    if not is_intact:
        survivors.ports.files.remove_tree(directory)
    return is_intact


def _duplicate(copy: Source, directory: Path, sync: Sync) -> str:
    """Return the path of a duplicate. SQLite would write beside the file, even to read it."""
    path = str(directory / Path(copy.path).name)
    for suffix in ("", "-wal", BASE, SPOOL, *[SUMS] * has_checksums(copy.path)):
        if presence.exists(copy.path + suffix):
            write_parts(path + suffix, read_parts(copy.path + suffix), sync)
    if has_checksums(copy.path):
        seal(path, sync)
    return path


def _no_sync(_: str) -> None:
    """Do nothing: the files of a dry run need not last."""


def _catch_up(copy: Source, path: str, sync: Sync, cluster: int) -> bool:
    """Apply a copy's log to the file `path`. Return False if the file is damaged."""
    try:
        if find_damage(path, indexes=True):
            return False
    except apsw.Error as error:
        # Another error may pass, and is no reason to give a copy up.
        raise explained(error, path) from error
    with suppress(CopyDiffers), closing(Replica(path, sync, cluster)) as file:
        file.apply(copy.entries)
        if file.index >= file.base.reached:
            file.mark(file.base)
            return True
    return False
