"""Every engine gives the results, the errors and the events that `memory:` gives.

Engines number revisions and leases in their own ways, so the requests name them by their order, and
the results are compared in that form. What an engine's capabilities exclude, it may refuse.
"""

from __future__ import annotations

import asyncio
import random
from bisect import bisect_right
from collections.abc import Callable, Iterator
from contextlib import ExitStack, suppress
from typing import Final, NamedTuple
from uuid import uuid4

import msgspec
import pytest
from hypothesis import Phase, settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, rule, run_state_machine_as_test
from tests.examples import share_of
from tests.waiting import PATIENCE_SECONDS

from quorate import AsyncClient
from quorate.errors import (
    Compacted,
    LeaseNotFound,
    QuorateError,
    UnsupportedByEngine,
)
from quorate.local_cluster import LocalCluster
from quorate.store import (
    Capabilities,
    Commit,
    CommitResult,
    Compare,
    CompareOperator,
    CompareTarget,
    Content,
    Delete,
    DeleteRange,
    DeleteResult,
    Direction,
    Enqueued,
    Event,
    Get,
    KeyValue,
    LeaseStatus,
    Limits,
    Put,
    Range,
    RangeOrder,
    RangeResult,
    WatchDetail,
    WatchRequest,
    read_page,
)

from .etcd_servers import EtcdServers
from .zookeeper_servers import HOW_TO_GET, installed

pytestmark = pytest.mark.system
LONG: Final = b"k" + random.Random(0).randbytes(4094).replace(b"/", b"_")
"""What "long" stands for in a key. With one more byte it is the longest. It does not compress."""
ABSENT_LEASE: Final = 1 << 61
FUTURE: Final = 10**9


class Revision(NamedTuple):
    """The revision so many changes ago. For -1, one that is still to come."""

    ago: int


class Lease(NamedTuple):
    """The lease that was granted so many grants ago, or else one that never was."""

    ago: int


@st.composite
def mostly(draw, usual, rare, odds):
    return draw(draw(st.sampled_from([usual] * odds + [rare])))


good_keys = st.sampled_from(
    [b"a", b"b", b"c", b"a/b", b"a\0", b"\0", b"\xff", b"d/e", b"long1", b"long2"]
)
keys = mostly(good_keys, st.sampled_from([b"", b"long12"]), 30)
bounds = good_keys | st.sampled_from([b"", b"", b"a/", b"z", b"\xff\xff", b"long", b"long1\0"])
values = st.sampled_from([b"", b"x", b"y", b"\0\xff'\\", b"z" * 30])
revisions = st.builds(Revision, st.sampled_from([0, 1, 2, 3, 4, 6, 9, -1]))
maybe_revisions = mostly(st.just(0), revisions, 2)
seldom_revisions = mostly(st.just(0), revisions, 6)
leases = st.builds(Lease, st.sampled_from([0, 0, 0, 1, 2]))
maybe_leases = mostly(st.just(0), leases, 3)
ranges = st.builds(
    Range,
    start=st.just(b"") | bounds,
    end=st.just(b"") | bounds,
    limit=st.integers(-1, 3),
    revision=maybe_revisions,
    order=st.just(RangeOrder.KEY) | st.sampled_from(RangeOrder),
    direction=st.sampled_from(Direction),
    content=st.sampled_from(Content),
    min_mod_revision=seldom_revisions,
    max_mod_revision=seldom_revisions,
    min_create_revision=seldom_revisions,
    max_create_revision=seldom_revisions,
)
OPERANDS: Final = {
    CompareTarget.VALUE: values,
    CompareTarget.VERSION: st.integers(0, 3),
    CompareTarget.CREATE_REVISION: maybe_revisions,
    CompareTarget.MOD_REVISION: maybe_revisions,
    CompareTarget.LEASE: maybe_leases,
}


@st.composite
def compares(draw):
    target = draw(st.sampled_from(CompareTarget))
    # The ids of leases are in no order.
    operators = list(CompareOperator)[: 2 if target is CompareTarget.LEASE else None]
    end = draw(mostly(st.none(), bounds, 3))
    key = draw(keys if end is None else bounds)
    return Compare(key, target, draw(st.sampled_from(operators)), draw(OPERANDS[target]), end)


def commits_of(operations):
    branches = st.lists(operations, max_size=3).map(tuple)
    conditions = st.lists(compares(), max_size=2).map(tuple)
    return st.builds(Commit, conditions, branches, st.just(()) | branches)


puts = st.builds(Put, keys, values, maybe_leases)
writes = puts | st.builds(Delete, keys)
operations = st.recursive(
    st.one_of(
        writes,
        st.builds(Get, keys, maybe_revisions),
        ranges,
        st.builds(DeleteRange, bounds, bounds),
    ),
    commits_of,
    max_leaves=6,
)
watches = st.builds(
    WatchRequest, bounds, st.none() | bounds, maybe_revisions, st.sampled_from(WatchDetail)
)


class Side:
    """One of the two stores, and how it has numbered things."""

    def __init__(self, url: str) -> None:
        self.client = AsyncClient(url, timeout=PATIENCE_SECONDS)
        self.store = self.client.store
        self.revisions: list[int] = []
        self.leases: list[int] = []
        self.enqueued: dict[bytes, bytes] = {}

    def own(self, request):
        """Return a request with this store's numbers."""
        if isinstance(request, Revision):
            known = self.revisions
            return known[-1] + FUTURE if request.ago < 0 else known[-1 - request.ago % len(known)]
        if isinstance(request, Lease):
            return self.leases[-1 - request.ago] if request.ago < len(self.leases) else ABSENT_LEASE
        if isinstance(request, bytes):
            return request.replace(b"long", LONG)
        if isinstance(request, msgspec.Struct):
            return type(request)(*map(self.own, msgspec.structs.astuple(request)))
        return tuple(map(self.own, request)) if isinstance(request, tuple) else request

    def common(self, result):  # noqa: C901, PLR0911  one for each kind
        """Return a result in the form that does not depend on the engine."""
        match result:
            case int():
                return bisect_right(self.revisions, result)
            case KeyValue():
                numbers = self.common((result.create_revision, result.mod_revision))
                lease = result.lease and self.leases.index(result.lease) + 1
                return self.common(result.key), result.value, *numbers, result.version, lease
            case RangeResult():
                return self.common((result.items, result.revision)), result.count, result.more
            case DeleteResult():
                return "deleted", result.deleted, self.common(result.revision)
            case CommitResult():
                return result.succeeded, self.common((result.revision, result.results))
            case Event():
                return result.kind, self.common((result.kv, result.previous))
            case LeaseStatus():
                return result.ttl, self.common(result.keys)
            case Enqueued():
                return self.common(result.key)
            case bytes():
                return self.enqueued.get(result) or result.replace(LONG, b"long")
            case tuple() | list():
                return tuple(map(self.common, result))
            case QuorateError():
                return type(result)
        return result

    async def outcome(self, call, arguments):
        try:
            return await call(self.store, *self.own(arguments))
        except QuorateError as error:
            return error

    async def note_change(self, result) -> None:
        if isinstance(result, Enqueued):
            self.enqueued[result.key] = b"enqueued %d" % len(self.enqueued)
        if isinstance(result, CommitResult | DeleteResult):
            result = result.revision
        if not isinstance(result, int):
            result = (await self.store.range(Range(limit=1))).revision
            if self.enqueued and not self.store.capabilities.past_revisions:
                items = (await self.store.range(Range())).items
                created = [
                    each.mod_revision for each in items if each.mod_revision > self.revisions[-1]
                ]
                result = min(created, default=result)
        self.revisions.append(result)


class LikeMemory(RuleBasedStateMachine):
    def __init__(self, url: str) -> None:
        super().__init__()
        self.runner = asyncio.Runner()
        self.watches = []
        self.from_the_past = []
        self.runner.run(self._open(url))

    async def _open(self, url: str) -> None:
        self.engine, self.memory = self.sides = Side(url), Side("memory:")
        self.able = self.engine.store.capabilities
        for side in self.sides:
            side.revisions.append(await side.store.put(b"first", b""))

    def teardown(self) -> None:
        async def close() -> None:
            store = self.engine.store
            for lease in self.engine.leases:
                with suppress(LeaseNotFound):
                    await store.revoke(lease)
            if self.able.range_deletes:
                await store.delete_range(b"", b"")
            for side in self.sides:
                await side.client.close()

        self.runner.run(close())
        self.runner.close()

    def may_refuse(self, outcome) -> bool:
        everything = Capabilities(engine=self.able.engine, exactly_once=self.able.exactly_once)
        return isinstance(outcome, UnsupportedByEngine) and self.able != everything

    def both(self, call, *arguments) -> None:
        """Make a call on both stores, and compare."""

        async def compare() -> None:
            if differs_on_purpose(self.able.engine, arguments):
                return
            got = await self.engine.outcome(call, arguments)
            if self.may_refuse(got):
                return
            expected = await self.memory.outcome(call, arguments)
            if self.memory.store.machine.revision > self.memory.revisions[-1]:
                assert not isinstance(got, QuorateError), got
                await self.engine.note_change(got)
                await self.memory.note_change(expected)
            assert self.engine.common(got) == self.memory.common(expected), arguments

        self.runner.run(compare())

    @rule(some=st.lists(puts, min_size=1, max_size=4))
    def put(self, some) -> None:
        for put in some:
            self.both(lambda store, put: store.put(put.key, put.value, lease=put.lease), put)

    @rule(key=keys)
    def delete(self, key) -> None:
        self.both(lambda store, key: store.delete(key), key)

    @rule(start=bounds, end=bounds)
    def delete_range(self, start, end) -> None:
        self.both(lambda store, start, end: store.delete_range(start, end), start, end)

    @rule(some=st.lists(commits_of(writes) | commits_of(operations), min_size=1, max_size=3))
    def commit(self, some) -> None:
        for commit in some:
            self.both(lambda store, each: store.commit(**msgspec.structs.asdict(each)), commit)

    @rule(value=values, lease=maybe_leases)
    def enqueue(self, value, lease) -> None:
        self.both(
            lambda store, value, lease: store.enqueue(b"q/", value, lease=lease), value, lease
        )

    @rule(key=keys, revision=maybe_revisions)
    def get(self, key, revision) -> None:
        self.both(lambda store, key, revision: store.get(key, revision=revision), key, revision)

    @rule(some=st.lists(ranges, min_size=1, max_size=3))
    def range(self, some) -> None:
        async def page(store, query):
            return msgspec.structs.replace(await read_page(store, query), count=0)

        for query in some:
            self.both(lambda store, query: store.range(query), query)
            self.both(page, query)

    @rule()
    def grant(self) -> None:
        for side in self.sides:
            side.leases.append(self.runner.run(side.store.grant(600)).id)

    @rule(lease=leases)
    def look_at_a_lease(self, lease) -> None:
        async def renewed(store, lease):
            ttl = await store.keep_alive(lease)
            status = await store.time_to_live(lease)
            # An engine may round the ttl.
            return msgspec.structs.replace(status, ttl=status.ttl - ttl)

        self.both(renewed, lease)

    @rule(lease=leases)
    def revoke(self, lease) -> None:
        self.both(lambda store, lease: store.revoke(lease), lease)

    @rule(revision=revisions)
    def compact(self, revision) -> None:
        if self.able.engine == "etcd":
            # It lets such watches catch up every 100 ms. A compaction before that ends them.
            self.watches = [pair for pair in self.watches if pair not in self.from_the_past]
        self.both(lambda store, revision: store.compact(revision), revision)

    @rule(request=watches)
    def watch(self, request) -> None:
        async def begin() -> None:
            if request.from_revision and not self.able.past_revisions:
                return
            if watch_differs_on_purpose(self.able.engine, self.memory, request):
                return
            try:
                pair = [side.store.watch(side.own(request)) for side in self.sides]
            except UnsupportedByEngine:
                assert not self.able.past_revisions
                return
            async with asyncio.timeout(PATIENCE_SECONDS):
                await pair[0].started()
            self.watches.append(pair)
            if request.from_revision:
                self.from_the_past.append(pair)

        self.runner.run(begin())

    @invariant()
    def watches_have_the_same_events(self) -> None:
        for pair in list(self.watches):
            self.runner.run(self._compare_events(pair))

    async def _compare_events(self, pair) -> None:
        got, expected = pair
        wanted = []
        while batches := expected.arrived(1):
            wanted += [batch.events for batch in batches if batch.events]
        if expected._error is not None:
            self.watches.remove(pair)
            with pytest.raises(type(expected._error)) as caught:
                await next_events(got, 1)
            if isinstance(caught.value, Compacted):
                own, theirs = caught.value.compact_revision, expected._error.compact_revision
                assert self.engine.common(own) == self.memory.common(theirs)
            return
        events = await next_events(got, len(wanted))
        events += [batch.events for batch in got.arrived(100) if batch.events]
        assert self.in_order(self.engine, events) == self.in_order(self.memory, wanted)

    def in_order(self, side: Side, batches):
        """Only engines that keep the history know the order of the changes in a revision."""
        order = list if self.able.past_revisions else sorted
        return [order(side.common(events)) for events in batches]


def differs_on_purpose(engine: str, arguments) -> bool:
    """The intended differences of calls. `docs/how-to/engines.md` lists them, too."""
    # etcd stores keys above 4 KiB. ZooKeeper and a cluster refuse even to read or delete them.
    if engine != "postgresql" and "long12" in repr(arguments):
        return True
    # On ZooKeeper, the deletion of `a/b` is a new version of the key `a`.
    return engine == "zookeeper" and "key=b'a/b'" in repr(arguments)


def watch_differs_on_purpose(engine: str, memory: Side, request: WatchRequest) -> bool:
    """The intended differences of watches."""
    own = memory.own(request)
    if engine == "etcd":
        # It refuses an empty range, and can begin at the very revision of its compaction.
        is_empty = own.end and own.end <= (own.key or b"\0")
        return is_empty or 0 < own.from_revision == memory.store.machine.compact_revision
    if engine in ("file", "quorate"):
        # It refuses an invalid key at once, not in the iteration.
        return own.end is None and not 0 < len(own.key) <= Limits().key_bytes
    return False


async def next_events(watch, count: int):
    found = []
    if count:
        async with asyncio.timeout(PATIENCE_SECONDS):
            async for batch in watch:
                found += [batch.events] if batch.events else []
                if len(found) == count:
                    break
    return found


@pytest.fixture(
    params=[
        pytest.param("postgresql", marks=pytest.mark.slow),
        pytest.param("etcd", marks=pytest.mark.slow),
        pytest.param(
            "zookeeper",
            marks=[pytest.mark.slow, pytest.mark.skipif(not installed(), reason=HOW_TO_GET)],
        ),
        *(pytest.param(each, marks=pytest.mark.soak) for each in ("pgbouncer", "file", "quorate")),
    ]
)
def empty_store(request, shared_servers, tmp_path) -> Iterator[Callable[[], str]]:
    """Returns the URL of a store that is empty, and that no other test uses."""
    with ExitStack() as stack:
        if request.param == "zookeeper":
            shared = shared_servers.zookeeper()
            yield lambda: f"{shared}-{uuid4().hex}"
            return
        if request.param == "etcd":
            url = stack.enter_context(EtcdServers(tmp_path, count=1)).url
        elif request.param == "quorate":
            cluster = LocalCluster(tmp_path, 3, 0)
            cluster.start()
            for node in cluster.nodes:
                stack.callback(node.kill)
            asyncio.run(cluster.ready())
            url = cluster.url
        elif request.param == "file":
            url = f"file:{tmp_path}"
        else:
            url = shared_servers.postgresql_store(pooled=request.param == "pgbouncer")
        yield lambda: url


def test_a_watch_from_the_first_revision_has_the_whole_history(empty_store) -> None:
    async def body() -> None:
        async with AsyncClient(empty_store()) as client:
            await client.kv.put("k", "old")
            if client.store.capabilities.past_revisions:
                watch = client.store.watch(WatchRequest(b"k", from_revision=1))
                ((event,),) = await next_events(watch, 1)
                assert event.kv.value == b"old"

    asyncio.run(body())


def test_an_engine_does_what_memory_does(empty_store: Callable[[], str]) -> None:
    run_state_machine_as_test(
        lambda: LikeMemory(empty_store()),
        # Shrinking would take many minutes with a real server.
        settings=settings(
            max_examples=share_of(100), stateful_step_count=40, phases=[Phase.generate]
        ),
    )
