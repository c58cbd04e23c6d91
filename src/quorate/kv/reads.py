"""Reads single keys and ranges, at the current or an older revision.

Invariant: the size of a page depends on the state and the limits only. A page has at least one item
if any item matches, so reading page by page always ends.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from itertools import islice
from operator import attrgetter
from typing import Any, Final

from quorate.kv.accounts import Rights
from quorate.kv.authorization import corrupt
from quorate.kv.commands import AlarmKind, Refusal
from quorate.kv.history import History
from quorate.kv.refusals import CommandRefusedError, check_revision, empty_key
from quorate.kv.scopes.reads import read_view
from quorate.kv.scopes.rules import Visible
from quorate.kv.state import State
from quorate.store.port import Limits
from quorate.store.types import Content, Direction, Get, KeyValue, Range, RangeOrder, RangeResult

_ITEM_BYTES: Final = 40
"""The most that an item takes on the wire in addition to its key and value."""

_SORT_KEYS: Final[dict[RangeOrder, Callable[[KeyValue], Any]]] = {
    RangeOrder.VERSION: attrgetter("version"),
    RangeOrder.CREATE_REVISION: attrgetter("create_revision"),
    RangeOrder.MOD_REVISION: attrgetter("mod_revision"),
    RangeOrder.VALUE: attrgetter("value"),
}


def read_all(
    state: State, limits: Limits, operations: Sequence[Get | Range], rights: Rights | None
) -> list[KeyValue | RangeResult | Refusal | None]:
    """Return one result or refusal per operation. Without `rights`, everything may be read."""
    live = state.history.live
    unrestricted = not state.alarms and (rights is None or rights.root)
    results: list[KeyValue | RangeResult | Refusal | None] = []
    for operation in operations:
        if unrestricted and operation.__class__ is Get and operation.revision <= 0:
            version = live.get(operation.key)
            if version is not None:
                results.append(version)
                continue
        try:
            visible = None if unrestricted else _check(state, operation, rights)
            if isinstance(operation, Get):
                found = get(state.history, operation)
                results.append(
                    found if found is None or visible is None or visible(found) else None
                )
            else:
                page = read_range(state.history, operation, limits, limits.page_bytes, visible)
                results.append(page)
        except CommandRefusedError as refused:
            results.append(refused.refusal)
    return results


def _check(state: State, operation: Get | Range, rights: Rights | None) -> Visible | None:
    """Return which keys the reader sees; None: all. Raises `CommandRefusedError`."""
    visible = None
    if rights is not None and isinstance(operation, Get):
        visible = read_view(operation.key, None, operation.revision, rights, state)
    elif rights is not None and isinstance(operation, Range):
        visible = read_view(operation.start, operation.end, operation.revision, rights, state)
    for alarm in state.alarms:
        if alarm.kind is AlarmKind.CORRUPT:
            raise corrupt(alarm)
    return visible


def get(history: History, query: Get) -> KeyValue | None:
    """Return a key's version, now or at a revision. Raises `CommandRefusedError`."""
    if not query.key:
        raise empty_key()
    if query.revision <= 0:
        return history.live.get(query.key)
    check_revision(query.revision, history.revision, history.compact_revision)
    return history.at(query.key, query.revision)


def read_range(
    history: History, query: Range, limits: Limits, page_bytes: int, visible: Visible | None = None
) -> RangeResult:
    """Return one page of at most about `page_bytes`. Raises `CommandRefusedError`."""
    revision = query.revision
    past = False
    if revision > 0:
        check_revision(revision, history.revision, history.compact_revision)
        past = revision < history.newest_revision
    else:
        revision = history.revision
    filtered = visible is not None or is_filtered(query)
    if not past and not filtered and query.end == query.start + b"\0":
        return _single_key(history.live.get(query.start), revision, query.content)
    if not filtered and query.order is RangeOrder.KEY:
        count, versions = _by_key(history, query, past=past)
        if query.content is Content.COUNT:
            return RangeResult((), count, revision)
        return _page(versions, count, revision, query, _page_limits(query, limits, page_bytes))
    if past:
        versions = history.versions_at(query.start, query.end, revision)
    else:
        versions = history.live_ascending(query.start, query.end)
    if filtered:
        versions = _filter(versions, query)
    found = list(versions if visible is None else filter(visible, versions))
    if query.content is Content.COUNT:
        return RangeResult((), len(found), revision)
    _sort(found, query)
    return _page(iter(found), len(found), revision, query, _page_limits(query, limits, page_bytes))


def _by_key(history: History, query: Range, *, past: bool) -> tuple[int, Iterator[KeyValue]]:
    """Return the number of keys in a range, and an iterator that reads their versions."""
    descending = query.direction is Direction.DESCENDING
    if past:
        start, end, revision = query.start, query.end, query.revision
        keys = history.keys_at(start, end, revision, descending=descending)
        return history.count_at(start, end, revision), history.versions_of(keys, revision)
    count = history.count(query.start, query.end)
    if descending:
        return count, history.live_descending(query.start, query.end)
    return count, history.live_ascending(query.start, query.end)


def _single_key(version: KeyValue | None, revision: int, content: Content) -> RangeResult:
    """Return the range of a single key, which etcd's clients often read, by a direct lookup."""
    if version is None:
        return RangeResult((), 0, revision)
    if content is Content.COUNT:
        return RangeResult((), 1, revision)
    item = _without_value(version) if content is Content.KEYS else version
    return RangeResult((item,), 1, revision)


def _page_limits(query: Range, limits: Limits, page_bytes: int) -> tuple[int, int]:
    items = limits.page_items
    if 0 < query.limit < items:
        items = query.limit
    return items, page_bytes


def is_filtered(query: Range) -> bool:
    """Return whether a range leaves out keys by their revisions."""
    return (
        query.min_mod_revision > 0
        or query.max_mod_revision > 0
        or query.min_create_revision > 0
        or query.max_create_revision > 0
    )


def _filter(versions: Iterator[KeyValue], query: Range) -> Iterator[KeyValue]:
    low, high = query.min_mod_revision, query.max_mod_revision
    first, last = query.min_create_revision, query.max_create_revision
    for version in versions:
        if version.mod_revision < low or version.create_revision < first:
            continue
        if 0 < high < version.mod_revision or 0 < last < version.create_revision:
            continue
        yield version


def _sort(found: list[KeyValue], query: Range) -> None:
    """Sort versions that are in the order of their keys. Equal ones keep this order."""
    descending = query.direction is Direction.DESCENDING
    sort_key = _SORT_KEYS.get(query.order)
    if sort_key is not None:
        found.sort(key=sort_key, reverse=descending)
    elif descending:
        found.reverse()


def _page(
    versions: Iterator[KeyValue],
    count: int,
    revision: int,
    query: Range,
    page_limits: tuple[int, int],
) -> RangeResult:
    limit, room = page_limits
    keys_only = query.content is Content.KEYS
    items: list[KeyValue] = []
    for version in islice(versions, limit):
        item = _without_value(version) if keys_only else version
        room -= _ITEM_BYTES + len(item.key) + len(item.value)
        if room < 0 and items:
            break
        items.append(item)
    return RangeResult(tuple(items), count, revision, len(items) < count)


def _without_value(version: KeyValue) -> KeyValue:
    return KeyValue(
        version.key,
        b"",
        version.create_revision,
        version.mod_revision,
        version.version,
        version.lease,
    )


def result_bytes(result: RangeResult) -> int:
    """Return the approximate size of a page on the wire."""
    return sum(_ITEM_BYTES + len(item.key) + len(item.value) for item in result.items)
