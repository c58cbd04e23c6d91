"""Lets the writers of one name take turns once they have got in each other's way.

The writers of one client wait in a queue. A writer that keeps losing to other clients puts a claim
into the entry of the name's directory. Every commit below depends on that entry anyway, so the
others learn of the claim without a request of their own, and wait until it is gone.

Turns only decide who tries when. Each commit still checks what it has read, so a claim that is
ignored or left behind does no harm.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from hashlib import blake2b
from typing import Final, NamedTuple

import msgspec

from quorate.files.client.stage import Path, Stage, found_in
from quorate.files.entries import Kind, encode_name
from quorate.store.port import Store
from quorate.store.types import KeyValue

CLAIM: Final = "turn."
"""How the attributes of a directory begin that are claims on its names."""
CLAIM_SECONDS: Final = 3.0
"""How long others wait for a claim. Then they remove it, since its writer may be dead."""
POLL_SECONDS: Final = 0.02
QUEUE_SECONDS: Final = 5.0
"""How long a writer waits in a queue. In an outage, each one before it takes a whole timeout."""
_MARK: Final = CLAIM.encode()


class Claim(NamedTuple):
    """A writer's request that others leave a path alone."""

    path: Path
    token: bytes

    @property
    def attribute(self) -> str:
        """Its name among the attributes of the directory."""
        return CLAIM + blake2b(encode_name(self.path[-1]), digest_size=8).hexdigest()

    async def put(self, stage: Stage) -> None:
        """Make the claim, unless another writer has one."""
        await self._replace_token(stage, b"", self.token)

    async def remove(self, stage: Stage) -> None:
        """End the claim, if it is still there."""
        await self._replace_token(stage, self.token, b"")

    async def outwait(self, store: Store, key: bytes) -> bool:
        """Wait until the directory at a key has lost the claim. Return False if it stays."""
        for _ in range(round(CLAIM_SECONDS / POLL_SECONDS)):
            await asyncio.sleep(POLL_SECONDS)
            if claim_in(await store.get(key), self.path) != self:
                return True
        return False

    async def _replace_token(self, stage: Stage, old: bytes, new: bytes) -> None:
        found = await stage.find(self.path[:-1])
        if found is None or found.entry.kind is not Kind.DIRECTORY:
            return
        noted = dict(found.entry.attributes)
        if noted.pop(self.attribute, b"") == old:
            noted |= {self.attribute: new} if new else {}
            entry = msgspec.structs.replace(found.entry, attributes=noted, written=found.revision)
            await stage.change(self.path[:-1], entry)


def claim_in(directory: KeyValue | None, path: Path) -> Claim | None:
    """Return the claim on a path that a version of its directory has."""
    if directory is None or _MARK not in directory.value:
        return None
    token = found_in(directory).entry.attributes.get(Claim(path, b"").attribute)
    return Claim(path, token) if token else None


class Queues:
    """The writers of one client that wait for a path. Only a contested path has a queue."""

    def __init__(self) -> None:
        self._queues: dict[Path, list[asyncio.Event]] = {}

    def __contains__(self, path: Path) -> bool:
        return path in self._queues

    def join(self, path: Path) -> asyncio.Event:
        """Return a place at the end of a queue. It is set when it is the first."""
        queue = self._queues.setdefault(path, [])
        queue.append(place := asyncio.Event())
        queue[0].set()
        return place

    def leave(self, path: Path, place: asyncio.Event) -> None:
        """Give a place up."""
        queue = self._queues[path]
        queue.remove(place)
        if queue:
            queue[0].set()
        else:
            del self._queues[path]


class Turn:
    """What one change of some paths has done to get its turn. `end` must follow."""

    def __init__(self, queues: Queues, paths: tuple[Path, ...]) -> None:
        self.paths = paths
        self.claim: Claim | None = None
        self.losing_since = 0
        self.outwaited: set[Claim] = set()
        """The claims of others that it does not wait for again."""
        self._queues = queues
        self._place: asyncio.Event | None = None

    @property
    def is_contested(self) -> bool:
        """Whether the first path has a queue."""
        return bool(self.paths) and self.paths[0] in self._queues

    async def queue_up(self) -> None:
        """Wait for this client's earlier writers of the first path, unless that was done."""
        if not self.paths or self._place is not None:
            return
        self._place = self._queues.join(self.paths[0])
        with suppress(TimeoutError):
            async with asyncio.timeout(QUEUE_SECONDS):
                await self._place.wait()

    def end(self) -> None:
        """Let this client's next writer try."""
        if self._place is not None:
            self._queues.leave(self.paths[0], self._place)
