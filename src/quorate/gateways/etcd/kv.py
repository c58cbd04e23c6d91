"""etcd's KV service: range, put, delete, transactions and compaction.

Invariant: the revision in a response's header is one at which the response is true. A large range
is read in several pages, all at the same revision.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from typing import Any, Final, Protocol, TypeAlias

import msgspec

from quorate.codecs.etcd import error_codes
from quorate.codecs.etcd.messages import MESSAGES
from quorate.engines.cluster.probe import read_at
from quorate.errors import LeaseNotFound, Unavailable
from quorate.gateways.etcd.errors import refuse
from quorate.gateways.etcd.long_ranges import AnswerMemory, MemoryReservation, in_parts
from quorate.gateways.etcd.translation import (
    SORT_KEYS,
    Headers,
    check_delete,
    check_put,
    check_range,
    consistency_of,
    count_of,
    cut_first,
    is_filtered,
    range_of,
    sorted_after_cut,
    without_value,
    write_range,
)
from quorate.gateways.etcd.txn import (
    NO_LEASE,
    PRESENT,
    Held,
    guarded,
    plan_delete,
    plan_put,
    plan_transaction,
)
from quorate.kv.commands import Refusal
from quorate.kv.refusals import error_of
from quorate.runtime.transport.tls import TlsConfig
from quorate.store.port import Store
from quorate.store.types import (
    Commit,
    CommitResult,
    Content,
    Direction,
    Get,
    KeyValue,
    Put,
    Range,
    RangeOrder,
    RangeResult,
    ReadConsistency,
)

LEADER_SECONDS: Final = 1.0
"""How long a serializable read waits for a leader."""

ReadHere: TypeAlias = Callable[[Range], Awaitable[RangeResult]]
"""Reads the gateway's own node, which may have old data."""
ReadLeading: TypeAlias = Callable[[Range, Callable[[RangeResult | Refusal | None], None]], None]
"""Reads the gateway's own node and calls a function with the page; None: it is not the leader."""


def nobody_leads_here(_: Range, answer: Callable[[None], None]) -> None:
    """Answer None: the gateway's node is in another process."""
    answer(None)


def reader_at(address: str, cluster: int, tls: TlsConfig | None) -> ReadHere:
    """Return a function that reads from one node, without a login."""
    return lambda query: read_at(address, cluster, query, tls=tls)


class RangeReader(Protocol):
    """The part of a store that reads ranges."""

    async def range(
        self, query: Range, *, consistency: ReadConsistency = ReadConsistency.LINEARIZABLE
    ) -> RangeResult:
        """Return one page of a range."""


class LocalReads:
    """Reads from the gateway's own node where that is correct, otherwise through the cluster.

    If the node is the leader, it answers linearizable reads itself. Serializable reads go to the
    leader, too, so that a client sees its own writes, as with etcd: a follower may have them later.
    Only without a leader the own node answers them.
    """

    def __init__(self, store: Store, read_here: ReadHere, read_leading: ReadLeading) -> None:
        self._store = store
        self._read_here = read_here
        self._read_leading = read_leading

    async def range(
        self, query: Range, *, consistency: ReadConsistency = ReadConsistency.LINEARIZABLE
    ) -> RangeResult:
        """Return one page of a range."""
        if consistency is ReadConsistency.LINEARIZABLE:
            return await self._lead(query) or await self._store.range(query)
        try:
            async with asyncio.timeout(LEADER_SECONDS):
                return await self._store.range(query, consistency=consistency)
        except TimeoutError, Unavailable:
            return await self._read_here(query)

    async def _lead(self, query: Range) -> RangeResult | None:
        """Return one page if the own node is the leader. Raises the same errors as a store."""
        answered: asyncio.Future[RangeResult | Refusal | None]
        answered = asyncio.get_running_loop().create_future()

        def answer(result: RangeResult | Refusal | None) -> None:
            if not answered.done():
                answered.set_result(result)

        self._read_leading(query, answer)
        result = await answered
        if isinstance(result, Refusal):
            raise error_of(result)
        return result


_RangeResponse: Final = MESSAGES["RangeResponse"]
_PutResponse: Final = MESSAGES["PutResponse"]
_DeleteRangeResponse: Final = MESSAGES["DeleteRangeResponse"]
_TxnResponse: Final = MESSAGES["TxnResponse"]
_CompactionResponse: Final = MESSAGES["CompactionResponse"]


class KvService:
    """The methods of etcd's KV service. `reading` is the store, or `LocalReads`."""

    def __init__(
        self,
        store: Store,
        headers: Headers,
        reading: RangeReader,
        memory: AnswerMemory | None = None,
    ) -> None:
        self._store = store
        self._reading = reading
        self._headers = headers
        self._memory = memory or AnswerMemory()

    async def range(self, request: Any, peer: str = "") -> Any:
        """Read keys, linearizable or serializable, for the connection from the address `peer`."""
        check_range(request)
        query, consistency = range_of(request), consistency_of(request)
        reading = self._reading.range(query, consistency=consistency)
        if query.revision > 0:
            # The keys are of the past, but the header has the present revision. Both reads share
            # one round.
            present = self._reading.range(PRESENT, consistency=consistency)
            result, now = await asyncio.gather(reading, present)
            revision = now.revision
        else:
            result = await reading
            revision = result.revision
        count = result.count
        if is_filtered(request):
            counted = count_of(query, result.revision)
            count = (await self._reading.range(counted, consistency=consistency)).count
        answer = _RangeResponse()
        self._headers.write(answer.header, revision)
        if not is_page(query, result):
            if cut_first(request):
                result = sorted_after_cut(request, result)
            write_range(answer, result, count)
            return answer
        with self._memory.reserved(peer) as memory:
            result = await self._complete(query, consistency, result, memory)
            if cut_first(request):
                result = sorted_after_cut(request, result)
            write_range(answer, msgspec.structs.replace(result, items=()), count)
            return await in_parts(answer, result.items, memory)

    async def put(self, request: Any) -> Any:
        """Write one key."""
        check_put(request)
        keeps = request.ignore_value or request.ignore_lease
        if not keeps and not request.prev_kv:
            revision = await self._store.put(request.key, request.value, lease=request.lease)
            answer = _PutResponse()
            self._headers.write(answer.header, revision)
            return answer
        step = plan_put(request, {})
        if keeps:
            result = await self._keeping([request.key], lambda held: _put_alone(request, held))
        else:
            result = await self._store.commit(then=step.operations)
        answer = _PutResponse()
        step.answer(answer, iter(result.results))
        self._headers.write(answer.header, result.revision)
        return answer

    async def delete_range(self, request: Any) -> Any:
        """Delete one key, or a range of them."""
        check_delete(request)
        step = plan_delete(request)
        result = await self._store.commit(then=step.operations)
        answer = _DeleteRangeResponse()
        step.answer(answer, iter(result.results))
        self._headers.write(answer.header, result.revision)
        return answer

    async def transaction(self, request: Any) -> Any:
        """Check the conditions, and run one of the branches atomically."""
        planned = plan_transaction(request, {})
        if planned.kept:
            result = await self._keeping(
                planned.kept, lambda held: plan_transaction(request, held).commit
            )
        else:
            commit = planned.commit
            result = await self._store.commit(
                when=commit.when, then=commit.then, otherwise=commit.otherwise
            )
        answer = _TxnResponse()
        planned.answer(answer, result)
        self._headers.write(answer.header, result.revision)
        return answer

    async def compact(self, request: Any) -> Any:
        """Delete old versions up to a revision."""
        if request.revision < 0:
            raise refuse(error_codes.COMPACTED)
        if request.revision:
            await self._store.compact(request.revision)
        return _CompactionResponse(header=self._headers.latest())

    async def _keeping(
        self, keys: Sequence[bytes], commit: Callable[[Held], Commit]
    ) -> CommitResult:
        """Run a commit that needs some keys' current values, atomically with reading them."""
        while True:
            read = await self._store.commit(then=[Get(key) for key in keys])
            held: Held = dict(zip(keys, read.results, strict=True))  # type: ignore[arg-type]  # a get's result
            outer = guarded(commit(held), held)
            result = await self._nothing_kept(self._store.commit(when=outer.when, then=outer.then))
            if result.succeeded:
                inner = result.results[0]
                assert isinstance(inner, CommitResult)
                return inner

    async def _nothing_kept(self, commit: Awaitable[CommitResult]) -> CommitResult:
        try:
            return await commit
        except LeaseNotFound as error:
            # Nodes of earlier releases name the lease only in their message.
            if error.detail == NO_LEASE or (not error.detail and f"{NO_LEASE:x}" in str(error)):
                raise refuse(error_codes.KEY_NOT_FOUND) from None
            raise

    async def _complete(
        self,
        query: Range,
        consistency: ReadConsistency,
        first: RangeResult,
        memory: MemoryReservation,
    ) -> RangeResult:
        """Read all pages at the first one's revision, and sort them here."""
        page = msgspec.structs.replace(
            query,
            limit=0,
            revision=first.revision,
            order=RangeOrder.KEY,
            direction=Direction.ASCENDING,
            content=Content.FULL if query.order is RangeOrder.VALUE else query.content,
        )
        items: list[KeyValue] = []
        more = True
        while more:
            result = await self._reading.range(page, consistency=consistency)
            memory.add(result.items)
            items += result.items
            more = result.more and bool(result.items)
            if more:
                page = msgspec.structs.replace(page, start=result.items[-1].key + b"\0")
        items.sort(key=SORT_KEYS[query.order], reverse=query.direction is Direction.DESCENDING)
        limit = query.limit or len(items)
        more = len(items) > limit
        del items[limit:]
        if query.content is Content.KEYS:
            items = [without_value(item) for item in items]
        return RangeResult(tuple(items), first.count, first.revision, more)


def is_page(query: Range, result: RangeResult) -> bool:
    """Return whether a result ends before the range and its limit do, and others must follow."""
    return result.more and not (query.limit and len(result.items) >= query.limit)


def _put_alone(request: Any, held: Held) -> Commit:
    operations = plan_put(request, held).operations
    if request.lease and held[request.key] is None:
        # The put is refused anyway, but etcd reports a missing lease first.
        operations = (Put(request.key + b"\0", b"", request.lease), *operations)
    return Commit(then=operations)
