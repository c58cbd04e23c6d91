"""`MergingMap`: a distributed map of counters, sets and registers that merge concurrent changes.

Open it with `client.merging_map(name)`. Clients may change a value at the same time, even on both
sides of a network partition, and no change is lost (CRDTs).
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import aclosing
from typing import Any, Generic, NamedTuple, TypeVar

from quorate.dht.client.batches import Write
from quorate.dht.client.codecs import Codec
from quorate.dht.client.encoded_keys import PlainKeyClient, level_of
from quorate.dht.client.listing import MapInfo
from quorate.dht.client.maps import KeyT, Map
from quorate.dht.keys import FIELD, MERGING, encoded_key_of, map_prefix
from quorate.dht.requests import JoinKey, KeysPut, MergeKey, Version
from quorate.errors import InvalidRequest
from quorate.protocol import crdt
from quorate.protocol.leaderless import MapConsistency
from quorate.store.arguments import checked

NameT = TypeVar("NameT")


class Siblings(NamedTuple):
    """Values that were set concurrently, and the context that lets a later write replace them."""

    values: list[Any]
    context: bytes | None


class _ReadState(NamedTuple):
    value: Any
    context: bytes


class _StateCodec(Codec[_ReadState]):
    def encode(self, value: _ReadState) -> bytes:
        raise NotImplementedError("merging values are changed by operations")

    def decode(self, data: bytes) -> _ReadState:
        return _ReadState(crdt.value_of(data).get(FIELD), crdt.context_of(data))


class MergingKeyClient(PlainKeyClient):
    """Reads keys of merging maps like those of plain maps, but changes them by operations."""

    kind = MERGING

    def put(self, write: Write, level: MapConsistency | None) -> asyncio.Future[Version]:
        """Merge a saved state into an encoded key; return its version."""
        return asyncio.ensure_future(self._join(write[0], write[1] or b"", level))

    async def _join(
        self, encoded_key: bytes, state: bytes, level: MapConsistency | None
    ) -> Version:
        wanted = level_of(level)
        answer = await self.router.ask(lambda number: JoinKey(number, wanted, encoded_key, state))
        assert isinstance(answer, KeysPut)
        return answer.versions[0]

    async def change(
        self, encoded_key: bytes, operation: crdt.Operation, level: MapConsistency | None
    ) -> Version:
        """Change an encoded key; return its version."""
        try:
            change = crdt.encode_operation(operation)
        except (TypeError, ValueError, OverflowError, RecursionError) as error:
            raise InvalidRequest(f"{operation!r:.200} can't be encoded: {error}") from error
        wanted = level_of(level)
        answer = await self.router.ask(lambda number: MergeKey(number, wanted, encoded_key, change))
        assert isinstance(answer, KeysPut)
        return answer.versions[0]


class MergingValue:
    """Refers to the value of a key, or to a nested field in it."""

    def __init__(
        self,
        encoded_keys: MergingKeyClient,
        states: Map[Any, _ReadState],
        key: Any,
        path: tuple[str, ...],
        level: MapConsistency | None,
    ) -> None:
        self._encoded_keys = encoded_keys
        self._states = states
        self._key = key
        self._path = path
        self._level = level

    def field(self, name: str, level: MapConsistency | None) -> MergingValue:
        """Return a reference to a field of this value."""
        return MergingValue(
            self._encoded_keys, self._states, self._key, (*self._path, name), level or self._level
        )

    async def change(self, operation: crdt.Operation) -> Version:
        """Change the value; return the key's new version."""
        for name in reversed(self._path):
            operation = crdt.Update(name, operation)
        prefix = map_prefix(self._states.name, MERGING)
        wrapped = crdt.Update(FIELD, operation)
        return await self._encoded_keys.change(
            encoded_key_of(prefix, self._key), wrapped, self._level
        )

    async def read(self) -> tuple[Any, bytes | None]:
        """Return the value (None if there is none), and the context of this read."""
        seen = await self._states.get(self._key, consistency=self._level)
        if seen is None:
            return None, None
        value = seen.value
        for name in self._path:
            value = value.get(name) if isinstance(value, dict) else None
        return value, seen.context


@checked
class MergingCounter:
    """An integer that several clients may increment at the same time."""

    def __init__(self, value: MergingValue) -> None:
        self._value = value

    async def get(self) -> int:
        """Return the number, 0 if it was never changed."""
        value, _ = await self._value.read()
        return _checked(value or 0, int)

    async def add(self, amount: int = 1) -> Version:
        """Add to the counter, as with `client.counter`."""
        return await self._value.change(crdt.Increment(amount))

    async def increment(self, by: int = 1) -> Version:
        """Increment the counter."""
        return await self._value.change(crdt.Increment(by))

    async def decrement(self, by: int = 1) -> Version:
        """Decrement the counter."""
        return await self._value.change(crdt.Increment(-by))


@checked
class MergingSet:
    """A set of strings, bytes, integers and tuples.

    If one client adds an element while another one removes it, the element stays.
    """

    def __init__(self, value: MergingValue) -> None:
        self._value = value

    async def get(self) -> frozenset[Any]:
        """Return the elements."""
        value, _ = await self._value.read()
        return _checked(value or frozenset(), frozenset)

    async def add(self, *elements: object) -> Version:
        """Add elements."""
        return await self._value.change(crdt.AddElements(elements))

    async def remove(self, *elements: object) -> Version:
        """Remove elements. Those that are not in the set are ignored."""
        return await self._value.change(crdt.RemoveElements(elements))


@checked
class MergingRegister:
    """A last-write-wins register, which holds any plain value."""

    def __init__(self, value: MergingValue) -> None:
        self._value = value

    async def get(self) -> Any:
        """Return the value, or None."""
        value, _ = await self._value.read()
        return value

    async def set(self, value: object) -> Version:
        """Replace the value."""
        return await self._value.change(crdt.Replace(value))


@checked
class MergingSiblings:
    """A multi-value register: concurrent writes are all kept, for you to choose from."""

    def __init__(self, value: MergingValue) -> None:
        self._value = value

    async def get(self) -> Siblings:
        """Return the current values: several if they were set at the same time."""
        value, context = await self._value.read()
        return Siblings(_checked(value or [], list), context)

    async def set(self, value: object, *, instead_of: Siblings | None = None) -> Version:
        """Replace the values in `instead_of`, a result of `get`; without it, all known values."""
        context = None if instead_of is None else instead_of.context
        return await self._value.change(crdt.Assign(value, context))


@checked
class MergingValues(Generic[NameT]):
    """Gives access to values by name. `consistency` applies to all calls of the returned object."""

    def _value_at(self, name: NameT, level: MapConsistency | None) -> MergingValue:
        raise NotImplementedError

    def counter(self, name: NameT, *, consistency: MapConsistency | None = None) -> MergingCounter:
        """Return the counter of this name."""
        return MergingCounter(self._value_at(name, consistency))

    def set(self, name: NameT, *, consistency: MapConsistency | None = None) -> MergingSet:
        """Return the set of this name."""
        return MergingSet(self._value_at(name, consistency))

    def register(
        self, name: NameT, *, consistency: MapConsistency | None = None
    ) -> MergingRegister:
        """Return the register of this name, in which the newest write wins."""
        return MergingRegister(self._value_at(name, consistency))

    def siblings(
        self, name: NameT, *, consistency: MapConsistency | None = None
    ) -> MergingSiblings:
        """Return the register of this name that keeps all values set at the same time."""
        return MergingSiblings(self._value_at(name, consistency))

    def fields(self, name: NameT, *, consistency: MapConsistency | None = None) -> MergingFields:
        """Return the map of this name, whose fields are merging values."""
        return MergingFields(self._value_at(name, consistency))


class MergingFields(MergingValues[str]):
    """A map of fields inside a value; each field is a merging value."""

    def __init__(self, value: MergingValue) -> None:
        self._value = value

    def _value_at(self, name: str, level: MapConsistency | None) -> MergingValue:
        return self._value.field(name, level)

    async def get(self) -> dict[str, Any]:
        """Return all fields as plain Python values."""
        value, _ = await self._value.read()
        return _checked(value or {}, dict)

    async def remove(self, name: str) -> Version:
        """Remove a field. Concurrent changes to it survive."""
        return await self._value.change(crdt.RemoveField(name))


@checked
class MergingMap(MergingValues[KeyT]):
    """A distributed map whose values merge concurrent changes. Open it with `client.merging_map`.

    The first change of a key decides what its value is: a counter, a set, a register or a map of
    these. Calls raise Unavailable when too few owners can be reached (nothing was changed), and
    OutcomeUnknown when a change may have happened, now or later. It happens at most once, unless
    you repeat it.
    """

    def __init__(self, encoded_keys: MergingKeyClient, name: str) -> None:
        self.name: str = name
        self._encoded_keys = encoded_keys
        self._states: Map[KeyT, _ReadState] = Map(encoded_keys, name, _StateCodec())
        self._prefix = map_prefix(name, MERGING)

    def _value_at(self, name: KeyT, level: MapConsistency | None) -> MergingValue:
        return MergingValue(self._encoded_keys, self._states, name, (), level)

    async def get(self, key: KeyT, *, consistency: MapConsistency | None = None) -> Any:
        """Return a value of any kind as a plain Python value, or None."""
        value, _ = await self._value_at(key, consistency).read()
        return value

    async def delete(self, key: KeyT, *, consistency: MapConsistency | None = None) -> Version:
        """Delete a value. Concurrent changes to it survive."""
        removal = crdt.RemoveField(FIELD)
        return await self._encoded_keys.change(
            encoded_key_of(self._prefix, key), removal, consistency
        )

    async def info(self) -> MapInfo | None:
        """Return the map's name and kind, or None if it has no entries."""
        async with aclosing(self.pages()) as pages:
            async for page in pages:
                if page:
                    return MapInfo(self.name, "merging")
        return None

    async def drop(self) -> bool:
        """Permanently delete the map and all its entries. Return False if it had none.

        Its next write creates it again. It needs the cluster's leader. Raises InvalidRequest while
        a node runs an older release.
        """
        return await self._states.drop()

    async def items(
        self, *, consistency: MapConsistency | None = None
    ) -> AsyncIterator[tuple[KeyT, Any]]:
        """Iterate over the keys and values, as plain Python values. This is not a snapshot."""
        async for page in self.pages(consistency=consistency):
            for item in page:
                yield item

    async def pages(
        self, *, consistency: MapConsistency | None = None
    ) -> AsyncGenerator[list[tuple[KeyT, Any]]]:
        """Iterate over the keys and values in pages."""
        async for page in self._states.pages(consistency=consistency):
            yield [(key, seen.value) for key, seen in page if seen.value is not None]


def _checked[Kind](value: object, kind: type[Kind]) -> Kind:
    if not isinstance(value, kind):
        raise InvalidRequest(
            f"the value is a {type(value).__name__}, not a {kind.__name__}: a value keeps the "
            "kind of its first change"
        )
    return value
