"""Distributed maps for threads.

Made from the async classes by `python tools/blocking_classes.py`: edit those.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any, Generic, overload

from quorate.client.map_mixins import MapBrackets
from quorate.client.portal import Portal, collected, follow, iterate
from quorate.dht.client.changes import ChangesMissed, MapChange
from quorate.dht.client.listing import MapInfo
from quorate.dht.client.maps import AnyKey, Default, KeyT, Map, MapEntry, Value
from quorate.dht.client.merging_maps import (
    MergingCounter,
    MergingFields,
    MergingMap,
    MergingRegister,
    MergingSet,
    MergingSiblings,
    MergingValues,
    NameT,
    Siblings,
)
from quorate.dht.requests import NEVER, Version
from quorate.errors import ChangeUnknown
from quorate.protocol.leaderless import MapConsistency
from quorate.protocol.placement.keys import Key
from quorate.runtime.renamed import deprecated


class SyncMap(MapBrackets[KeyT, Value], Generic[KeyT, Value]):
    """A distributed map. Open it with `client.map`.

    Keys are str, bytes, int, or tuples of these. The `consistency` of a call says for how many of a
    key's owners it waits; by default, a read sees every acknowledged write. Calls raise Unavailable
    when too few owners can be reached (nothing was written), and OutcomeUnknown when a write may
    have happened. In Cassandra or MongoDB, they raise UnsupportedByEngine for what it lacks.
    """

    def __init__(self, portal: Portal, wrapped: Map[KeyT, Value]) -> None:
        self._portal = portal
        self._wrapped: Map[KeyT, Value] = wrapped
        self.name: str = wrapped.name

    @overload
    def get(self, key: KeyT, *, consistency: MapConsistency | None = None) -> Value | None: ...

    @overload
    def get(
        self, key: KeyT, default: Default, *, consistency: MapConsistency | None = None
    ) -> Value | Default: ...

    def get(
        self, key: KeyT, default: Any = None, *, consistency: MapConsistency | None = None
    ) -> Any:
        """Return a key's value, or `default` if it has none."""
        return self._call(lambda wrapped: wrapped.get(key, default, consistency=consistency))

    def get_entry(
        self, key: KeyT, *, after: Version = NEVER, consistency: MapConsistency | None = None
    ) -> MapEntry[Value] | None:
        """Return a key's value and version; None if the key was never written.

        The result is at least as new as the version `after`, at any consistency. For example, pass
        the version that `put` returned, and a read at ONE sees that write.
        """
        return self._call(
            lambda wrapped: wrapped.get_entry(key, after=after, consistency=consistency)
        )

    def put(
        self,
        key: KeyT,
        value: Value,
        *,
        ttl: float = 0.0,
        max_idle: float = 0.0,
        consistency: MapConsistency | None = None,
    ) -> Version:
        """Write a key. It expires `ttl` seconds from now, or `max_idle` seconds after a read."""
        return self._portal.call(
            lambda: self._wrapped.put(
                key, value, ttl=ttl, max_idle=max_idle, consistency=consistency
            )
        )

    def delete(self, key: KeyT, *, consistency: MapConsistency | None = None) -> Version:
        """Delete a key. It need not exist."""
        return self._portal.call(lambda: self._wrapped.delete(key, consistency=consistency))

    def pop(self, key: KeyT, *default: Default) -> Value | Default:
        """Delete a key and return its value. If it has none, return `default` or raise KeyError.

        In serial maps, only one of several clients gets the value.
        """
        return self._portal.call(lambda: self._wrapped.pop(key, *default))

    def setdefault(self, key: KeyT, default: Value) -> Value:
        """Return a key's value; if it has none, write `default` and return it.

        In serial maps, all clients that do this at the same time get the same value.
        """
        return self._portal.call(lambda: self._wrapped.setdefault(key, default))

    def clear(self) -> None:
        """Delete all entries. One that others write meanwhile may stay."""
        self._portal.call(self._wrapped.clear)

    def info(self) -> MapInfo | None:
        """Return the map's name and kind, or None if it has no entries."""
        return self._portal.call(self._wrapped.info)

    def drop(self) -> bool:
        """Delete the map with all its entries, for good. Return False if it had none.

        Its next write creates it again. On a cluster it needs the leader, and raises InvalidRequest
        while a node runs an older release.
        """
        return self._portal.call(self._wrapped.drop)

    def count(self) -> int:
        """Return the number of entries. This reads the whole map."""
        return self._portal.call(self._wrapped.count)

    def compare_and_set(
        self, key: KeyT, expected: Value | None, new: Value | None, *, ttl: float = 0.0
    ) -> bool:
        """Write `new` if the value equals `expected` (None: no value); return True if it was.

        Only for serial maps; raises `InvalidRequest` for others.
        """
        return self._portal.call(lambda: self._wrapped.compare_and_set(key, expected, new, ttl=ttl))

    def update(self, key: KeyT, function: str | Callable[..., Any], *arguments: object) -> Any:
        """Run a function on a key's entry, on a node, and return its result.

        The function gets an `EditableEntry` and the arguments. All nodes must allow it
        (`--map-function`). Each update takes effect once. Only for serial maps; raises
        `InvalidRequest` for others, when the function raises an error, and when its value does not
        have the map's type.
        """
        return self._portal.call(lambda: self._wrapped.update(key, function, *arguments))

    def find(self, function: str | Callable[..., Any], value: Key) -> Iterator[tuple[KeyT, Value]]:
        """Iterate over the entries for which a function returns `value`, or a list with it.

        The nodes keep an index of the function's results. The function gets an entry's value, and
        all nodes must allow it (`--map-function`). The search sees every acknowledged write.
        """
        return iterate(self._portal, self._wrapped.found_pages(function, value))

    def resolve(self, unknown: ChangeUnknown) -> bool:
        """Return True if a change with unknown outcome was made. If not, it never will be."""
        return self._portal.call(lambda: self._wrapped.resolve(unknown))

    def settle(self, unknown: ChangeUnknown) -> bool:
        """Do what `resolve` does: this is another name for it."""
        return self._portal.call(lambda: self._wrapped.settle(unknown))

    def get_many(
        self, keys: Iterable[AnyKey], *, consistency: MapConsistency | None = None
    ) -> dict[AnyKey, Value]:
        """Return the values of several keys, without keys that have none."""
        keys = collected(keys)
        return self._portal.call(lambda: self._wrapped.get_many(keys, consistency=consistency))

    def put_many(
        self,
        items: Mapping[AnyKey, Value],
        *,
        ttl: float = 0.0,
        max_idle: float = 0.0,
        consistency: MapConsistency | None = None,
    ) -> None:
        """Write several keys, each by itself: if nodes fail, some may have been written.

        If a key or a value is refused, none is written.
        """
        items = collected(items)
        self._portal.call(
            lambda: self._wrapped.put_many(
                items, ttl=ttl, max_idle=max_idle, consistency=consistency
            )
        )

    def items(self, *, consistency: MapConsistency | None = None) -> Iterator[tuple[KeyT, Value]]:
        """Iterate over the keys and values. Others may write meanwhile.

        A key that exists all the time comes exactly once. One that is created or deleted meanwhile
        may come or not.
        """
        return iterate(self._portal, self._wrapped.pages(consistency=consistency))

    def watch(
        self, *, timeout: float | None = None
    ) -> Iterator[MapChange[KeyT, Value] | ChangesMissed]:
        """Iterate over all changes from now on, each key's in order.

        You always get the last change of a key, but perhaps not each one before it. The first item
        is `ChangesMissed`. It comes again when changes may have been missed: then read the entries
        that you need again. Expired entries are not reported. A loop ends after `timeout` seconds
        without a change, and another one goes on where it ended.
        """
        return follow(self._portal, self._wrapped.watch(timeout=timeout))

    @deprecated("use watch", category=None)
    def changes(
        self, *, timeout: float | None = None
    ) -> Iterator[MapChange[KeyT, Value] | ChangesMissed]:
        """Call `watch`."""
        return self.watch(timeout=timeout)


class SyncMergingCounter:
    """An integer that several clients may increment at the same time."""

    def __init__(self, portal: Portal, wrapped: MergingCounter) -> None:
        self._portal = portal
        self._wrapped: MergingCounter = wrapped

    def get(self) -> int:
        """Return the number, 0 if it was never changed."""
        return self._portal.call(self._wrapped.get)

    def add(self, amount: int = 1) -> Version:
        """Add to it, as to `client.counter`."""
        return self._portal.call(lambda: self._wrapped.add(amount))

    def increment(self, by: int = 1) -> Version:
        """Add to it."""
        return self._portal.call(lambda: self._wrapped.increment(by))

    def decrement(self, by: int = 1) -> Version:
        """Subtract from it."""
        return self._portal.call(lambda: self._wrapped.decrement(by))


class SyncMergingSet:
    """A set of strings, bytes, integers and tuples.

    If one client adds an element while another one removes it, the element stays.
    """

    def __init__(self, portal: Portal, wrapped: MergingSet) -> None:
        self._portal = portal
        self._wrapped: MergingSet = wrapped

    def get(self) -> frozenset[Any]:
        """Return the elements."""
        return self._portal.call(self._wrapped.get)

    def add(self, *elements: object) -> Version:
        """Add elements."""
        return self._portal.call(lambda: self._wrapped.add(*elements))

    def remove(self, *elements: object) -> Version:
        """Remove elements. They need not be in the set."""
        return self._portal.call(lambda: self._wrapped.remove(*elements))


class SyncMergingRegister:
    """Any plain value. The newest write wins."""

    def __init__(self, portal: Portal, wrapped: MergingRegister) -> None:
        self._portal = portal
        self._wrapped: MergingRegister = wrapped

    def get(self) -> Any:
        """Return the value, or None."""
        return self._portal.call(self._wrapped.get)

    def set(self, value: object) -> Version:
        """Replace the value."""
        return self._portal.call(lambda: self._wrapped.set(value))


class SyncMergingSiblings:
    """Any plain value. If several are set at the same time, all are kept for you to choose from."""

    def __init__(self, portal: Portal, wrapped: MergingSiblings) -> None:
        self._portal = portal
        self._wrapped: MergingSiblings = wrapped

    def get(self) -> Siblings:
        """Return the current values: several if they were set at the same time."""
        return self._portal.call(self._wrapped.get)

    def set(self, value: object, *, instead_of: Siblings | None = None) -> Version:
        """Replace the values in `instead_of`, a result of `get`; without it, all known values."""
        return self._portal.call(lambda: self._wrapped.set(value, instead_of=instead_of))


class SyncMergingValues(Generic[NameT]):
    """Gives access to values by name. `consistency` applies to all calls of the returned object."""

    def __init__(self, portal: Portal, wrapped: MergingValues[NameT]) -> None:
        self._portal = portal
        self._wrapped: MergingValues[NameT] = wrapped

    def counter(
        self, name: NameT, *, consistency: MapConsistency | None = None
    ) -> SyncMergingCounter:
        """Return the counter of this name."""
        made = self._wrapped.counter(name, consistency=consistency)
        return SyncMergingCounter(self._portal, made)

    def set(self, name: NameT, *, consistency: MapConsistency | None = None) -> SyncMergingSet:
        """Return the set of this name."""
        made = self._wrapped.set(name, consistency=consistency)
        return SyncMergingSet(self._portal, made)

    def register(
        self, name: NameT, *, consistency: MapConsistency | None = None
    ) -> SyncMergingRegister:
        """Return the register of this name, in which the newest write wins."""
        made = self._wrapped.register(name, consistency=consistency)
        return SyncMergingRegister(self._portal, made)

    def siblings(
        self, name: NameT, *, consistency: MapConsistency | None = None
    ) -> SyncMergingSiblings:
        """Return the register of this name that keeps all values set at the same time."""
        made = self._wrapped.siblings(name, consistency=consistency)
        return SyncMergingSiblings(self._portal, made)

    def fields(
        self, name: NameT, *, consistency: MapConsistency | None = None
    ) -> SyncMergingFields:
        """Return the map of this name, whose fields are merging values."""
        made = self._wrapped.fields(name, consistency=consistency)
        return SyncMergingFields(self._portal, made)


class SyncMergingFields(SyncMergingValues[str]):
    """A map of fields inside a value; each field is a merging value."""

    def __init__(self, portal: Portal, wrapped: MergingFields) -> None:
        self._portal = portal
        self._wrapped: MergingFields = wrapped

    def get(self) -> dict[str, Any]:
        """Return all fields as plain Python values."""
        return self._portal.call(self._wrapped.get)

    def remove(self, name: str) -> Version:
        """Remove a field. Changes that others make in it at the same time stay."""
        return self._portal.call(lambda: self._wrapped.remove(name))


class SyncMergingMap(SyncMergingValues[KeyT]):
    """A distributed map whose values merge concurrent changes. Open it with `client.merging_map`.

    The first change of a key decides what its value is: a counter, a set, a register or a map of
    these. Calls raise Unavailable when too few owners can be reached (nothing was changed), and
    OutcomeUnknown when a change may have happened, now or later. It happens at most once, unless
    you repeat it.
    """

    def __init__(self, portal: Portal, wrapped: MergingMap[KeyT]) -> None:
        self._portal = portal
        self._wrapped: MergingMap[KeyT] = wrapped
        self.name: str = wrapped.name

    def get(self, key: KeyT, *, consistency: MapConsistency | None = None) -> Any:
        """Return a value of any kind as a plain Python value, or None."""
        return self._portal.call(lambda: self._wrapped.get(key, consistency=consistency))

    def delete(self, key: KeyT, *, consistency: MapConsistency | None = None) -> Version:
        """Delete a value. Changes that others make in it at the same time stay."""
        return self._portal.call(lambda: self._wrapped.delete(key, consistency=consistency))

    def info(self) -> MapInfo | None:
        """Return the map's name and kind, or None if it has no entries."""
        return self._portal.call(self._wrapped.info)

    def drop(self) -> bool:
        """Delete the map with all its entries, for good. Return False if it had none.

        Its next write creates it again. It needs the cluster's leader. Raises InvalidRequest while
        a node runs an older release.
        """
        return self._portal.call(self._wrapped.drop)

    def items(self, *, consistency: MapConsistency | None = None) -> Iterator[tuple[KeyT, Any]]:
        """Iterate over the keys and values, as plain Python values. Others may change them."""
        return iterate(self._portal, self._wrapped.pages(consistency=consistency))
