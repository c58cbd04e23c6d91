"""Sends a SQLite file to the nodes of a new group, which then takes the name of a database.

Nothing changes for users until `publish`. The cluster deletes what a silent client has left.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, closing, suppress
from functools import partial
from pathlib import Path
from shutil import rmtree
from tempfile import mkdtemp
from typing import Final

from quorate.engines.cluster.pool import Retry
from quorate.errors import InvalidRequest, QuorateError, Unavailable
from quorate.protocol.quorum import quorum_size
from quorate.runtime.ports import Background
from quorate.sql.client.listing import require_nodes_in_touch
from quorate.sql.client.result import Result
from quorate.sql.client.router import SqlRouter
from quorate.sql.requests import ControlLoad, FinishUpload, LoadStaged, Step, Uploaded, WriteUpload

PART_BYTES: Final = 2 * 1024 * 1024
RENEW_SECONDS: Final = 5.0
DISCARD_SECONDS: Final = 2.0
"""How long a load that has failed tries to free the nodes' disks at once."""
MARK: Final = "unfinished_load"
"""The table by which an interrupted load row by row is known."""
FOUND: Final = (
    "SELECT type, name FROM sqlite_schema WHERE type IN ('table', 'view') "
    "AND name NOT LIKE 'sqlite\\_%' ESCAPE '\\' AND name NOT IN "
    "(SELECT name FROM pragma_table_list WHERE type = 'shadow') ORDER BY type DESC, rowid DESC"
)


def check_empty(database: str, found: Result) -> None:
    """Raise InvalidRequest if the result of `FOUND` has tables that a load must not replace."""
    names = [name for _, name in found]
    if names and MARK not in names:
        shown = ", ".join(names[:5]) + (", ..." if len(names) > 5 else "")
        raise InvalidRequest(
            f"the database {database} already has tables ({shown}): load the file into a new one, "
            "or ask to replace it"
        )


@asynccontextmanager
async def scratch_file(router: SqlRouter) -> AsyncIterator[tuple[str, Background]]:
    """Give the path of a temporary file, and a thread. The file is deleted after its last call."""
    directory, thread = mkdtemp(prefix="quorate-load-"), router.new_thread()
    try:
        yield f"{directory}/database", thread
    finally:
        with closing(thread):
            await thread.run(partial(rmtree, directory, ignore_errors=True))


@asynccontextmanager
async def staged_load(router: SqlRouter, database: str, token: int) -> AsyncIterator[Load]:
    """Stage a group for a database. It is discarded if the body raises."""
    # Connections of its own, so that the parts don't hold up other calls.
    own = router.with_timeout(router.timeout)
    load = Load(own, database, token)
    renewing = asyncio.create_task(load.renew())
    try:
        await load.stage()
        yield load
    except BaseException:
        with suppress(QuorateError, TimeoutError):
            async with asyncio.timeout(DISCARD_SECONDS):
                await load.take(Step.DISCARD)
        raise
    finally:
        renewing.cancel()
        await asyncio.gather(renewing, return_exceptions=True)
        await own.close()


class Load:
    """One load. Use `staged_load`."""

    def __init__(self, router: SqlRouter, database: str, token: int) -> None:
        self._router = router
        self._database = database
        self._token = token
        self._group = 0
        self._nodes: list[str] = []
        """The nodes that have got every part so far."""
        self._majority = 0

    async def stage(self) -> None:
        """Ask for a new group."""
        staged = await self.take(Step.STAGE)
        self._group, self._nodes = staged.group, list(staged.nodes)
        self._majority = quorum_size(len(staged.nodes))

    async def renew(self) -> None:
        """Notify the cluster that this client is alive, until the task is cancelled."""
        while True:
            await asyncio.sleep(RENEW_SECONDS)
            with suppress(QuorateError):
                await self.take(Step.RENEW)

    async def upload(
        self, path: str, thread: Background, on_progress: Callable[[int, int], object]
    ) -> None:
        """Send a file, and return when a majority has it on disk. `on_progress` gets bytes.

        Raises Unavailable if too many nodes are lost, or else the refusal of the last one.
        """
        size = (await thread.run(Path(path).stat)).st_size
        for offset in range(0, size, PART_BYTES):
            content = await thread.run(_read, path, offset)
            await self._on_all(partial(self._write, offset, content))
            on_progress(offset + len(content), size)
        await self._on_all(partial(self._finish, size))

    async def publish(self, replaces: int) -> None:
        """Give the group its name, unless another group than `replaces` has that."""
        if replaces:
            await require_nodes_in_touch(self._router, self._database)
        await self.take(Step.PUBLISH, replaces)

    async def take(self, step: Step, replaces: int = 0) -> LoadStaged:
        """Ask the store's leader for a step."""
        answer = await self._router.ask_cluster(
            lambda request: ControlLoad(
                request, self._database, step, self._token, self._group, replaces
            ),
            retry=Retry.SAFE if step is Step.PUBLISH else Retry.READ,
        )
        assert isinstance(answer, LoadStaged)
        return answer

    async def _on_all(self, send: Callable[[str], Awaitable[None]]) -> None:
        """Go on without the nodes that fail: they get a copy from the others later."""
        outcomes = await asyncio.gather(*map(send, self._nodes), return_exceptions=True)
        for node, error in zip(list(self._nodes), outcomes, strict=True):
            if error is None:
                continue
            self._nodes.remove(node)
            if not isinstance(error, QuorateError) or isinstance(error, InvalidRequest):
                raise error
            if len(self._nodes) >= self._majority:
                continue
            if isinstance(error, Unavailable):
                raise Unavailable(
                    f"too few nodes accepted the file, and {self._database} is unchanged: {error}"
                ) from error
            raise error

    async def _write(self, offset: int, content: bytes, node: str) -> None:
        await self._router.ask_node(
            node, lambda request: WriteUpload(request, self._database, self._group, offset, content)
        )

    async def _finish(self, size: int, node: str) -> None:
        def make(request: int) -> FinishUpload:
            seconds = self._router.timeout / 2
            return FinishUpload(
                request, self._database, self._group, size, is_copy=False, seconds=seconds
            )

        while True:
            answer = await self._router.ask_node(node, make)
            assert isinstance(answer, Uploaded)
            if answer.is_complete:
                return


def _read(path: str, offset: int) -> bytes:
    with Path(path).open("rb") as file:
        file.seek(offset)
        return file.read(PART_BYTES)
