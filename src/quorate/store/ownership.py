"""The store's record of what it owns outside itself, and of whether it was handed over.

A store's keys refer to things elsewhere: objects, maps in other databases, backups, prepared
branches, and the services that its open transactions call. A restore or a migration duplicates the
keys, but not these things. So each of them has an id, and the record says whose they are.

Invariants:

1. A restore or a migration first makes a *copy*. It has a new id, and has only *borrowed* all
   earlier ids. It deletes, prunes, rolls back and takes over nothing that has a borrowed id.
2. A copy becomes the owner only after its original is *sealed*, or an operator has said that the
   original is gone. A sealed store serves no program.
3. A store without a record was never copied or sealed, and owns all that its keys refer to.

`quorate.handover` changes the record.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from contextlib import suppress
from typing import Final

import msgspec
from msgspec.structs import replace

from quorate.errors import ConfigurationError, OutcomeUnknown, PermissionDenied, StoreSealed
from quorate.store.compare import mod_revision
from quorate.store.port import Store
from quorate.store.types import Commit, Delete, KeyValue, Operation, Put

OWNERSHIP: Final = b"quorate.ownership/record"
FORMAT: Final = 1
TAKE: Final = "quorate owner take"
TAKE_FROM_UNKNOWN: Final = f"`{TAKE} --from ORIGINAL`, or `{TAKE} --force` if the original is gone"
DUMP: Final = (
    "this store was restored or copied from another server, database or schema, which may still "
    f"be in use. If it is only a copy, run `quorate owner disown`. Otherwise run "
    f"{TAKE_FROM_UNKNOWN}"
)


class Ownership(msgspec.Struct, frozen=True, kw_only=True):
    """The record, as JSON. It has no secret, and on a cluster every user may read it."""

    format: int = FORMAT
    id: str = ""
    """What the store's own branches and backups are named by. Empty unless it began as a copy."""
    owned: tuple[str, ...] = ()
    """The ids of the stores and places that it has taken over."""
    borrowed: tuple[str, ...] = ()
    """The ids of those that still belong to one of the `originals`."""
    originals: tuple[str, ...] = ()
    """The URLs of the stores that it is a copy of, as far as they are known."""
    has_unknown_original: bool = False
    """Whether it, or a store that it is a copy of, was duplicated by another tool."""
    is_unfinished: bool = False
    """Whether a restore or a migration is still filling the store. Then it owns nothing."""
    server: str = ""
    """Where PostgreSQL or etcd kept the record. It differs in a dump that was loaded elsewhere."""
    successor: str = ""
    """The URL of the store to which this one is handed over. From then on it takes no writes."""
    successor_id: str = ""
    is_left: bool = False
    """Whether that handover has ended. From then on it takes no reads either."""

    @property
    def is_copy(self) -> bool:
        """Whether something that its keys refer to belongs to another store."""
        return self.is_unfinished or bool(self.borrowed)

    def owns(self, identifier: str) -> bool:
        """Return whether the store may delete or end what has this id."""
        return not (self.successor or self.is_unfinished or identifier in self.borrowed)

    def copied(self, new_id: str, originals: Iterable[str], ids: Iterable[str]) -> Ownership:
        """Return the record for a copy of this store, whose keys refer to further `ids`."""
        return Ownership(
            id=new_id,
            borrowed=tuple(dict.fromkeys((*self.borrowed, *self.owned, self.id, *ids))),
            originals=tuple(dict.fromkeys((*originals, *self.originals))),
            has_unknown_original=self.has_unknown_original,
        )

    def taken(self) -> Ownership:
        """Return the record for this store as the owner of all that it has borrowed."""
        return Ownership(id=self.id, owned=(*self.owned, *self.borrowed), server=self.server)

    @property
    def as_copy(self) -> str:
        """What to tell somebody who needs the owner, and has this copy."""
        if self.is_unfinished:
            return "a restore or a migration into this store has not finished"
        original = self.originals[0] if self.originals else "another store"
        command = TAKE_FROM_UNKNOWN if self.has_unknown_original else f"`{TAKE}`"
        return f"this store is a copy of {original}: to let it replace that one, run {command}"

    def refusal(self, *, writes: bool) -> StoreSealed | None:
        """Return the error for a program's request, if the store is sealed against it."""
        if self.is_left:
            return StoreSealed(
                f"this store was handed over to {self.successor}: use that URL from now on"
            )
        if self.successor and writes:
            return StoreSealed(
                f"this store is being handed over to {self.successor}, and takes no more writes: "
                "use that URL when `quorate migrate` has finished. If that was interrupted, run it "
                f"again, or run `{TAKE}` on this store to stay here"
            )
        return None


NO_RECORD: Final = Ownership()


def ownership_in(found: KeyValue | None) -> Ownership:
    """Return the record in the store's key. Raises ConfigurationError if it can't be read."""
    if found is None:
        return NO_RECORD
    with suppress(msgspec.MsgspecError, UnicodeDecodeError):
        record = msgspec.json.decode(found.value, type=Ownership)
        if record.format == FORMAT:
            return record
    raise ConfigurationError(f"the key {OWNERSHIP.decode()} has an unknown format: upgrade Quorate")


def seal_in(found: KeyValue | None) -> Ownership:
    """Return the record like `ownership_in`. One that can't be read seals nothing."""
    try:
        return ownership_in(found)
    except ConfigurationError:
        return NO_RECORD


def refusal_in(keys: Mapping[bytes, KeyValue], *, writes: bool) -> StoreSealed | None:
    """Return the error for a request to a node whose store has these keys, if that is sealed."""
    found = keys.get(OWNERSHIP)
    return None if found is None else seal_in(found).refusal(writes=writes)


def changes_only_ownership(command: object) -> bool:
    """Return whether a write is one that a sealed store still takes."""
    if isinstance(command, Commit):
        operations = (*command.then, *command.otherwise)
        return bool(operations) and all(map(changes_only_ownership, operations))
    return isinstance(command, Put | Delete) and command.key == OWNERSHIP


def recording(record: Ownership) -> Put | Delete:
    """Return the write that makes this the store's record."""
    return Delete(OWNERSHIP) if record == NO_RECORD else Put(OWNERSHIP, msgspec.json.encode(record))


async def read_ownership(store: Store) -> tuple[Ownership, int]:
    """Return a store's record, and its revision; 0 if there is none."""
    found = await store.get(OWNERSHIP)
    return ownership_in(found), 0 if found is None else found.mod_revision


async def write_ownership(store: Store, record: Ownership, revision: int, *more: Operation) -> bool:
    """Replace the record that has a revision. Return False if it has another one by now."""
    when = [mod_revision(OWNERSHIP) == revision]
    return (await store.commit(when=when, then=[recording(record), *more])).succeeded


async def server_of(store: Store) -> str:
    """Return what tells a store from a dump of it that was loaded elsewhere, or "" if unknown."""
    ask = getattr(store, "server_id", None)
    with suppress(PermissionDenied):
        return "" if ask is None else str(await ask())
    return ""


async def current_ownership(store: Store) -> Ownership:
    """Return what a store owns now. Ask before each deletion or takeover outside of the store.

    Raises StoreSealed.
    """
    try:
        record, _ = await read_ownership(store)
    except PermissionDenied:
        return NO_RECORD  # roles on etcd that are older than this key must keep working
    if refusal := record.refusal(writes=True):
        raise refusal
    return record


async def note_server(store: Store) -> bool:
    """Record the store's server unless it has one. Return False if it has another, as a dump does.

    Call this before the store's keys first refer to something outside of it.
    """
    if server := await server_of(store):
        with suppress(PermissionDenied, OutcomeUnknown):  # the next program tries again
            record, revision = await read_ownership(store)
            if record.server:
                return record.server == server
            await write_ownership(store, replace(record, server=server), revision)
    return True


async def need_same_server(store: Store) -> None:
    """Raise ConfigurationError if the store is a dump, which can't know that it is a copy."""
    if not await note_server(store):
        raise ConfigurationError(DUMP)
