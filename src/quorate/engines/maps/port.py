"""`MapStore`: the interface of another project's database that keeps maps."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Sequence
from contextlib import aclosing
from typing import Final, NamedTuple, Protocol, TypeAlias

from quorate.engines.maps.capabilities import MapCapabilities
from quorate.protocol.leaderless import MapConsistency

KEPT_SECONDS: Final = 3_600
"""How long an engine remembers the version of an entry that was deleted or has expired."""
REMOVED: Final = 1
"""Ends the version of a change that removed a key with its version, which may then begin lower."""


class Entry(NamedTuple):
    """A value, None if it was deleted or has expired, with its version."""

    value: bytes | None
    version: tuple[int, int]
    """Of one key, later writes have greater versions."""
    expires_ms: int
    """When it expires, in Unix milliseconds; 0: never."""


KeyWrite: TypeAlias = tuple[bytes, bytes | None, int]
"""A key, its value (None deletes it), and its time to live in ms (0: for ever)."""
Entries: TypeAlias = list[tuple[bytes, Entry]]
"""Keys with their entries."""


class MapStore(Protocol):
    """Maps of bytes. `name` is a map's encoded name, which includes its kind.

    All calls on a serial map have the level SERIAL, and those on other maps never have it. Calls
    raise Unavailable if nothing was changed in time, OutcomeUnknown if a write may have happened,
    and Unauthenticated or PermissionDenied if the server refuses the client. No message has a
    secret.
    """

    url: str
    """Where the maps are, without the login and the options."""
    capabilities: MapCapabilities

    async def connect(self) -> str:
        """Connect, and create what is missing. This must succeed before any other call.

        Returns an id that is the same for all clients of these maps, whichever servers they name.
        A copy of the maps in a keyspace or database of another name has another id.
        Raises ConfigurationError if the server can't keep maps as it is.
        """

    async def get(self, name: bytes, key: bytes, level: MapConsistency) -> Entry | None:
        """Return a key's entry, or None if nothing is known of the key."""

    async def get_many(
        self, name: bytes, keys: Sequence[bytes], level: MapConsistency
    ) -> list[Entry | None]:
        """Return the entry of each key."""

    async def put(self, name: bytes, write: KeyWrite, level: MapConsistency) -> tuple[int, int]:
        """Write a key, and return its version."""

    async def put_many(
        self, name: bytes, writes: Sequence[KeyWrite], level: MapConsistency
    ) -> None:
        """Write different keys, each by itself. After an error, some may have been written."""

    async def compare_and_set(self, name: bytes, write: KeyWrite, expected: bytes | None) -> bool:
        """Write a key of a serial map if its value is `expected`; return True if it was."""

    def scan(self, name: bytes, level: MapConsistency) -> AsyncGenerator[Entries]:
        """Iterate over the entries that have a value, some at a time. No key comes twice."""

    async def names(self) -> list[bytes]:
        """Return the names of the maps that have an entry with a value."""

    async def drop(self, name: bytes, level: MapConsistency) -> bool:
        """Delete all entries of a map, and return whether it had any."""

    def changes(self, name: bytes) -> AsyncGenerator[tuple[bytes, Entry] | None]:
        """Iterate over the writes from now on. None comes first, and when some may be missing.

        A key's newest entry may come before older ones, and more than once.
        """

    async def close(self) -> None:
        """Close the connections."""


async def delete_each(store: MapStore, name: bytes, level: MapConsistency) -> bool:
    """Delete the entries of a map one by one, and return whether it had any."""
    existed = False
    async with aclosing(store.scan(name, level)) as pages:
        async for page in pages:
            existed = existed or bool(page)
            await store.put_many(name, [(key, None, 0) for key, _ in page], level)
    return existed
