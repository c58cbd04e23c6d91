"""Reads a subtree of a running ZooKeeper. It sends no write.

ZooKeeper has no snapshots for clients, so the subtree is walked again and again. Each walk reads
every stat, and the data of what has changed. If one finds no change, then the copy is the state
between that walk and the one before it: zxids and versions never return to an old value.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator, Sequence
from typing import Final, NamedTuple

from quorate.codecs.zookeeper import records
from quorate.codecs.zookeeper.records import Code, Operation, Reader, Stat
from quorate.engines.zookeeper.connection import Connection, Reply, Request, refusal
from quorate.engines.zookeeper.session import RenewingSession, Servers
from quorate.errors import LimitExceeded, PermissionDenied
from quorate.tree.znodes import CONFIG, DATA_BYTES_MAX, QUOTA, ROOT, Acl, Znode, child_of

SESSION_MILLISECONDS: Final = 30_000
CLOSING_SECONDS: Final = 1.0
BATCH: Final = 500
"""How many znodes are asked for at once. A server throttles all its clients at 1,000 requests."""
BATCH_BYTES: Final = 2 * 1024 * 1024
LIMITS: Final = "zookeeper_limits"
"""The child of `QUOTA` + a path that has the quota of this path."""
HIDDEN_HASH: Final = ":x"
"""How the id of a digest ends for those who lack the permission admin."""


class Copied(NamedTuple):
    """A persistent znode of the source."""

    znode: Znode
    stat: Stat
    """As it was before the rest was read."""
    children: Sequence[str]


class _Seen(NamedTuple):
    path: str
    acl: Acl
    stat: Stat


class _ReadingSession(RenewingSession):
    """A session with any number of digest logins, which never writes in the place of `sync`."""

    def __init__(self, servers: Servers, logins: Sequence[bytes], timeout: float) -> None:
        super().__init__(servers, SESSION_MILLISECONDS)
        self._logins = logins
        self._seconds = timeout

    async def _shake_hands(self, connection: Connection) -> Connection:
        await super()._shake_hands(connection)
        for login in self._logins:
            await connection.authenticate("digest", login)  # every digest is accepted
        return connection

    def _attempt_seconds(self, requests: int) -> float:
        # So that a longer timeout helps on a slow network, and leaves time for another server.
        return max(super()._attempt_seconds(requests), self._seconds / 2)

    def _adapted(self, request: Request) -> Request:
        return request


class Source:
    """The subtree at `root`. `on_progress` gets how many znodes a walk has seen, and knows of."""

    def __init__(
        self,
        servers: Servers,
        root: str,
        logins: Sequence[bytes],
        timeout: float,
        on_progress: Callable[[int, int], None],
    ) -> None:
        self.copied: dict[str, Copied] = {}
        self.ephemerals: int = 0
        self._session = _ReadingSession(servers, logins, timeout)
        self._root = root
        self._timeout = timeout
        self._on_progress = on_progress
        self._acls: dict[Acl, Acl] = {(records.ANYONE,): ()}
        """Equal ones share their memory."""

    async def close(self) -> None:
        """End the session."""
        await self._session.close(CLOSING_SECONDS)

    async def zxid(self) -> int:
        """Return the last transaction, once the server has caught up with its leader."""
        sync = Request(Operation.SYNC, records.of_path(ROOT))
        return (await self._ask([sync, _read(Operation.EXISTS, ROOT)]))[-1].zxid

    async def walk(self) -> list[str]:
        """Bring `copied` up to date, and return the paths that have changed.

        Raises PermissionDenied and LimitExceeded for a znode that can't be copied, and Unavailable.
        """
        before, self.copied, self.ephemerals = self.copied, {}, 0
        waiting, changed, seen = deque([self._root]), [], 0
        while waiting:
            paths = [waiting.popleft() for _ in range(min(len(waiting), BATCH))]
            outdated = []
            for each in await self._persistent(paths):
                known = before.get(each.path)
                if known is not None and known.stat == each.stat:
                    self.copied[each.path] = known
                else:
                    outdated.append(each)
            for batch in _batches(outdated):
                await self._copy(batch)
            changed += [each.path for each in outdated]
            for path in filter(self.copied.__contains__, paths):
                below = (child_of(path, name) for name in self.copied[path].children)
                waiting += (each for each in below if each not in (QUOTA, CONFIG))
            seen += len(paths)
            self._on_progress(seen, seen + len(waiting))
        return sorted({*changed, *(before.keys() - self.copied.keys())})

    async def without_data(self, paths: Sequence[str]) -> list[Znode]:
        """Return those of some znodes that exist. Raises PermissionDenied."""
        found = await self._persistent(paths) if paths else []
        return [_znode(b"", each.acl, each.stat, each.stat) for each in found]

    async def quotas(self) -> list[str]:
        """Return the paths that have a quota, in the subtree or above it."""
        found, waiting = [], deque([QUOTA])
        while waiting:
            paths = [waiting.popleft() for _ in range(min(len(waiting), BATCH))]
            replies = await self._ask([_read(Operation.GET_CHILDREN, each) for each in paths])
            for path, reply in zip(paths, replies, strict=True):
                names = reply.reader.texts() if _is_found(path, reply) else []
                found += [path.removeprefix(QUOTA)] * (LIMITS in names)
                below = (child_of(path, name) for name in names if name != LIMITS)
                waiting += (e for e in below if _overlap(e.removeprefix(QUOTA), self._root))
        return sorted(found)

    async def _persistent(self, paths: Sequence[str]) -> list[_Seen]:
        """Return the ACL and the stat of those that exist and are not ephemeral."""
        replies = await self._ask([Request(Operation.GET_ACL, records.of_path(e)) for e in paths])
        found = []
        for path, reply in zip(paths, replies, strict=True):
            if reply.code == Code.NO_AUTH:
                # Before 3.9 everybody gets the stat, and an ephemeral need not be readable.
                (about,) = await self._ask([_read(Operation.EXISTS, path)])
                if _is_found(path, about):
                    if not records.stat(about.reader).owner:
                        raise _denied(path, "read")
                    self.ephemerals += 1
            elif _is_found(path, reply):
                seen = _Seen(path, self._acl(reply.reader), records.stat(reply.reader))
                if seen.stat.owner:
                    self.ephemerals += 1
                else:
                    _check(seen)
                    found.append(seen)
        return found

    async def _copy(self, batch: Sequence[_Seen]) -> None:
        requests = [_read(Operation.GET_DATA, each.path) for each in batch]
        parents = [each.path for each in batch if each.stat.children]
        replies = await self._ask([*requests, *(_read(Operation.GET_CHILDREN, e) for e in parents)])
        listings = dict(zip(parents, replies[len(batch) :], strict=True))
        for (path, acl, before), reply in zip(batch, replies, strict=False):
            listing = listings.get(path)
            if _is_found(path, reply) and (listing is None or _is_found(path, listing)):
                data, stat = reply.reader.nullable_buffer(), records.stat(reply.reader)
                names = [] if listing is None else listing.reader.texts()
                # Of the moment of the listing, so that the counter is above all its names.
                parent = stat if listing is None else records.stat(listing.reader)
                self.copied[path] = Copied(_znode(data, acl, stat, parent), before, names)

    def _acl(self, reader: Reader) -> Acl:
        count = reader.integer()
        acl = tuple((reader.integer(), reader.text(), reader.text()) for _ in range(count))
        return self._acls.setdefault(acl, acl)

    async def _ask(self, requests: Sequence[Request]) -> list[Reply]:
        return await self._session.ask(requests, self._timeout)


def _read(operation: Operation, path: str) -> Request:
    return Request(operation, records.read(path))


def _is_found(path: str, reply: Reply) -> bool:
    if reply.code == Code.NO_AUTH:
        raise _denied(path, "read")
    if reply.code not in (Code.OK, Code.NO_NODE):
        raise refusal(reply.code)
    return reply.code == Code.OK


def _check(seen: _Seen) -> None:
    if any(scheme == "digest" and who.endswith(HIDDEN_HASH) for _, scheme, who in seen.acl):
        raise _denied(seen.path, "admin")
    if seen.stat.size > DATA_BYTES_MAX:
        raise LimitExceeded(
            f"nothing was copied: the znode {seen.path!r} has {seen.stat.size} bytes, and the "
            f"limit is {DATA_BYTES_MAX}"
        )


def _denied(path: str, permission: str) -> PermissionDenied:
    what = "the hashes in the ACL of " if permission == "admin" else ""
    return PermissionDenied(
        f"nothing was copied: ZooKeeper denies access to {what}the znode {path!r}. Add a digest "
        f"login that has the permission {permission} on it, or that of ZooKeeper's superuser"
    )


def _batches(znodes: Sequence[_Seen]) -> Iterator[list[_Seen]]:
    batch, size = list[_Seen](), 0
    for each in znodes:
        batch.append(each)
        size += each.stat.size
        if size >= BATCH_BYTES:
            yield batch
            batch, size = [], 0
    if batch:
        yield batch


def _overlap(one: str, other: str) -> bool:
    one, other = one.removesuffix("/") + "/", other.removesuffix("/") + "/"
    return one.startswith(other) or other.startswith(one)


def _znode(data: bytes | None, acl: Acl, stat: Stat, as_parent: Stat) -> Znode:
    return Znode(
        data,
        acl,
        czxid=stat.created,
        mzxid=stat.modified,
        ctime=stat.created_at,
        mtime=stat.modified_at,
        version=stat.version,
        aversion=stat.acl_version,
        pzxid=as_parent.children_modified,
        # The cversion counts creations and deletions, in 32 bits with a sign.
        sequence=(as_parent.children_version + as_parent.children) % 2**32 // 2,
    )
