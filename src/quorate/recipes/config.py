"""Shared configuration: typed, checked before each write, watched, and rolled back if needed.

A configuration is one key with JSON, so all of it changes at one revision. It can have any type
that msgspec can convert, usually a struct. A writer can't store a value of another type. A reader
gets an error if a newer release wrote something that does not fit.
"""

from __future__ import annotations

import copy
from collections.abc import AsyncGenerator, Awaitable, Callable
from typing import Generic, NamedTuple, TypeVar

import msgspec

from quorate.errors import InvalidRequest
from quorate.recipes.changes import read_key, wait_for_change
from quorate.runtime.concurrency.changes import Changes, singly
from quorate.runtime.interpreter.callbacks import finished
from quorate.runtime.interpreter.renamed import deprecated
from quorate.store.arguments import checked
from quorate.store.compare import mod_revision
from quorate.store.port import Store
from quorate.store.round_trip import is_preserved
from quorate.store.types import KeyValue, Put
from quorate.store.value_types import undefined_name

Value = TypeVar("Value")


class Version(NamedTuple, Generic[Value]):
    """A configuration at one revision. Revision 0 is the default, before the first write."""

    value: Value
    revision: int


@checked
class Config(Generic[Value]):
    """A named configuration of one type. `default` is its value before the first write."""

    def __init__(self, store: Store, name: str, default: Value) -> None:
        if not name:
            raise InvalidRequest("the name of a configuration can't be empty")
        self._store = store
        self._key = f"{name}/config".encode()
        self._default = default
        self._type: type[Value] = type(default)

    async def get(self) -> Version[Value]:
        """Return the current version. Raises InvalidRequest if it does not have this type."""
        return self._version(await self._store.get(self._key))

    async def at(self, revision: int) -> Version[Value]:
        """Return the version at an older revision. Raises Compacted and FutureRevision."""
        if revision == 0:  # to the store, 0 means the newest revision
            return self._version(None)
        return self._version(await self._store.get(self._key, revision=revision))

    async def set(self, value: Value) -> int:
        """Write a value unconditionally, and return the revision.

        A value that has the wrong type, or would not survive JSON encoding, is rejected.
        """
        return await self._store.put(self._key, self._encode(value))

    async def update(self, change: Callable[[Value], Value | Awaitable[Value]]) -> Version[Value]:
        """Replace the value with `change(value)`. The function may be async.

        If another client writes first, `change` is called again with the new value.
        """
        while True:
            seen = await self.get()
            value = await finished(change(seen.value), "update(): change")
            result = await self._store.commit(
                when=[mod_revision(self._key) == seen.revision],
                then=[Put(self._key, self._encode(value))],
            )
            if result.succeeded:
                return Version(value, result.revision)

    async def roll_back(self, revision: int) -> Version[Value]:
        """Write the value of an older revision again. Revision 0 is the default value."""
        past = await self.at(revision)
        return Version(past.value, await self.set(past.value))

    def watch(self, *, timeout: float | None = None) -> AsyncGenerator[Version[Value]]:
        """Iterate over the current version, and then each new one.

        If versions follow each other quickly, some may be skipped, but never the latest. A loop
        ends after `timeout` seconds without a new version, and the next loop resumes where it
        stopped.
        """
        return Changes(singly(self._changes()), timeout)

    @deprecated("use watch", category=None)
    def changes(self, *, timeout: float | None = None) -> AsyncGenerator[Version[Value]]:
        """Call `watch`."""
        return self.watch(timeout=timeout)

    async def _changes(self) -> AsyncGenerator[Version[Value]]:
        told = -1
        while True:
            found, revision = await read_key(self._store, self._key)
            current = self._version(found)
            if current.revision != told:
                told = current.revision
                yield current
            await wait_for_change(self._store, self._key, None, revision)

    def _version(self, found: KeyValue | None) -> Version[Value]:
        if found is None:
            return Version(copy.deepcopy(self._default), 0)
        try:
            value = msgspec.json.decode(found.value, type=self._type)
        except NameError as error:
            raise undefined_name(self._type, error) from error
        except msgspec.MsgspecError as error:
            raise InvalidRequest(
                f"revision {found.mod_revision} of the configuration {self._key.decode()!r} is not "
                f"a valid {self._type.__name__} ({error}): use the release that wrote it, or roll "
                "it back"
            ) from error
        return Version(value, found.mod_revision)

    def _encode(self, value: Value) -> bytes:
        try:
            data = msgspec.json.encode(value)
            read = msgspec.json.decode(data, type=self._type)
        except NameError as error:
            raise undefined_name(self._type, error) from error
        except (msgspec.MsgspecError, TypeError, ValueError) as error:
            raise InvalidRequest(
                f"this is not a valid {self._type.__name__}: {error}; nothing was written"
            ) from error
        if not is_preserved(value, read):
            raise InvalidRequest(
                f"this would read back as a different {self._type.__name__}: JSON has no bytes, "
                "no infinity and only string keys, and unknown fields are lost; nothing was "
                "written"
            )
        return data
