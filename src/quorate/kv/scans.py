"""Estimates how many keys a read or a write visits, before it runs.

A scan is a read or a comparison that looks at all keys of a range, however short its result is.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import Final

from quorate.kv.commands import Command
from quorate.kv.history import History
from quorate.kv.reads import is_filtered
from quorate.kv.refusals import limit_exceeded
from quorate.store.types import Commit, Range, RangeOrder

WRITE_VISITS_MAX: Final = 500_000
"""All nodes apply a write in one piece. Its largest scan is free: any range can be compared."""


def visits_of_write(commands: Sequence[Command], history: History) -> int:
    """Return how many keys the scans in a client's commands visit at most.

    Raises `CommandRefusedError` above `WRITE_VISITS_MAX`.
    """
    commits = [each for each in commands if type(each) is Commit]
    if not commits:
        return 0
    scans = list(_scans(commits, history))
    visits = sum(scans)
    if (counted := visits - max(scans, default=0)) > WRITE_VISITS_MAX:
        raise limit_exceeded("keys that the ranges of a commit visit", counted, WRITE_VISITS_MAX)
    return visits


def visits_of_range(query: Range, history: History, page_items: int, *, is_hidden: bool) -> int:
    """Return about how many keys a read visits. `is_hidden`: the reader may not see all keys."""
    if query.end == query.start + b"\0":
        return 1
    count = history.count(query.start, query.end)
    if is_hidden or _is_scan(query, history):
        return count
    return min(count, query.limit if query.limit > 0 else count, page_items)


def _is_scan(query: Range, history: History) -> bool:
    is_past = 0 < query.revision < history.revision
    return is_past or query.order is not RangeOrder.KEY or is_filtered(query)


def _scans(commits: Iterable[Commit], history: History) -> Iterator[int]:
    """Return the size of each scan, in both branches. Other reads share the limit of one page."""
    pending = list(commits)
    while pending:
        commit = pending.pop()
        for compare in commit.when:
            if compare.end is not None:
                yield history.count(compare.key, compare.end)
        for operation in (*commit.then, *commit.otherwise):
            if type(operation) is Commit:
                pending.append(operation)
            elif type(operation) is Range and _is_scan(operation, history):
                yield history.count(operation.start, operation.end)
