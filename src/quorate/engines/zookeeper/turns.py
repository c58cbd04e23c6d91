"""Gives a turn to a commit that keeps losing against deletions in its directories.

Each deletion makes the commits fail that have read its directory (see `commits`), so a client with
a long round trip may never succeed. It then puts up a sign, an ephemeral node, and the others wait
with their deletions until that is gone. Signs only delay: no condition depends on them.
"""

from __future__ import annotations

import asyncio
import hashlib
from collections.abc import Iterable, Sequence
from contextlib import suppress
from typing import Final

from quorate.codecs.zookeeper import records
from quorate.codecs.zookeeper.records import Acl, Code, CreateMode, Operation
from quorate.engines.zookeeper.connection import Reply, Request
from quorate.engines.zookeeper.session import Session
from quorate.errors import QuorateError

STARVING_SECONDS: Final = 0.1
"""For how long a commit loses races before it asks for a turn."""
TURN_SECONDS: Final = 1.0
"""After this, a sign is removed: its client may hang."""
POLL_SECONDS: Final = 0.01
_READABLE: Final = Acl(1, "world", "anyone")


class Turns:
    """The signs under a root. `timeout` is that of the client's calls, in seconds."""

    def __init__(self, session: Session, root: str, timeout: float) -> None:
        self._session = session
        self._root = root.rstrip("/")
        self._timeout = timeout

    def signs_of(self, directories: Iterable[str]) -> list[str]:
        """Return the paths of their signs: no key's, and not among other programs' children."""
        names = (hashlib.sha256(each.encode()).hexdigest()[:16] for each in directories)
        return [f"{self._root}/%turn-{name}" for name in dict.fromkeys(names)]

    async def put_up(self, signs: Sequence[str]) -> list[str]:
        """Create signs, and return the new ones. Others exist, or this user may not create them."""
        bodies = (records.create(at, b"", CreateMode.EPHEMERAL, _READABLE) for at in signs)
        replies = await self._ask(Operation.CREATE, bodies)
        return [at for at, reply in zip(signs, replies, strict=True) if reply.code == Code.OK]

    async def take_down(self, signs: Iterable[str]) -> None:
        """Delete signs. If that fails, the next client that waits for them does it."""
        with suppress(QuorateError):
            await self._ask(Operation.DELETE, map(records.versioned, signs))

    async def make_way(self, signs: Sequence[str]) -> None:
        """Wait until signs are gone, but leave the caller most of its time."""
        now = asyncio.get_running_loop().time
        until = now() + min(TURN_SECONDS, self._timeout / 4)
        while now() < until:
            await asyncio.sleep(POLL_SECONDS)
            replies = await self._ask(Operation.EXISTS, map(records.read, signs))
            if all(reply.code != Code.OK for reply in replies):
                return
        await self.take_down(signs)

    async def _ask(self, operation: Operation, bodies: Iterable[bytes]) -> list[Reply]:
        return await self._session.ask([Request(operation, each) for each in bodies], self._timeout)
