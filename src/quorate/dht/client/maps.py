"""`Map`: a distributed dict that all clients of a cluster share, opened by `client.map(name)`."""

from __future__ import annotations

from collections.abc import AsyncGenerator, AsyncIterator, Callable, Iterable, Mapping
from contextlib import aclosing, suppress
from typing import Any, Final, Generic, NamedTuple, TypeVar, overload

import msgspec

from quorate.dht.client.batches import Write, in_batches
from quorate.dht.client.bulk_order import BulkOrder
from quorate.dht.client.changes import ChangesMissed, MapChange
from quorate.dht.client.codecs import Codec, decodes_to, form_of, is_canonical, shape_for
from quorate.dht.client.encoded_keys import EncodedKeyClient
from quorate.dht.client.listing import MapInfo
from quorate.dht.functions import encode_arguments, path_of
from quorate.dht.keys import KINDS, SERIAL, TTL_MS_MAX, VALUE_BYTES_MAX, encoded_key_of, map_prefix
from quorate.dht.requests import NEVER, Found, Version
from quorate.errors import ChangeUnknown, InvalidRequest, LimitExceeded, UnsupportedByEngine
from quorate.protocol.leaderless import MapConsistency
from quorate.protocol.placement.keys import Key, decode_key, encode_key
from quorate.runtime.concurrency.changes import Changes, whole_or_error
from quorate.runtime.interpreter.callbacks import refuse_unless_plain
from quorate.runtime.interpreter.renamed import deprecated
from quorate.store.arguments import checked

KeyT = TypeVar("KeyT", bound=Key)
Value = TypeVar("Value")

MILLISECONDS: Final = 1000


class MapEntry(NamedTuple, Generic[Value]):
    """A value (None if it was deleted or has expired) and its version."""

    value: Value | None
    version: Version


@checked
class Map(Generic[KeyT, Value]):
    """A distributed map. Open it with `client.map`.

    Keys are str, bytes, int, or tuples of these. The `consistency` of a call sets how many of a
    key's owners (replicas) it waits for; by default, a read sees every acknowledged write. Calls
    raise Unavailable when too few owners can be reached (nothing was written), and OutcomeUnknown
    when a write may have happened. On Cassandra or MongoDB, features that the engine lacks raise
    UnsupportedByEngine.
    """

    def __init__(
        self,
        encoded_keys: EncodedKeyClient,
        name: str,
        codec: Codec[Value],
        order: BulkOrder | None = None,
    ) -> None:
        if not name:
            raise InvalidRequest("the name of a map can't be empty")
        self.name: str = name
        self._encoded_keys = encoded_keys
        self._codec = codec
        self._order = order or BulkOrder()
        self._prefix = map_prefix(name, encoded_keys.kind)

    @overload
    async def get(
        self, key: KeyT, *, consistency: MapConsistency | None = None
    ) -> Value | None: ...
    @overload
    async def get[Default](
        self, key: KeyT, default: Default, *, consistency: MapConsistency | None = None
    ) -> Value | Default: ...
    async def get(
        self, key: KeyT, default: Any = None, *, consistency: MapConsistency | None = None
    ) -> Any:
        """Return a key's value, or `default` if it has none."""
        found = await self._encoded_keys.get(encoded_key_of(self._prefix, key), consistency)
        return default if found is None or found.value is None else self._codec.decode(found.value)

    async def get_entry(
        self, key: KeyT, *, after: Version = NEVER, consistency: MapConsistency | None = None
    ) -> MapEntry[Value] | None:
        """Return a key's value and version; None if the key was never written.

        The result is at least as new as the version `after`, at any consistency. For example, pass
        the version that `put` returned, and a read at ONE sees that write. Raises Unavailable if
        only owners that are out of reach can have it.
        """
        encoded_key = encoded_key_of(self._prefix, key)
        found = await self._encoded_keys.get(encoded_key, consistency)
        if (NEVER if found is None else found.version) < after:
            found = await self._encoded_keys.get(encoded_key, None)
        if (NEVER if found is None else found.version) < after:
            # A quorum need not have a write at ONE. Serial maps and MongoDB have no higher level.
            with suppress(InvalidRequest, UnsupportedByEngine):
                found = await self._encoded_keys.get(encoded_key, MapConsistency.ALL)
        if found is None:
            return None
        value = None if found.value is None else self._codec.decode(found.value)
        return MapEntry(value, found.version)

    async def put(
        self,
        key: KeyT,
        value: Value,
        *,
        ttl: float = 0.0,
        max_idle: float = 0.0,
        consistency: MapConsistency | None = None,
    ) -> Version:
        """Write a key. It expires `ttl` seconds from now, or `max_idle` seconds after a read."""
        write = self._write(key, value, ttl, max_idle)
        await self._order.wait(write[0])
        return await self._encoded_keys.put(write, consistency)

    async def delete(self, key: KeyT, *, consistency: MapConsistency | None = None) -> Version:
        """Delete a key, if it exists."""
        encoded_key = encoded_key_of(self._prefix, key)
        await self._order.wait(encoded_key)
        return await self._encoded_keys.put((encoded_key, None, 0, 0), consistency)

    async def pop[Default](self, key: KeyT, *default: Default) -> Value | Default:
        """Delete a key and return its value. If it has none, return `default` or raise KeyError.

        In serial maps, only one of several clients gets the value.
        """
        encoded_key = encoded_key_of(self._prefix, key)
        while True:
            found = await self._encoded_keys.get(encoded_key, None)
            if found is None or found.value is None:
                if default:
                    return default[0]
                raise KeyError(key)
            value = self._codec.decode(found.value)  # first, so that an error deletes nothing
            if await self._replace((encoded_key, None, 0, 0), found.value):
                return value

    async def setdefault(self, key: KeyT, default: Value) -> Value:
        """Return a key's value; if it has none, write `default` and return it.

        In serial maps, all clients that do this at the same time get the same value.
        """
        write = self._write(key, default, 0.0, 0.0)
        while True:
            found = await self._encoded_keys.get(write[0], None)
            if found is not None and found.value is not None:
                return self._codec.decode(found.value)
            if await self._replace(write, None):
                return default

    async def _replace(self, write: Write, expected: bytes | None) -> bool:
        """Write a key if its value is as expected. Plain maps can't tell, and always write."""
        await self._order.wait(write[0])
        if self._encoded_keys.kind == SERIAL:
            return await self._encoded_keys.compare_and_set(write, expected)
        await self._encoded_keys.put(write, None)
        return True

    async def clear(self) -> None:
        """Delete all entries. Entries that are written concurrently may remain."""
        async for found in self._encoded_keys.pages(self._prefix, None):
            encoded_keys = [encoded_key for page in found for encoded_key, _ in page.encoded_keys]
            await self._encoded_keys.put_many([(each, None, 0, 0) for each in encoded_keys], None)

    async def info(self) -> MapInfo | None:
        """Return the map's name and kind, or None if it has no entries."""
        async with aclosing(self._encoded_keys.pages(self._prefix, None)) as found:
            async for pages in found:
                if any(page.encoded_keys for page in pages):
                    return MapInfo(self.name, KINDS[self._encoded_keys.kind])
        return None

    async def drop(self) -> bool:
        """Permanently delete the map and all its entries. Return False if it had none.

        Its next write creates it again. On a cluster it needs the leader, and raises InvalidRequest
        while a node runs an older release.
        """
        return await self._encoded_keys.drop(self._prefix)

    async def count(self) -> int:
        """Return the number of entries. This reads the whole map."""
        found = 0
        async for pages in self._encoded_keys.pages(self._prefix, None):
            found += sum(len(page.encoded_keys) for page in pages)
        return found

    async def compare_and_set(
        self, key: KeyT, expected: Value | None, new: Value | None, *, ttl: float = 0.0
    ) -> bool:
        """Write `new` if the value equals `expected` (None: no value). Return True if written.

        Only for serial maps; raises `InvalidRequest` for others.
        """
        before = None if expected is None else self._encode(expected)
        after = None if new is None else self._encode(new)
        write = encoded_key_of(self._prefix, key), after, _milliseconds("ttl", ttl), 0
        await self._order.wait(write[0])
        # Nodes compare bytes. If these differ, the value may still be equal.
        stored = before
        while not await self._encoded_keys.compare_and_set(write, stored):
            if is_canonical(self._codec):
                return False
            found = await self._encoded_keys.get(write[0], None)
            stored = None if found is None else found.value
            if stored != before and (stored is None or not decodes_to(self._codec, stored, before)):
                return False
        return True

    async def update(
        self, key: KeyT, function: str | Callable[..., Any], *arguments: object
    ) -> Any:
        """Run a function on a key's entry, on a node, and return its result.

        The function gets an `EditableEntry` and the arguments. All nodes must allow it
        (`--map-function`). Each update takes effect exactly once, and keeps the entry's expiry.
        Only for serial maps; raises `InvalidRequest` for others, when the function raises an
        error, and when its value does not have the map's type.
        """
        path = _path(function)
        encoded_key, packed = encoded_key_of(self._prefix, key), encode_arguments(arguments)
        form, shape = form_of(self._codec), shape_for(self._codec)
        await self._order.wait(encoded_key)
        result = await self._encoded_keys.update(encoded_key, path, packed, form, shape)
        return msgspec.msgpack.decode(result)

    @whole_or_error
    async def find(
        self, function: str | Callable[..., Any], value: Key
    ) -> AsyncIterator[tuple[KeyT, Value]]:
        """Iterate over the entries for which a function returns `value`, or a list containing it.

        The nodes keep an index of the function's results. The function gets an entry's value, and
        all nodes must allow it (`--map-function`). The search sees every acknowledged write.
        """
        async for page in self.found_pages(function, value):
            for item in page:
                yield item

    async def found_pages(
        self, function: str | Callable[..., Any], value: Key
    ) -> AsyncGenerator[list[tuple[KeyT, Value]]]:
        """Iterate over the results of `find` in pages."""
        path = _path(function)
        form, wanted = form_of(self._codec), encode_key(value)
        after, more = b"", True
        while more:
            page = await self._encoded_keys.find(self._prefix, path, form, wanted, after)
            yield [self._item(encoded_key, found) for encoded_key, found in page.encoded_keys]
            after, more = page.last, page.more

    async def resolve(self, unknown: ChangeUnknown) -> bool:
        """Return whether a change with an unknown outcome was applied. If not, it never will be.

        Cassandra and MongoDB don't support this. There you can read the key, but the change may
        still take effect afterwards.
        """
        return await self._encoded_keys.resolve(unknown)

    async def settle(self, unknown: ChangeUnknown) -> bool:
        """An alias for `resolve`."""
        return await self.resolve(unknown)

    async def get_many[AnyKey: Key](
        self, keys: Iterable[AnyKey], *, consistency: MapConsistency | None = None
    ) -> dict[AnyKey, Value]:
        """Return the values of several keys. Keys that have no value are left out."""
        wanted = list(keys)
        prefix, decode = self._prefix, self._codec.decode
        encoded_keys = [encoded_key_of(prefix, key) for key in wanted]
        values = await self._encoded_keys.get_many(encoded_keys, consistency)
        return {
            key: decode(found.value)
            for key, found in zip(wanted, values, strict=True)
            if found is not None and found.value is not None
        }

    async def put_many[AnyKey: Key](
        self,
        items: Mapping[AnyKey, Value],
        *,
        ttl: float = 0.0,
        max_idle: float = 0.0,
        consistency: MapConsistency | None = None,
    ) -> None:
        """Write several keys. This is not atomic: if nodes fail, only some may be written.

        If any key or value is invalid, nothing is written.
        """
        if not hasattr(items, "items"):
            raise InvalidRequest(f"put_many(): items must be a dict, not a {type(items).__name__}")
        writes = [self._write(key, value, ttl, max_idle) for key, value in items.items()]
        batches = list(in_batches(writes))
        # A single batch of a plain map is queued at once, which keeps its order.
        is_slow = len(batches) > 1 or self._encoded_keys.kind == SERIAL or self._order.queues
        async with self._order.holding([each[0] for each in writes] if is_slow else ()):
            for batch in batches:
                await self._encoded_keys.put_many(batch, consistency)

    @whole_or_error
    async def items(
        self, *, consistency: MapConsistency | None = None
    ) -> AsyncIterator[tuple[KeyT, Value]]:
        """Iterate over the keys and values. This is not a snapshot.

        A key that exists throughout the iteration is returned exactly once. A key that is created
        or deleted during it may or may not be returned.
        """
        async for page in self.pages(consistency=consistency):
            for item in page:
                yield item

    @whole_or_error
    async def keys(self) -> AsyncIterator[KeyT]:
        """Iterate over the keys, like `items`."""
        async for page in self.pages():
            for key, _ in page:
                yield key

    @whole_or_error
    async def values(self) -> AsyncIterator[Value]:
        """Iterate over the values, like `items`."""
        async for page in self.pages():
            for _, value in page:
                yield value

    @whole_or_error
    async def pages(
        self, *, consistency: MapConsistency | None = None
    ) -> AsyncGenerator[list[tuple[KeyT, Value]]]:
        """Iterate over the keys and values in pages."""
        async for found in self._encoded_keys.pages(self._prefix, consistency):
            encoded_keys = [encoded_key for page in found for encoded_key in page.encoded_keys]
            if encoded_keys:
                yield [self._item(encoded_key, value) for encoded_key, value in encoded_keys]

    def watch(
        self, *, timeout: float | None = None
    ) -> AsyncGenerator[MapChange[KeyT, Value] | ChangesMissed]:
        """Iterate over all changes from now on, in order for each key.

        You always get the latest change of a key, but earlier ones may be skipped. The first item
        is `ChangesMissed`, which appears again whenever changes may have been missed: then re-read
        the entries that you need. Expired entries are not reported. A loop ends after `timeout`
        seconds without a change, and the next loop resumes where it stopped.
        """
        return Changes(self.change_pages(), timeout, self._encoded_keys.is_moving)

    @deprecated("use watch", category=None)
    def changes(
        self, *, timeout: float | None = None
    ) -> AsyncGenerator[MapChange[KeyT, Value] | ChangesMissed]:
        """Call `watch`."""
        return self.watch(timeout=timeout)

    def change_pages(
        self,
    ) -> AsyncGenerator[list[MapChange[KeyT, Value] | ChangesMissed]]:
        """Iterate over the changes in pages."""
        return self._encoded_keys.changes(self._prefix, self._change)

    def _change(self, encoded_key: bytes, found: Found) -> MapChange[KeyT, Value]:
        key: Any = decode_key(encoded_key[len(self._prefix) :])
        value = None if found.value is None else self._codec.decode(found.value)
        return MapChange(key, value, found.version)

    def _item(self, encoded_key: bytes, value: bytes) -> tuple[KeyT, Value]:
        key: Any = decode_key(encoded_key[len(self._prefix) :])
        return key, self._codec.decode(value)

    def _write(self, key: Key, value: Value, ttl: float, max_idle: float) -> Write:
        return (
            encoded_key_of(self._prefix, key),
            self._encode(value),
            _milliseconds("ttl", ttl),
            _milliseconds("max_idle", max_idle),
        )

    def _encode(self, value: Value) -> bytes:
        """Return a value's bytes. Nodes would refuse a whole batch for one that is too large."""
        data = self._bytes_of(value)
        if len(data) > VALUE_BYTES_MAX:
            raise LimitExceeded(f"a value is {len(data)} bytes, but the limit is {VALUE_BYTES_MAX}")
        return data

    def _bytes_of(self, value: Value) -> bytes:
        data: object = self._codec.encode(value)
        if type(data) is bytes:
            return data
        if not isinstance(data, bytes | bytearray | memoryview):
            raise InvalidRequest(f"the codec must return bytes, not a {type(data).__name__}")
        return bytes(data)


def _path(function: str | Callable[..., Any]) -> str:
    refuse_unless_plain(function, "a map's function")
    if not isinstance(function, str) and not hasattr(function, "__qualname__"):
        raise InvalidRequest(
            f"a map's function is sent by its name, and a {type(function).__name__} has none: "
            "define it with `def` in a module"
        )
    path = function if isinstance(function, str) else path_of(function)
    if not path.isprintable():
        raise InvalidRequest(f"invalid function path {path!r:.100}: expected module:name")
    return path


def _milliseconds(name: str, seconds: float) -> int:
    if not seconds:
        return 0
    if not 0 < seconds <= TTL_MS_MAX // MILLISECONDS:
        most = f"{TTL_MS_MAX // MILLISECONDS:.1e}"
        raise InvalidRequest(
            f"{name} is {seconds}: expected up to {most} seconds, or 0 for no limit"
        )
    return min(max(int(float(seconds) * MILLISECONDS), 1), TTL_MS_MAX)
