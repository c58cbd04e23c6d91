"""Secondary indexes: find a map's entries by the value that a function returns for them.

Each owner has its own index. The first query builds it, and it is dropped when nobody has used it
for a while. Writes only record their keys; the next query first brings the index up to date.

A query asks the indexes of a majority of each key's owners, so that it sees every write that a
quorum has. It then reads the keys that they name as any others, and applies the function again.
"""

from __future__ import annotations

import asyncio
from bisect import bisect_left, bisect_right, insort
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from itertools import islice
from typing import Final, TypeAlias

from quorate.dht.functions import Function, Functions, ValueEncoding, plain_value
from quorate.dht.messages import Index, IndexPage, Reply, SeekIndex, decode_stored
from quorate.dht.requests import FindKeys, Found, KeysScanned, MapResponse, Page, page_of
from quorate.dht.server.conflicts import decode_register, is_serial
from quorate.dht.server.coordinator import Coordinator
from quorate.dht.server.digests import rows
from quorate.dht.server.peer_requests import ask
from quorate.dht.server.replica import Replica
from quorate.errors import QuorateError
from quorate.kv.commands import Refusal, RefusalCode
from quorate.kv.refusals import refusal_of
from quorate.kv.requests import Failed
from quorate.protocol.leaderless import MapConsistency, decode_record, is_enough
from quorate.protocol.placement.keys import encode_key
from quorate.runtime.concurrency.tasks import TaskScope, result_of
from quorate.runtime.disk.storage import Change, Storage
from quorate.runtime.ports import PREFIX_BYTES

BATCH: Final = 200
"""How many entries a function gets in one run, which may take a second."""
PAGE: Final = 1_000
SILENCE_SECONDS: Final = 600.0
"""An index that was not used for this long is dropped."""

Values: TypeAlias = Callable[[Sequence[Found | None] | Refusal], None]
Read: TypeAlias = Callable[[bytes, Sequence[bytes], Values], None]
"""Reads the first keys, as far as a response goes, of the map with this prefix."""


def index_values(function: Function, value: bytes, form: ValueEncoding) -> set[bytes]:
    """Return the index values of an entry: the function's result, or each element of a list.

    If the result is None, or the function fails, the entry is not in the index.
    """
    try:
        found = function(plain_value(value, form))
        several = found if isinstance(found, list | set | frozenset) else [found]
        return {encode_key(each) for each in several if each is not None}
    except Exception:  # noqa: BLE001  user functions may raise anything
        return set()


class SecondaryIndexes:
    """The indexes of one owner. `partitions()` is the number of partitions."""

    def __init__(
        self, storage: Storage, functions: Functions, partitions: Callable[[], int]
    ) -> None:
        self._storage = storage
        self._functions = functions
        self._partitions = partitions
        self._known: dict[Index, _IndexContent] = {}
        self._now = asyncio.get_running_loop().time

    def stored(self, changes: Sequence[Change]) -> None:
        """Record which keys have changed."""
        if not self._known:
            return
        for index, known in list(self._known.items()):
            if self._now() - known.asked_at > SILENCE_SECONDS:
                del self._known[index]
                continue
            for key, _ in changes:
                if key.startswith(index.prefix, PREFIX_BYTES):
                    known.changed[key] = None

    def forget(self, prefix: bytes) -> None:
        """Free the indexes of a map that was dropped."""
        for index in [each for each in self._known if each.prefix == prefix]:
            del self._known[index]

    def seek(self, request: SeekIndex, answer: Callable[[Reply], None]) -> None:
        """Bring the index up to date, then answer with the keys that it has under a value."""
        known = self._known.get(request.index)
        if known is None:
            known = self._known[request.index] = _IndexContent(self._all_keys(request.index.prefix))
        known.asked_at = self._now()

        def ready(error: QuorateError | None) -> None:
            if error is not None:
                answer(IndexPage(request.operation, (), refusal=refusal_of(error)))
                return
            keys = known.keys.get(request.value, [])
            start = bisect_right(keys, request.after)
            page = tuple(islice(keys, start, start + PAGE))
            answer(IndexPage(request.operation, page, start + PAGE < len(keys)))

        known.waiting.append(ready)
        if len(known.waiting) == 1:
            self._catch_up(request.index, known)

    def _all_keys(self, prefix: bytes) -> Iterator[bytes]:
        for partition in range(self._partitions()):
            for key, _ in rows(self._storage, partition.to_bytes(PREFIX_BYTES) + prefix):
                yield key

    def _catch_up(self, index: Index, known: _IndexContent) -> None:
        """Index the changed entries, a batch at a time, then answer the waiting requests."""
        batch = list(islice(known.changed, BATCH)) or list(islice(known.unseen, BATCH))
        if not batch:
            known.answer(None)
            return
        for key in batch:
            known.changed.pop(key, None)
        records = [(key, _values_in(key, self._storage.get(key))) for key in batch]

        def work(function: Function) -> list[tuple[bytes, set[bytes]]]:
            found = []
            for key, values in records:
                under = (index_values(function, value, index.form) for value in values)
                found.append((key, set().union(*under)))
            return found

        def done(found: list[tuple[bytes, set[bytes]]] | QuorateError) -> None:
            if isinstance(found, QuorateError):
                self._known.pop(index, None)
                known.answer(found)
                return
            for key, values in found:
                known.put(key, values)
            self._catch_up(index, known)

        self._functions.run(index.function, work, done)


class _IndexContent:
    """The content of one index."""

    def __init__(self, keys: Iterator[bytes]) -> None:
        self.unseen = keys
        self.changed: dict[bytes, None] = {}
        """Keys to index again before the next answer, like the unseen ones."""
        self.waiting: list[Callable[[QuorateError | None], None]] = []
        self.keys: dict[bytes, list[bytes]] = {}
        """The sorted keys of each value."""
        self.asked_at = 0.0
        self._values: dict[bytes, set[bytes]] = {}

    def answer(self, error: QuorateError | None) -> None:
        """Answer the waiting requests: the index is up to date, or has failed."""
        waiting, self.waiting = self.waiting, []
        for ready in waiting:
            ready(error)

    def put(self, key: bytes, values: set[bytes]) -> None:
        """Set the values of a key."""
        before = self._values.pop(key, set())
        for value in sorted(before - values):
            keys = self.keys[value]
            del keys[bisect_left(keys, key)]
            if not keys:
                del self.keys[value]
        for value in sorted(values - before):
            insort(self.keys.setdefault(value, []), key)
        if values:
            self._values[key] = values


def _values_in(key: bytes, record: bytes | None) -> list[bytes]:
    """Return an entry's possible values: in a serial map also one accepted but not yet decided."""
    if record is None:
        return []
    if not is_serial(key):
        value = decode_record(record).value
        return [] if value is None else [value]
    register = decode_register(record)
    proposals = (register.accepted, register.decided)
    return [
        decode_stored(each.value).value for each in proposals if each and each.value is not None
    ]


class IndexQueries:
    """Answers clients' queries by asking the indexes of all owners."""

    def __init__(
        self,
        storage: Storage,
        replica: Replica,
        coordinator: Coordinator,
        functions: Functions,
        read: Read,
        scope: TaskScope,
    ) -> None:
        self._coordinator = coordinator
        self._functions = functions
        self._read = read
        self._scope = scope
        self._indexes = SecondaryIndexes(
            storage, functions, lambda: coordinator.placement().view.partitions
        )
        self.stored = self._indexes.stored
        self.forget = self._indexes.forget
        replica.add(SeekIndex, self._indexes.seek)

    def find(self, request: FindKeys, tell: Callable[[MapResponse], None]) -> None:
        """Answer with the next entries for which the function returns a value."""

        async def find() -> None:
            outcome = await self._find(request)
            if isinstance(outcome, Refusal):
                tell(Failed(request.id, outcome))
            else:
                tell(KeysScanned(request.id, (outcome,)))

        self._scope.spawn(find(), "map-find")

    async def _find(self, request: FindKeys) -> Page | Refusal:
        if (error := self._functions.why_not(request.function)) is not None:
            return refusal_of(error)
        index = Index(request.prefix, request.function, request.form)
        pages = await self._ask_owners(index, request)
        if isinstance(pages, Refusal):
            return pages
        # An owner with more keys may have some right after its page: use none beyond that.
        last = min((page.keys[-1] for page in pages if page.more), default=None)
        keys = sorted({key for page in pages for key in page.keys if last is None or key <= last})
        if not keys:
            return Page((), b"", more=False)
        values = await result_of(partial(self._read, request.prefix, keys))
        if isinstance(values, Refusal):
            return values
        more, keys = last is not None or len(values) < len(keys), keys[: len(values)]
        found = [value.value if value else None for value in values]

        def work(function: Function) -> list[bool]:
            return [
                value is not None and request.value in index_values(function, value, request.form)
                for value in found
            ]

        fits: list[bool] | QuorateError = await result_of(
            partial(self._functions.run, request.function, work)
        )
        if isinstance(fits, QuorateError):
            return refusal_of(fits)
        chosen = [value if fit else None for value, fit in zip(values, fits, strict=True)]
        page = page_of(keys, chosen, more=more)
        # `last` needs the whole key here, with its partition.
        return Page(page.encoded_keys, keys[-1], page.more, page.ends)

    async def _ask_owners(self, index: Index, request: FindKeys) -> Sequence[IndexPage] | Refusal:
        """Return the keys from all owners' indexes, or a refusal if too few replied."""
        placement = self._coordinator.placement()
        nodes = sorted({node for rows in placement.groups for row in rows for node in row})

        def seek(number: int) -> SeekIndex:
            return SeekIndex(number, placement.epoch, index, request.value, request.after)

        operations = self._coordinator.operations
        asked = (ask(operations, node, seek) for node in nodes)
        replies: list[Reply | None] = await asyncio.gather(*asked)
        said = {
            node: reply
            for node, reply in zip(nodes, replies, strict=True)
            if isinstance(reply, IndexPage)
        }
        for reply in said.values():
            if reply.refusal is not None:
                return reply.refusal
        if not all(is_enough(MapConsistency.QUORUM, rows, said) for rows in placement.groups):
            message = f"only {len(said)} of {len(nodes)} nodes searched their index: try again"
            return Refusal(RefusalCode.UNAVAILABLE, message)
        return list(said.values())
