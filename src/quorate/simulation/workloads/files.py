"""Clients that write, read and remove files, each of which is a register for the checker.

The bytes of a file repeat the number of its write, so that half a file, or a mix of two, shows at
once. At the end, every file must have enough copies again.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from random import Random

from quorate.client.async_client import AsyncClient
from quorate.errors import OutcomeUnknown, PathMissing, QuorateError
from quorate.files.client.files import Files, PathKind
from quorate.hosting.replication import COPIES
from quorate.simulation.checkers.linearizability import check_linearizability
from quorate.simulation.history import Operation, OperationKind, Outcome, RunHistory
from quorate.simulation.workloads import WorkloadContext

PATHS = ("a/1", "a/2", "b/1")
LIMITED, LIMIT = "a", 250_000
"""A directory that gets a quota in some worlds."""
SIZES = (30, 70_000, 200_000)
"""One chunk of a single block, which is in its row, and two that are files."""


class FileOperation(Operation):
    """One operation on a file. Its revisions are the file's versions."""


def content_of(number: bytes, size: int) -> bytes:
    """Return the bytes of the write with this number."""
    return (number * (size // len(number) + 1))[:size]


async def writer(context: WorkloadContext, client: AsyncClient, name: str, rng: Random) -> None:
    """Write, read, move and remove files."""
    files = client.files
    while context.running():
        await asyncio.sleep(rng.expovariate(3.0))
        path = rng.choice(PATHS)
        number = len(context.history.logs(FileOperation)) + 1
        draw = rng.random()
        if draw < 0.5:
            await _write(context, files, name, path, b"%08d." % number, rng.choice(SIZES))
        elif draw < 0.9:
            await _read(context, files, name, path)
        else:
            await _remove(context, files, name, path)


async def _write(  # the checker needs all of it
    context: WorkloadContext, files: Files, name: str, path: str, number: bytes, size: int
) -> None:
    operation = _begin(context, name, OperationKind.PUT, path, number)

    async def write() -> None:
        operation.revision = await files.write(path, content_of(number, size))

    await _end(context, operation, write)


async def _read(context: WorkloadContext, files: Files, name: str, path: str) -> None:
    operation = _begin(context, name, OperationKind.GET, path)

    async def read() -> None:
        try:
            reader = await files.reader(path)
        except PathMissing:
            return
        try:
            found = await reader.read()
        finally:
            reader.release()  # or the garbage collector of Python would decide when
        operation.found, operation.revision = found[:9], reader.info.version
        if found != content_of(found[:9], reader.info.size):
            operation.found = b"a mix of files"

    await _end(context, operation, read)


async def _remove(context: WorkloadContext, files: Files, name: str, path: str) -> None:
    operation = _begin(context, name, OperationKind.DELETE, path)

    async def remove() -> None:
        try:
            operation.revision = await files.remove(path)
        except PathMissing:
            return
        operation.succeeded = True

    await _end(context, operation, remove)


def _begin(
    context: WorkloadContext, name: str, kind: OperationKind, path: str, value: bytes = b""
) -> FileOperation:
    operation = FileOperation(name, kind, path.encode(), value, 0, context.scheduler.now)
    context.history.logs(FileOperation).append(operation)
    return operation


async def _end(
    context: WorkloadContext, operation: FileOperation, work: Callable[[], Awaitable[None]]
) -> None:
    try:
        await work()
    except OutcomeUnknown:
        return
    except QuorateError:
        operation.outcome = Outcome.FAILED
    else:
        operation.outcome = Outcome.OK
    operation.returned = context.scheduler.now


async def keeper(context: WorkloadContext, client: AsyncClient, name: str, rng: Random) -> None:
    """Wait at the end until every file can be read, and has enough copies again.

    In some worlds, a directory gets a quota. Then this must have counted all that is there.
    """
    waits = ["waits for the files"]
    context.pending[name] = lambda: waits[0]
    limit, wants_limit = 0, rng.random() > 0.7
    while context.running():
        await asyncio.sleep(0.5)
        if wants_limit and not limit:
            limit = await _limit(client.files)
    while waits[0]:
        try:
            missing = await _missing(client.files, COPIES if context.is_whole() else 1)
            waits[0] = missing or await _miscounted(client.files, limit)
        except QuorateError as error:
            waits[0] = f"waits for the files: {error}"
        await asyncio.sleep(0.5)


async def _limit(files: Files) -> int:
    """Set a quota. Return how much there may be from now on, or 0 if that has failed."""
    with suppress(QuorateError):
        await files.make_directory(LIMITED)
        await files.set_quota(LIMITED, max_bytes=LIMIT)
        quota = await files.quota(LIMITED)
        return LIMIT if quota is None else max(LIMIT, quota.bytes)
    return 0


async def _miscounted(files: Files, limit: int) -> str:
    """Return what is wrong with the count of the directory with a quota, or ""."""
    quota = await files.quota(LIMITED) if await files.exists(LIMITED) else None
    if quota is None or not limit:
        return ""
    found = await files.list(LIMITED)
    there = sum(info.size for info in found), len(found)
    is_right = there == quota[:2] and quota.bytes <= limit
    return "" if is_right else f"/{LIMITED} has {there}, and its quota has counted {quota}"


async def _missing(files: Files, copies: int) -> str:
    """Return what a file still lacks, or ""."""
    async for info in files.walk():
        if info.kind is PathKind.FILE:
            await files.read(info.path)
            for place in await files.locations(info.path):
                if len(place.nodes) < copies:
                    return f"waits for another copy of {info.path}"
    return ""


def check(history: RunHistory) -> Mapping[str, Sequence[str]]:
    """Return what contradicts an order of the operations on each file."""
    return {"files": check_linearizability(history.logs(FileOperation)).violations}
