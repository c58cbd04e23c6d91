"""Calls that only some engines have, each with what it means on the others."""

from __future__ import annotations

from collections.abc import Awaitable, Callable

from quorate.errors import PermissionDenied
from quorate.store.port import Store
from quorate.store.types import Range, RangeResult, ReadConsistency


class ServerReadOnly(PermissionDenied):
    """The server takes no writes at present. Unlike a missing permission, that passes."""


def read_page(store: Store, query: Range, *, may_be_stale: bool = False) -> Awaitable[RangeResult]:
    """Read one page of a range like `Store.range`, for a caller that does not need its `count`.

    If there is `more`, the count may be too low. An engine that has to visit each key to count it
    offers this as `page`, so that a page of a long range costs no more than one of a short range.
    """
    if may_be_stale and not counts_key_by_key(store):
        return store.range(query, consistency=ReadConsistency.STALE)
    return getattr(store, "page", store.range)(query)


def counts_key_by_key(store: Store) -> bool:
    """Return whether a `Range`, also in a commit, costs as much as all keys between its bounds."""
    return hasattr(store, "page")


def enqueue_instead(store: Store) -> Callable[[bytes, bytes, bytes], Awaitable[None]] | None:
    """Return the call that deletes a key and enqueues a value in one step, or None.

    Only an engine that numbers a queue's elements itself has one. On the others, a commit does it.
    """
    return getattr(store, "enqueue_instead", None)


def is_lost(store: Store, revision: int) -> bool:
    """Return whether the store has handed out a revision, and then lost it in a failover.

    An engine whose copies can lag tells by `is_lost`, as of its last answer.
    """
    ask = getattr(store, "is_lost", None)
    return ask is not None and bool(ask(revision))


def may_lose_writes(store: Store) -> bool:
    """Return whether a failover can lose writes. After one, writes with a lease wait a while."""
    return hasattr(store, "follow_losses")


def follow_losses(store: Store, listener: Callable[[], None]) -> None:
    """Call a function whenever the store turns out to lack revisions that this client has seen.

    That happens before any call returns a result from the time after the loss.
    """
    follow = getattr(store, "follow_losses", None)
    if follow is not None:
        follow(listener)
