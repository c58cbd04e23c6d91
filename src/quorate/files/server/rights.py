"""Checks which requests for chunks a user may send."""

from __future__ import annotations

from quorate.files.entries import ENTRIES
from quorate.files.requests import DescribeDisk, FileRequest, LocateFile, ReadChunk
from quorate.hosting.store_view import StoreState
from quorate.kv.accounts import Rights
from quorate.kv.refusals import permission_denied
from quorate.store.types import prefix_end


def check_file(request: FileRequest, rights: Rights | None, machine: StoreState) -> None:
    """Raise `CommandRefusedError` if the user may not send this request about chunks.

    Names are keys, which are checked as such. Knowing the id of an extent gives no right to it.
    """
    if rights is None or rights.root:
        return
    reads = isinstance(request, ReadChunk | LocateFile)
    allowed = rights.readable if reads else rights.writable
    if allowed.covers(ENTRIES, prefix_end(ENTRIES)):
        return
    what = "read" if reads else "write"
    if not rights.directories:
        raise permission_denied(
            f"this user has no permission to {what} files: grant a top directory, or the keys "
            f"under {ENTRIES.decode()!r}"
        )
    if isinstance(request, DescribeDisk | LocateFile):
        return
    rules = machine.directory_rules(rights)
    if not (rules.may_read_extent if reads else rules.may_write_extent)(request.file):
        raise permission_denied(
            f"this user has no permission to {what} the top directory of these bytes"
        )
