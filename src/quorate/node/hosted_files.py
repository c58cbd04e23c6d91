"""The chunks of files on a node.

Law: in a cluster without files, nodes do nothing for files. The first chunk opens their storage.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Sequence
from typing import Final

from quorate.errors import QuorateError, StorageFailed
from quorate.files.entries import ENTRIES, WRITERS
from quorate.files.messages import FileMessage, ReplaceEntry
from quorate.files.requests import FileRequest
from quorate.files.server.chunk_store import DiskChunks
from quorate.files.server.copies import Copies
from quorate.files.server.departures import Departures
from quorate.files.server.garbage import Garbage
from quorate.files.server.repair import Cluster, Repair
from quorate.files.server.service import FileService, Tell
from quorate.kv.commands import Refusal, RefusalCode
from quorate.kv.machine import KeyValueMachine
from quorate.kv.requests import Failed
from quorate.node.data_directory import FILES
from quorate.runtime.ports import Ports
from quorate.runtime.tasks import TaskScope
from quorate.store.types import prefix_end

CHUNKS: Final = "chunks"
TABLE: Final = "table"
MILLISECOND: Final = 1_000_000
REPLAY_POLL_SECONDS: Final = 0.1
LOOK_SECONDS: Final = 5.0
"""How often a node without files looks whether the cluster has some."""

logger: logging.Logger = logging.getLogger("quorate.files")


class HostedFiles:
    """The files of a node. `directory` is where their chunks are.

    `is_replayed` returns whether the store has applied the log that the node started with.
    `lost_revisions` are those of `Identity`.
    """

    def __init__(  # noqa: PLR0913  assembled in one place, `Node`
        self,
        directory: str,
        machine: KeyValueMachine,
        ports: Ports,
        scope: TaskScope,
        *,
        cluster: Cluster,
        is_replayed: Callable[[], bool],
        lost_revisions: Sequence[tuple[int, int]],
        post: Callable[[int, FileMessage], None],
    ) -> None:
        self._directory = directory
        self.disks: Sequence[str] = ()
        """Existing directories for large chunks, if they are not to be in that of the node."""
        self._cluster = cluster
        self._is_replayed = is_replayed
        self._lost_revisions = lost_revisions
        self._post = post
        self._machine = machine
        self._ports = ports
        self._scope = scope
        self._service: FileService | None = None
        self._garbage: Garbage | None = None
        self._copies: Copies | None = None
        self._repair: Repair | None = None
        self._departures: Departures | None = None
        self._opening: asyncio.Task[None] | None = None
        self._starting: asyncio.Task[None] | None = None
        self._waiting: list[tuple[FileRequest, Tell]] = []
        """Requests that came while the storage was opened."""
        self._early: list[tuple[int, FileMessage]] = []
        """The same for messages."""

    def start(self) -> None:
        """Open the storage if there is one: it may have chunks that nobody needs any more.

        If the disk was replaced, there is none, and the node has to get all its chunks anew.
        """
        if self._ports.files.exists(self._directory):
            self._open()
        else:
            self._scope.spawn(self._wait_for_files(), "files-wait")

    def serve(self, request: FileRequest, tell: Tell) -> None:
        """Carry out a client's request, and send the response to `tell`."""
        if self._service is not None:
            self._service.serve(request, tell)
            return
        self._waiting.append((request, tell))
        self._open()

    def why_stay(self, node: int) -> str:
        """Return why a node can't leave the cluster now, or "". The store's leader asks this."""
        if not self.are_used:
            return ""
        if self._departures is not None:
            return self._departures.why_stay(node)
        self._open()
        return "the files are being opened: try again in a moment"

    def received(self, sender: int, message: FileMessage) -> None:
        """Process a message of another node. The first one may open the storage."""
        if isinstance(message, ReplaceEntry):
            self._cluster.replace(message)
        elif self._copies is not None:
            self._copies.received(sender, message)
        else:
            self._early.append((sender, message))
            self._open()

    async def close(self) -> None:
        """Stop, and close the storage."""
        if self._opening is not None:
            await self._opening
        if self._starting is not None:
            self._starting.cancel()
        for part in (self._departures, self._garbage, self._repair, self._service):
            if part is not None:
                part.close()

    async def _wait_for_files(self) -> None:
        """Open the storage soon after the first file appears in the cluster."""
        while self._opening is None:
            if self._has_names():
                self._open()
            await asyncio.sleep(LOOK_SECONDS)

    @property
    def are_used(self) -> bool:
        """Whether the cluster has files, or a client is writing the first one."""
        return self._has_names() or self._has_names(WRITERS)

    def _has_names(self, prefix: bytes = ENTRIES) -> bool:
        entries = self._machine.history.live_ascending(prefix, prefix_end(prefix))
        return next(entries, None) is not None

    def _open(self) -> None:
        if self._opening is None:
            self._opening = self._scope.spawn(self._begin(), "files-open")

    async def _begin(self) -> None:
        files, directory = self._ports.files, self._directory

        def open_store() -> DiskChunks:
            disks = [disk for disk in self.disks if files.exists(disk.rpartition("/")[0])]
            if len(disks) < len(self.disks):
                missing = ", ".join(disk for disk in self.disks if disk not in disks)
                logger.error("no disk is at %s: the node goes on with the others", missing)
                if not disks:
                    raise StorageFailed("none of the disks for files is there")
            files.make_directory(directory)
            table = self._ports.tables(f"{directory}/{TABLE}")
            own = f"{directory}/{CHUNKS}"
            return DiskChunks(files, table, (*disks, own), len(disks) or 1)

        thread = self._ports.background("quorate-files-open")
        refusal = Refusal(RefusalCode.UNAVAILABLE, "the node's files can't be opened")
        try:
            store = await thread.run(open_store)
        except (QuorateError, OSError) as error:
            logger.error("the files in %s can't be opened: %s", directory, error)  # noqa: TRY400  a traceback would not help
            refusal = Refusal(refusal.code, f"{refusal.message}: {error}")
            self._opening = None
        else:
            for disk, count in store.unknown.items():
                logger.warning(
                    "%s has %d chunks that %s does not list, and they are left alone: to use them "
                    "after a restore, stop the node and move the old %s directory here",
                    *(disk, count, directory, FILES),
                )
            self._service = FileService(store, self._ports.background)
            self._begin_copies(self._service)
            self._starting = self._scope.spawn(self._begin_work(self._service), "files-start")
        finally:
            thread.close()
        waiting, self._waiting = self._waiting, []
        for request, tell in waiting:
            if self._service is not None:
                self._service.serve(request, tell)
            else:
                tell(Failed(request.id, refusal))

    def _begin_copies(self, service: FileService) -> None:
        self._copies = Copies(service, self._post, self._scope)
        early, self._early = self._early, []
        for sender, message in early:
            self._copies.received(sender, message)

    async def _begin_work(self, service: FileService) -> None:
        """Start garbage collection and repair, which must not act on old states of the store."""
        while not self._is_replayed():  # noqa: ASYNC110  this happens once, at the start
            await asyncio.sleep(REPLAY_POLL_SECONDS)
        assert self._copies is not None
        self._garbage = Garbage(
            self._cluster.node,
            lambda: self._machine,
            service,
            self._cluster.commit,
            lambda: self._ports.clock.wall() // MILLISECOND,
            members=self._cluster.members,
            lost_revisions=self._lost_revisions,
        )
        self._repair = Repair(self._cluster, lambda: self._machine, service, self._copies)
        self._garbage.on_change = self._repair.changed
        self._garbage.begin()
        self._repair.begin()
        self._departures = Departures(
            self._cluster, self._machine, self._garbage, self._repair, self._scope
        )
        self._departures.begin()
