"""`ZooKeeperStore`: the `Store` interface for ZooKeeper 3.6 or later, over its own protocol.

Keys are nodes, revisions are zxids, leases are sessions whose keys are ephemeral nodes, and commits
are multis. Calls that ZooKeeper's model does not allow are refused: see `CAPABILITIES`.
"""

from __future__ import annotations

import asyncio
import logging
import math
from collections import Counter
from collections.abc import Callable, Sequence
from typing import Any, Final, TypeGuard

from quorate.codecs.zookeeper import records
from quorate.codecs.zookeeper.records import ANYONE, CREATOR, Code, CreateMode
from quorate.codecs.zookeeper.records import Operation as OpCode
from quorate.engines.resumable_watch import ResumableWatch
from quorate.engines.seal_check import SealCheck
from quorate.engines.zookeeper.commits import Plan, SeenNodes, holds, plan
from quorate.engines.zookeeper.connection import Reply, Request, refusal
from quorate.engines.zookeeper.leases import LeaseSessions
from quorate.engines.zookeeper.session import RenewingSession, Servers, Session
from quorate.engines.zookeeper.tree import (
    DIRECTORY,
    Node,
    Paths,
    Tree,
    TreeSnapshot,
    key_value,
    parent_of,
)
from quorate.engines.zookeeper.turns import STARVING_SECONDS, Turns
from quorate.engines.zookeeper.watches import Watches
from quorate.errors import InvalidRequest, LimitExceeded, Unavailable, UnsupportedByEngine
from quorate.runtime.concurrency.tasks import TaskScope, logged_by
from quorate.runtime.ports import Ports
from quorate.runtime.real.ports import real_ports
from quorate.runtime.transport.tls import ReloadingContext, TlsConfig
from quorate.store.clock import StoreClock
from quorate.store.connection import ServerConnection
from quorate.store.ownership import OWNERSHIP
from quorate.store.port import Capabilities
from quorate.store.types import (
    Commit,
    CommitResult,
    Compare,
    Content,
    Delete,
    DeleteResult,
    Direction,
    Enqueued,
    Grant,
    KeyValue,
    LeaseStatus,
    Operation,
    Put,
    Range,
    RangeOrder,
    RangeResult,
    ReadConsistency,
    WatchDetail,
    WatchRequest,
)

logger: logging.Logger = logging.getLogger("quorate.client")
SESSION_MILLISECONDS: Final = 10_000
CLOSING_SECONDS: Final = 1.0
CAPABILITIES: Final = Capabilities(
    engine="zookeeper",
    past_revisions=False,
    otherwise_branch=False,
    nested_commits=False,
    range_compare=False,
    reads_in_commits=False,
    range_deletes=False,
    every_version=False,
    lease_changes=False,
    keys_under_keys=False,
    foreign_leases=False,
    exactly_once=False,
)
VALUE_BYTES: Final = 1_000_000
"""ZooKeeper limits a request to 1 MiB (`jute.maxbuffer`), with its path and access list."""
KEY_BYTES: Final = 4096
_LOST_A_RACE: Final = (Code.BAD_VERSION, Code.NODE_EXISTS, Code.NO_NODE)
_CREATED: Final = (Code.OK, Code.NODE_EXISTS)
_SEQUENCE_DIGITS: Final = 10


def unsupported(what: str) -> UnsupportedByEngine:
    """Return the error for something that ZooKeeper can't do."""
    return UnsupportedByEngine(f"zookeeper {what}")


def check_key(key: bytes) -> bytes:
    """Return the key if it is valid. Raises InvalidRequest or LimitExceeded."""
    if not isinstance(key, bytes):
        raise InvalidRequest(f"a key must be bytes, not {type(key).__name__}")
    if not key:
        raise InvalidRequest("the key is empty")
    if len(key) > KEY_BYTES:
        raise LimitExceeded(
            f"the key {key[:80]!r}... has {len(key)} bytes, the limit is {KEY_BYTES}"
        )
    return key


def check_put(put: Put) -> None:
    """Raise InvalidRequest or LimitExceeded if a put is invalid."""
    check_key(put.key)
    if put.value == DIRECTORY:
        raise InvalidRequest("this value marks directories on zookeeper: use another one")
    if len(put.value) > VALUE_BYTES:
        raise LimitExceeded(
            f"the value of {put.key[:80]!r} has {len(put.value)} bytes, the limit is {VALUE_BYTES}"
        )


def check_commit(
    when: Sequence[Compare], then: Sequence[Operation], otherwise: Sequence[Operation]
) -> list[Put | Delete]:
    """Return the writes of a commit. Raises UnsupportedByEngine, InvalidRequest, LimitExceeded."""
    if otherwise:
        raise unsupported(
            "does not support the `otherwise` branch of a commit: read the keys first, then decide"
        )
    if any(condition.end is not None for condition in when):
        raise unsupported("compares single keys only, not ranges")
    if not _only_writes(then):
        raise unsupported(
            "can only put and delete single keys in a commit: read before or after it"
        )
    for condition in when:
        check_key(condition.key)
    for operation in then:
        if isinstance(operation, Put):
            check_put(operation)
        else:
            check_key(operation.key)
    written = Counter(operation.key for operation in then)
    if any(isinstance(operation, Put) and written[operation.key] > 1 for operation in then):
        raise InvalidRequest("zookeeper can't write a key twice in one commit: write it once")
    return list(then)


def _only_writes(operations: Sequence[Operation]) -> TypeGuard[Sequence[Put | Delete]]:
    return all(isinstance(operation, Put | Delete) for operation in operations)


_BY: Final[dict[RangeOrder, Callable[[Node], Any]]] = {
    RangeOrder.KEY: lambda node: node.key,
    RangeOrder.VERSION: lambda node: node.stat.version,
    RangeOrder.CREATE_REVISION: lambda node: node.stat.created,
    RangeOrder.MOD_REVISION: lambda node: node.stat.modified,
    RangeOrder.VALUE: lambda node: node.value,
}


def operation_for(query: Range) -> OpCode:
    """Return the operation that reads each node of a range: with its data or without."""
    values = query.content is Content.FULL or query.order is RangeOrder.VALUE
    return OpCode.GET_DATA if values else OpCode.EXISTS


def page_of(snapshot: TreeSnapshot, query: Range) -> RangeResult:
    """Sort, filter and limit the keys of a range here, because ZooKeeper can't."""
    nodes = [node for node in snapshot.nodes if _is_wanted(node, query)]
    if query.content is Content.COUNT:
        return RangeResult((), len(nodes), snapshot.revision)
    nodes.sort(key=_BY[query.order], reverse=query.direction is Direction.DESCENDING)
    taken = nodes[: query.limit] if query.limit > 0 else nodes
    items = tuple(_item(node, query.content) for node in taken)
    return RangeResult(items, len(nodes), snapshot.revision, len(taken) < len(nodes))


def _item(node: Node, content: Content) -> KeyValue:
    return key_value(node if content is Content.FULL else node._replace(value=b""))


def _is_wanted(node: Node, query: Range) -> bool:
    stat = node.stat
    return (
        stat.modified >= query.min_mod_revision
        and (not query.max_mod_revision or stat.modified <= query.max_mod_revision)
        and stat.created >= query.min_create_revision
        and (not query.max_create_revision or stat.created <= query.max_create_revision)
    )


class ZooKeeperStore:
    """A store on the ZooKeeper servers at `addresses` ("host:port").

    It uses the nodes under `root` ("" for the whole tree). Create it inside a running loop. `user`
    is a name and a password for the scheme "digest"; the nodes that it creates are then accessible
    to this user only. `timeout` (seconds) limits every call.
    """

    def __init__(
        self,
        addresses: Sequence[str],
        root: str = "",
        *,
        tls: TlsConfig | None = None,
        user: tuple[str, str] | None = None,
        timeout: float = 10.0,
        ports: Ports | None = None,
    ) -> None:
        servers = Servers(
            tuple(addresses),
            ports or real_ports(),
            ReloadingContext.for_client(tls) if tls is not None else None,
            ":".join(user).encode() if user is not None else None,
        )
        self._acl = ANYONE if user is None else CREATOR
        self._paths = Paths(root)
        self._timeout = timeout
        self._scope = TaskScope(logged_by(logger))
        self._session = RenewingSession(servers, SESSION_MILLISECONDS)
        self._tree = Tree(self._session, self._paths, timeout)
        self._watches = Watches(self._session, self._tree, self._paths, self._scope, timeout)
        self._session.listen(self._watches.hear, self._watches.reconnected)
        self._leases = LeaseSessions(servers, timeout)
        self._turns = Turns(self._session, self._paths.root, timeout)
        self._keeping: asyncio.Task[None] | None = None
        self._seal = SealCheck(lambda: self.get(OWNERSHIP), self._watches.all, self._scope)
        self._closed = False
        self.server_clock = StoreClock(self._ask_time, servers.ports.clock)

    @property
    def connection(self) -> ServerConnection:
        """Whether a server answers."""
        return self._session.state

    @property
    def capabilities(self) -> Capabilities:
        """The features of this engine."""
        return CAPABILITIES

    @property
    def limits_value_bytes(self) -> int:
        """The largest value in bytes."""
        return VALUE_BYTES

    async def get(
        self,
        key: bytes,
        *,
        revision: int = 0,
        consistency: ReadConsistency = ReadConsistency.LINEARIZABLE,
    ) -> KeyValue | None:
        """Return the key's version; None when it is absent."""
        query = Range(check_key(key), key + b"\x00", revision=revision)
        found = await self.range(query, consistency=consistency)
        return found.items[0] if found.items else None

    async def range(
        self, query: Range, *, consistency: ReadConsistency = ReadConsistency.LINEARIZABLE
    ) -> RangeResult:
        """Return a range: all of it, or the first `query.limit` keys. It reads all, to count."""
        return await self._range(query, consistency)

    async def page(self, query: Range) -> RangeResult:
        """Return one page of a range, without counting the rest: see `quorate.store.read_page`."""
        is_plain = query == Range(query.start, query.end, query.limit, content=query.content)
        is_first = is_plain and query.limit > 0 and query.content is not Content.COUNT
        enough = query.limit + 1 if is_first else 0
        return await self._range(query, ReadConsistency.LINEARIZABLE, enough)

    async def _range(
        self, query: Range, consistency: ReadConsistency, enough: int = 0
    ) -> RangeResult:
        self._check_open()
        if query.revision:
            raise unsupported("keeps no past revisions: read the current values")
        # A stale read must work without a majority.
        if consistency is not ReadConsistency.STALE and query.start != OWNERSHIP:
            await self._seal.before(writes=False)
        if query.end and query.end <= query.start:
            return RangeResult(
                (), 0, (await self._tree.read_nodes((), self._first(consistency)))[1]
            )
        snapshot = await self._tree.snapshot(
            query.start, query.end, operation_for(query), self._first(consistency), enough=enough
        )
        return page_of(snapshot, query)

    async def put(self, key: bytes, value: bytes, *, lease: int = 0) -> int:
        """Write one key and return the revision."""
        return (await self.commit(then=[Put(key, value, lease)])).revision

    async def delete(self, key: bytes) -> DeleteResult:
        """Delete one key."""
        (result,) = (await self.commit(then=[Delete(key)])).results
        assert isinstance(result, DeleteResult)
        return result

    async def delete_range(self, start: bytes, end: bytes) -> DeleteResult:
        """Raise UnsupportedByEngine: ZooKeeper deletes single keys only."""
        raise unsupported(
            f"deletes single keys only, not the range from {start[:80]!r} to {end[:80]!r} at once"
        )

    async def commit(
        self,
        *,
        when: Sequence[Compare] = (),
        then: Sequence[Operation] = (),
        otherwise: Sequence[Operation] = (),
    ) -> CommitResult:
        """Write several keys atomically if all conditions are true."""
        self._check_open()
        writes = check_commit(when, then, otherwise)
        return await self._seal.write(Commit((), tuple(writes)), lambda: self._commit(when, writes))

    async def _commit(self, when: Sequence[Compare], writes: list[Put | Delete]) -> CommitResult:
        own_signs: list[str] = []
        try:
            return await self._race(when, writes, own_signs)
        finally:
            if own_signs:
                self._scope.clean_up(self._turns.take_down(own_signs), name="zookeeper-turn")

    async def _race(
        self, when: Sequence[Compare], writes: list[Put | Delete], own_signs: list[str]
    ) -> CommitResult:
        """Read and write until nothing changes in between. Adds the signs that it puts up."""
        now = asyncio.get_running_loop().time
        deadline, starves_at = now() + self._timeout, math.inf
        keys = list(dict.fromkeys(each.key for each in (*when, *writes)))
        deletes = (each.key for each in writes if isinstance(each, Delete))
        signs = self._turns.signs_of(parent_of(self._paths.of(key)) for key in deletes)
        while True:
            seen, revision = await self._read_nodes(keys, signs)
            if not all(holds(condition, seen.nodes[condition.key]) for condition in when):
                return CommitResult(succeeded=False, revision=revision, results=())
            planned = plan(when, writes, seen, self._leases.ids, self._acl)
            if not planned.parts:
                return _result(writes, planned, revision, revision)
            if (left := deadline - now()) <= 0:
                raise Unavailable(
                    f"{keys[0][:80]!r} changes faster than it can be written, or the servers are "
                    "slow; nothing was written: try again, or write it less often"
                )
            if planned.missing:
                await self._make_directories(planned.missing)
            elif planned.deleted and (up := [at for at in signs if seen.directories[at]]):
                await self._turns.make_way(up)
                signs = []
            elif done_at := await self._send_multi(planned, left):
                return _result(writes, planned, revision, done_at)
            elif now() < starves_at:
                starves_at = min(starves_at, now() + STARVING_SECONDS)
            elif planned.pinned:
                own_signs += await self._turns.put_up(self._turns.signs_of(planned.pinned))
                signs = []  # two commits with signs must not wait for each other

    async def enqueue(self, prefix: bytes, value: bytes, *, lease: int = 0) -> Enqueued:
        """Create a new key under `prefix`, after every other that was enqueued there.

        The order begins at 0 again if the directory was empty for about a minute, because ZooKeeper
        then removes it.
        """
        self._check_open()
        check_put(put := Put(prefix, value, lease))
        return await self._seal.write(put, lambda: self._enqueue(prefix, value, lease))

    async def _enqueue(self, prefix: bytes, value: bytes, lease: int) -> Enqueued:
        mode = CreateMode.EPHEMERAL_SEQUENTIAL if lease else CreateMode.PERSISTENT_SEQUENTIAL
        path = self._paths.beginning(prefix)
        creation = Request(OpCode.CREATE, records.create(path, value, mode, self._acl))
        session = self._leases.get(lease).session if lease else self._session
        while True:
            reply = await session.ask_once(creation, self._timeout)
            if reply.code == Code.OK:
                created = reply.reader.text()
                return Enqueued(self._paths.key(created) or b"", int(created[-_SEQUENCE_DIGITS:]))
            if reply.code != Code.NO_NODE:
                raise _refusal(reply.code)
            await self._make_directories([parent_of(path)])

    async def enqueue_instead(self, key: bytes, prefix: bytes, value: bytes) -> None:
        """Delete a key and enqueue a value in one step, or do nothing if the key is gone."""
        self._check_open()
        check_put(put := Put(prefix, value))
        await self._seal.write(put, lambda: self._enqueue_instead(key, prefix, value))

    async def _enqueue_instead(self, key: bytes, prefix: bytes, value: bytes) -> None:
        now, path = asyncio.get_running_loop().time, self._paths.beginning(prefix)
        creation = records.create(path, value, CreateMode.PERSISTENT_SEQUENTIAL, self._acl)
        deadline = now() + self._timeout
        while (left := deadline - now()) > 0:
            seen, _ = await self._read_nodes([key])
            planned = plan((), [Delete(key)], seen, self._leases.ids, self._acl)
            both = planned._replace(parts=(*planned.parts, (OpCode.CREATE, creation)))
            if not planned.deleted or await self._send_multi(both, left):
                return
            await self._make_directories([parent_of(path)])
        raise Unavailable(f"nothing was added to {prefix[:80]!r}: the servers are slow")

    async def grant(self, ttl: float) -> Grant:
        """Grant a lease of at least `ttl` seconds, within the servers' limits."""
        self._check_open()
        if ttl <= 0:
            raise InvalidRequest(f"the ttl must be a positive number of seconds, not {ttl}")
        return await self._leases.grant(ttl)

    async def keep_alive(self, lease: int) -> float:
        """Renew a lease, and return its ttl in seconds, counted from before the call."""
        self._check_open()
        await self._seal.before(writes=False)
        return await self._leases.keep_alive(lease)

    async def revoke(self, lease: int) -> None:
        """End a lease and delete its keys in one step."""
        self._check_open()
        await self._leases.revoke(lease)

    async def time_to_live(self, lease: int) -> LeaseStatus:
        """Return the remaining time of a lease of this client, and its keys."""
        self._check_open()
        paths = await self._leases.keys(lease, self._paths.root)
        keys = sorted(key for key in map(self._paths.key, paths) if key is not None)
        found = self._leases.get(lease)
        return LeaseStatus(lease, found.ttl, min(found.remaining, found.ttl), tuple(keys))

    def watch(self, request: WatchRequest) -> ResumableWatch:
        """Watch a key or a range. Of several changes of a key at once, only the last is sent."""
        self._check_open()
        if request.detail is not WatchDetail.EVENT:
            raise unsupported(
                "does not report the previous value of a change: keep track of it yourself"
            )
        if self._keeping is None:
            self._keeping = self._scope.spawn(self._session.keep(), name="zookeeper-session")
        self._seal.follow_watches()
        return self._watches.watch(request)

    async def compact(self, revision: int) -> None:
        """Raise UnsupportedByEngine: ZooKeeper keeps no history."""
        raise unsupported(f"keeps no history: there is nothing to compact to revision {revision}")

    async def close(self) -> None:
        """Close all watches and connections; further calls raise."""
        self._closed = True
        for watch in self._watches.all():
            await watch.close()
        await self._scope.close()
        await self._session.close(CLOSING_SECONDS)
        await self._leases.close()

    async def _ask_time(self) -> tuple[int, int] | None:
        """Return the leader's clock, or None to a user who may not write.

        ZooKeeper shows it only on a node that was written. This one exists only inside a multi.
        """
        self._check_open()
        path = f"{self._paths.root.rstrip('/')}/%clock"
        parts = (
            (OpCode.CREATE, records.create(path, b"", CreateMode.PERSISTENT, self._acl)),
            (OpCode.SET_DATA, records.set_data(path, b"")),
            (OpCode.DELETE, records.versioned(path)),
        )
        request = Request(OpCode.MULTI, records.multi(parts))
        while True:
            (reply,) = await self._session.ask([request], self._timeout)
            stats: list[records.Stat] = []
            code = reply.code or _failure(reply, len(parts), stats)
            if not code:
                return stats[0].modified_at, stats[0].modified_at
            if code == Code.NO_AUTH:
                return None
            if code != Code.NO_NODE:
                raise _refusal(code)
            await self._make_directories([parent_of(path)])

    async def _read_nodes(
        self, keys: Sequence[bytes], signs: Sequence[str] = ()
    ) -> tuple[SeenNodes, int]:
        paths = {key: self._paths.of(key) for key in keys}
        directories = [*dict.fromkeys(parent_of(path) for path in paths.values()), *signs]
        looked, revision = await self._tree.read_nodes([*paths.values(), *directories])
        nodes = dict(zip(keys, looked, strict=False))
        return SeenNodes(
            paths, nodes, dict(zip(directories, looked[len(keys) :], strict=True))
        ), revision

    async def _send_multi(self, planned: Plan, seconds: float) -> int:
        """Send a multi, and return its revision; 0 if something had changed: then read again."""
        session: Session = self._session
        if planned.lease:
            session = self._leases.get(planned.lease).session
        request = Request(OpCode.MULTI, records.multi(planned.parts))
        reply = await session.ask_once(request, seconds)
        code = reply.code or _failure(reply, len(planned.parts))
        if not code:
            return reply.zxid
        if code in _LOST_A_RACE:
            return 0
        raise _refusal(code)

    async def _make_directories(self, paths: Sequence[str]) -> None:
        """Create directories with their parents. ZooKeeper removes them when they are empty."""
        for path in paths:
            requests = []
            for at in (*self._paths.ancestors(path), path):
                lasting = self._paths.is_above_root(at)
                kind = OpCode.CREATE if lasting else OpCode.CREATE_CONTAINER
                mode = CreateMode.PERSISTENT if lasting else CreateMode.CONTAINER
                requests.append(Request(kind, records.create(at, DIRECTORY, mode, self._acl)))
            codes = [reply.code for reply in await self._session.ask(requests, self._timeout)]
            if codes[-1] not in _CREATED:
                # Servers check the rights first, so tenants are refused to create what exists above
                # their own directory. That matters only if something was missing there.
                raise _refusal(next(code for code in codes if code not in _CREATED))

    def _first(self, consistency: ReadConsistency) -> OpCode:
        stale = consistency is ReadConsistency.STALE
        return OpCode.EXISTS if stale else OpCode.SYNC

    def _check_open(self) -> None:
        if self._closed:
            raise InvalidRequest("this store is closed")


def _failure(reply: Reply, parts: int, stats: list[records.Stat] | None = None) -> int:
    failed = records.multi_failure(reply.reader, parts, stats)
    return 0 if failed is None else failed[1]


def _refusal(code: int) -> Exception:
    if code == Code.NOT_EMPTY:
        return unsupported("has other keys under that key: delete those first")
    if code == Code.NO_CHILDREN_FOR_EPHEMERALS:
        return unsupported("allows no keys under a key that is attached to a lease: rename it")
    return refusal(code)


def _result(writes: Sequence[Put | Delete], planned: Plan, before: int, after: int) -> CommitResult:
    """Return the result of a commit. Its parts have the new revision from the first change on."""
    results: list[int | DeleteResult] = []
    revision, to_delete = before, set(planned.deleted)
    for each in writes:
        deletes = each.key in to_delete
        to_delete.discard(each.key)
        if deletes or isinstance(each, Put):
            revision = after
        results.append(after if isinstance(each, Put) else DeleteResult(int(deletes), revision))
    return CommitResult(succeeded=True, revision=after, results=tuple(results))
