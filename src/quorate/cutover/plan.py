"""What a cutover moves, and how it reports its progress."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final, NamedTuple, Protocol

from quorate.dht.client.migration import MapsReport
from quorate.dht.home import NODES
from quorate.engines.objects.address import parse_files_address
from quorate.files.client.migration import FilesReport
from quorate.migration import Report

SERVER_OPTIONS: Final = ("endpoint", "profile")


@dataclass(frozen=True, kw_only=True)
class Plan:
    """The options of `quorate migrate`. Files and maps are at a URL, or on the store's `NODES`.

    They are not moved if their target is None.
    """

    timeout: float
    source_files: str = NODES
    target_files: str | None = None
    source_maps: str = NODES
    target_maps: str | None = None
    copy: bool = False
    handover: bool = False
    leave_outbox: bool = False
    reset_tokens: bool = False

    @property
    def shares_files(self) -> bool:
        """Whether both stores name the same object store, so that the contents stay there."""
        if self.target_files is None or NODES in (self.source_files, self.target_files):
            return False
        source, target = map(parse_files_address, (self.source_files, self.target_files))
        # Buckets of one name may be on two servers.
        servers = (source.options.get(each) == target.options.get(each) for each in SERVER_OPTIONS)
        return source.url == target.url and all(servers)


class Observer(Protocol):
    """Is called while a cutover runs."""

    def on_keys(self, copied: int, total: int, revisions_behind: int, /) -> None:
        """Keys were copied."""

    def on_files(self, phase: str, done_bytes: int, total_bytes: int, /) -> None:
        """Files were copied or compared."""

    def on_maps(self, phase: str, entries: int, /) -> None:
        """Entries of maps were copied or compared."""

    def on_notice(self, text: str, /) -> None:
        """There is something that the user must know, such as data that is left behind."""


class Moved(NamedTuple):
    """The report of each part; None if it was not moved."""

    keys: Report | None = None
    files: FilesReport | None = None
    maps: MapsReport | None = None

    @property
    def is_equal(self) -> bool:
        """Whether the source and the target are equal in all that was moved."""
        differs = any(each and each.different for each in (self.files, self.maps))
        return not differs and (self.keys is None or self.keys.equal)
