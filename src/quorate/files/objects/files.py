"""`Files` with their bytes in an object store."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from typing import Any, NoReturn

from quorate.engines.objects.port import ObjectStore
from quorate.errors import QuorateError, Unavailable, UnsupportedByEngine
from quorate.files.client.check import CopyReport
from quorate.files.client.editor import Access
from quorate.files.client.files import Disks, FileCapabilities, Files, Places
from quorate.files.client.tree import Path, Stage, Tree
from quorate.files.client.upload import Upload
from quorate.files.client.writers import Writers
from quorate.files.entries import parse_path, permit_key
from quorate.files.objects.binding import Binding
from quorate.files.objects.check import ObjectCheck
from quorate.files.objects.collector import Collector
from quorate.files.objects.holds import ObjectHolds
from quorate.files.objects.keys import ELECTION, NONCE_BYTES, new_extent_id, upload_key
from quorate.files.objects.name_store import NameStore
from quorate.files.objects.references import ObjectStage
from quorate.files.objects.router import ObjectRouter
from quorate.files.objects.upload import Destination, ObjectUpload
from quorate.recipes.context import ClaimContext
from quorate.recipes.election import Election
from quorate.runtime.concurrency.stopping import stopping_after
from quorate.runtime.concurrency.tasks import ended
from quorate.runtime.ports import Ports, Randomness
from quorate.store.arguments import checked
from quorate.store.types import Put


@checked
class ObjectFiles(Files):
    """The files of a store that is reached at `addresses`, with their bytes in `place`.

    If it `collects`, the client offers to collect garbage once it has used the files.
    """

    def __init__(
        self,
        context: ClaimContext,
        place: ObjectStore,
        addresses: Sequence[str],
        ports: Ports,
        timeout: float,
        *,
        collects: bool,
    ) -> None:
        keeper, scope, chance = context.keeper, context.scope, ports.randomness
        self._context = context
        self._binding = Binding(context.store, place, addresses, chance)
        names = NameStore(context.store, self._binding)
        router = ObjectRouter(names, self._binding, timeout)
        super().__init__(names, router, keeper, ports, scope)
        self._destination = Destination(names, self._binding, router, scope)
        self._tree = _ObjectTree(names, ports.clock, chance)
        self._writers = _ObjectWriters(names, context, chance, self._binding)
        holds = ObjectHolds(router, scope, context.store, keeper)
        self.access = Access(self._tree, router, self._begin_upload, self._writers.permit, holds)
        self.collector = Collector(names, self._tree, self._binding, chance)
        self._offers = collects
        self._collecting: asyncio.Task[Any] | None = None
        self._binding.on_bound = self._offer

    @property
    def binding(self) -> Binding:
        """The place, and its check against the store's record."""
        return self._binding

    @property
    def capabilities(self) -> FileCapabilities:
        """The features that these files have."""
        able = self._store.capabilities
        return FileCapabilities(nodes=False, quotas=able.past_revisions and able.range_deletes)

    async def check(self, path: str = "", *, read: bool = False) -> CopyReport:
        """Find out whether all objects of a file are there, or of all files in a directory.

        With `read`, they are read and compared with their checksums.
        """
        check = ObjectCheck(self._tree, self._destination.router, self._binding, read=read)
        return await check.run(parse_path(path))

    async def collect_garbage(self, *, once: bool = False, timeout: float | None = None) -> int:  # noqa: ASYNC109  also for threads
        """Delete the objects that no file needs: see `Files.collect_garbage`."""
        await self.stop_collecting()
        await self._binding.check(writes=True)
        work = self.collector.collect_once if once else self.collector.work
        task = self._scope.spawn(_outcome_of(work, self._election()), "files-garbage")
        self._collecting = task
        try:
            async with stopping_after(timeout):
                await ended(task)
            if not task.done():
                return 0
        finally:
            task.cancel()
        if task.cancelled():
            raise Unavailable(
                "garbage collection was stopped: the client was closed, or started a new collection"
            )
        if isinstance(outcome := task.result(), QuorateError):
            raise outcome
        return outcome

    async def stop_collecting(self) -> None:
        """Leave the garbage to other clients. It must come before the end of the leases."""
        self._offers = False
        if self._collecting is not None:
            self._collecting.cancel()
            await ended(self._collecting)

    async def adopt(self) -> None:
        """Declare that this store owns the objects: see `Files.adopt`."""
        await self._binding.adopt()

    async def set_quota(
        self, bucket: str, *, max_bytes: int | None = None, max_files: int | None = None
    ) -> None:
        """Limit a top directory. Raises UnsupportedByEngine if the store can't count it."""
        if not self.capabilities.quotas:
            engine = self._store.capabilities.engine
            raise UnsupportedByEngine(
                f"{engine} does not support file quotas, because it has no snapshot reads"
            )
        await super().set_quota(bucket, max_bytes=max_bytes, max_files=max_files)

    async def set_copies(self, bucket: str, copies: int | None) -> None:
        """Raise UnsupportedByEngine."""
        del bucket, copies
        self._refuse("set_copies", "it handles replication itself")

    async def copies(self, bucket: str) -> int | None:
        """Raise UnsupportedByEngine."""
        del bucket
        self._refuse("copies", "it handles replication itself")

    async def disks(self, *, skip_down: bool = False) -> Disks:
        """Raise UnsupportedByEngine."""
        del skip_down
        self._refuse("disks", "use its own tools to check its free space")

    async def locations(self, path: str) -> Places:
        """Return the parts of a file. No node has any of them."""
        return [each._replace(nodes=()) for each in await super().locations(path)]

    def _refuse(self, what: str, reason: str) -> NoReturn:
        raise UnsupportedByEngine(f"{self._binding.place.url} has no {what}: {reason}")

    def _election(self) -> Election:
        return Election(self._context, ELECTION, value=self._context.client)

    def _offer(self) -> None:
        if self._offers:
            offer = self.collector.offer(self._election())
            self._collecting = self._scope.spawn(offer, "files-garbage")

    async def _begin_upload(self, path: Path) -> Upload:
        # One permit serves all top directories: there are no rights on single ones here.
        del path
        nonce = self._ports.randomness.bits(8 * NONCE_BYTES).to_bytes(NONCE_BYTES)
        permit = await self._writers.permit()
        return ObjectUpload(new_extent_id(nonce, permit.number), permit, self._destination)


async def _outcome_of(
    work: Callable[[Election], Awaitable[int]], election: Election
) -> int | QuorateError:
    """Return an error instead of raising it, since the scope would log it as a failure."""
    try:
        return await work(election)
    except QuorateError as error:
        return error


class _ObjectTree(Tree):
    def stage(self) -> Stage:
        return ObjectStage(self.store, self._known, self._chance)

    async def need_own_files(self) -> None:
        """Do nothing: the `NameStore` has checked the binding."""


class _ObjectWriters(Writers):
    def __init__(
        self, store: NameStore, context: ClaimContext, chance: Randomness, binding: Binding
    ) -> None:
        super().__init__(store, context.keeper, chance, context.scope)
        self._binding = binding

    async def _create(self, number: int, top: bytes, lease: int) -> int:
        """Write a permit, with the note that tells the collector of it after its end."""
        # Or a client that outlives its store would write objects that nobody finds.
        await self._binding.need_same_store()
        both = Put(permit_key(number), top, lease), Put(upload_key(number), b"")
        revision = (await self._store.commit(then=both)).revision
        await self._binding.need_same_store()  # `adopt` ends only the permits that it finds
        return revision
