"""Translates store operations to etcd's requests, and etcd's answers back.

Both have the same data model. But in etcd a zero byte stands for an open end of a range,
and for the first key.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

import msgspec

from quorate.codecs.etcd.messages import MESSAGES
from quorate.errors import InvalidRequest
from quorate.store.port import Limits
from quorate.store.types import (
    Commit,
    CommitResult,
    Compare,
    CompareOperator,
    CompareTarget,
    Content,
    Delete,
    DeleteRange,
    DeleteResult,
    Event,
    EventKind,
    Get,
    KeyValue,
    Operation,
    Put,
    Range,
    RangeOrder,
    RangeResult,
    ReadConsistency,
)

PAGE_ITEMS: Final = Limits().page_items
FROM_KEY: Final = b"\x00"
"""As the end of a range: no upper bound. As a key: the first possible one."""
_RESULTS: Final = {
    CompareOperator.EQUAL: 0,
    CompareOperator.GREATER: 1,
    CompareOperator.LESS: 2,
    CompareOperator.NOT_EQUAL: 3,
}
_TARGETS: Final = {
    CompareTarget.VERSION: (0, "version"),
    CompareTarget.CREATE_REVISION: (1, "create_revision"),
    CompareTarget.MOD_REVISION: (2, "mod_revision"),
    CompareTarget.VALUE: (3, "value"),
    CompareTarget.LEASE: (4, "lease"),
}
_ORDERS: Final = {
    RangeOrder.KEY: 0,
    RangeOrder.VERSION: 1,
    RangeOrder.CREATE_REVISION: 2,
    RangeOrder.MOD_REVISION: 3,
    RangeOrder.VALUE: 4,
}


def bounds(start: bytes, end: bytes) -> tuple[bytes, bytes]:
    """Return the key and the end by which etcd names a range."""
    if end == FROM_KEY:
        # No key is below it, but etcd would take all keys from the start on.
        key = max(start, b"\x01")
        return key, key
    return start or FROM_KEY, end or FROM_KEY


def range_request(query: Range, consistency: ReadConsistency) -> Any:
    """Make the request for a range."""
    sorted_ = query.order is not RangeOrder.KEY or query.direction
    key, range_end = bounds(query.start, query.end)
    return MESSAGES["RangeRequest"](
        key=key,
        range_end=range_end,
        limit=_page_items(query),
        revision=query.revision,
        sort_order=(2 if query.direction else 1) if sorted_ else 0,
        sort_target=_ORDERS[query.order],
        serializable=consistency is ReadConsistency.STALE,
        keys_only=query.content is Content.KEYS,
        count_only=query.content is Content.COUNT,
        min_mod_revision=query.min_mod_revision,
        max_mod_revision=query.max_mod_revision,
        min_create_revision=query.min_create_revision,
        max_create_revision=query.max_create_revision,
    )


def is_filtered(query: Range) -> bool:
    """Return whether a range has only the keys with certain revisions."""
    return bool(
        query.min_mod_revision
        or query.max_mod_revision
        or query.min_create_revision
        or query.max_create_revision
    )


def counting_request(query: Range, consistency: ReadConsistency) -> Any:
    """Make the request for the names of all keys of a filtered range, to count them."""
    request = range_request(msgspec.structs.replace(query, content=Content.KEYS), consistency)
    request.limit = request.sort_order = 0
    return request


def readable_key(request: Any) -> bytes:
    """Return a key that a request reads, or the first possible one if it reads none."""
    if hasattr(request, "key"):
        return bytes(request.key)
    for operation in (*getattr(request, "success", ()), *getattr(request, "failure", ())):
        if operation.HasField("request_range"):
            return bytes(operation.request_range.key)
    return FROM_KEY


def get_request(key: bytes, revision: int, consistency: ReadConsistency) -> Any:
    """Make the request for one key."""
    return MESSAGES["RangeRequest"](
        key=checked(key),
        revision=revision,
        serializable=consistency is ReadConsistency.STALE,
    )


def commit_request(
    when: Sequence[Compare],
    then: Sequence[Operation],
    otherwise: Sequence[Operation],
) -> Any:
    """Make the request for a commit (a transaction in etcd)."""
    return MESSAGES["TxnRequest"](
        compare=[_compare(each) for each in when],
        success=[_operation(each) for each in then],
        failure=[_operation(each) for each in otherwise],
    )


def commit_result(answer: Any, commit: Commit) -> CommitResult:
    """Translate the result of a commit. Its parts have the new revision from its first change."""
    results = _CommitResults(answer.header.revision, changes=_changes_keys(answer))
    return results.of_commit(answer, commit)


def key_value(message: Any) -> KeyValue:
    """Translate one version of a key."""
    return KeyValue(
        message.key,
        message.value,
        message.create_revision,
        message.mod_revision,
        message.version,
        message.lease,
    )


def range_result(answer: Any, query: Range) -> RangeResult:
    """Translate one page of a range. etcd tells its newest revision even for an older one."""
    return RangeResult(
        items=tuple(key_value(each) for each in answer.kvs),
        count=answer.count,
        revision=query.revision if query.revision > 0 else answer.header.revision,
        more=answer.more,
    )


def event(message: Any) -> Event:
    """Translate one event of a watch."""
    previous = key_value(message.prev_kv) if message.HasField("prev_kv") else None
    if not message.type:
        return Event(EventKind.PUT, key_value(message.kv), previous)
    gone = KeyValue(message.kv.key, b"", 0, message.kv.mod_revision, 0)
    return Event(EventKind.DELETE, gone, previous)


def checked(key: bytes) -> bytes:
    """Return the key if it is valid. Raises InvalidRequest."""
    if not isinstance(key, bytes):
        raise InvalidRequest(f"a key must be bytes, not {type(key).__name__}")
    if not key:
        raise InvalidRequest("the key is empty")
    return key


def _compare(condition: Compare) -> Any:
    target, field = _TARGETS[condition.target]
    message = MESSAGES["Compare"](
        result=_RESULTS[condition.operator], target=target, key=condition.key
    )
    setattr(message, field, condition.operand)
    if condition.end is not None:
        message.key, message.range_end = bounds(condition.key, condition.end)
    return message


def _operation(operation: Operation) -> Any:
    wrap = MESSAGES["RequestOp"]
    if isinstance(operation, Put):
        return wrap(request_put=put_request(operation))
    if isinstance(operation, Get):
        request = get_request(operation.key, operation.revision, ReadConsistency.LINEARIZABLE)
        return wrap(request_range=request)
    if isinstance(operation, Range):
        request = range_request(operation, ReadConsistency.LINEARIZABLE)
        if is_filtered(operation):
            # etcd counts the keys before it applies the filters, so they are counted here.
            request.limit = 0
            request.count_only = False
            request.keys_only = operation.content is not Content.FULL
        return wrap(request_range=request)
    if isinstance(operation, Delete | DeleteRange):
        return wrap(request_delete_range=delete_request(operation))
    return wrap(request_txn=commit_request(operation.when, operation.then, operation.otherwise))


def put_request(put: Put) -> Any:
    """Make the request for a put."""
    return MESSAGES["PutRequest"](key=checked(put.key), value=put.value, lease=put.lease)


def delete_request(delete: Delete | DeleteRange) -> Any:
    """Make the request for a deletion."""
    if isinstance(delete, Delete):
        return MESSAGES["DeleteRangeRequest"](key=checked(delete.key))
    key, range_end = bounds(delete.start, delete.end)
    return MESSAGES["DeleteRangeRequest"](key=key, range_end=range_end)


class _CommitResults:
    """Translates the results of one commit, in the order of its operations."""

    def __init__(self, revision: int, *, changes: bool) -> None:
        self._last = revision
        self._current = revision - changes
        """The store's revision at this point of the commit."""

    def of_commit(self, answer: Any, commit: Commit) -> CommitResult:
        done = commit.then if answer.succeeded else commit.otherwise
        results = tuple(
            self._of(operation, response)
            for operation, response in zip(done, answer.responses, strict=True)
        )
        return CommitResult(answer.succeeded, self._current, results)

    def _of(
        self, operation: Operation, response: Any
    ) -> int | KeyValue | RangeResult | DeleteResult | CommitResult | None:
        if isinstance(operation, Put):
            self._current = self._last
            return self._last
        if isinstance(operation, Get):
            found = response.response_range.kvs
            return key_value(found[0]) if found else None
        if isinstance(operation, Range):
            return self._of_range(operation, response.response_range)
        if isinstance(operation, Commit):
            return self.of_commit(response.response_txn, operation)
        if deleted := response.response_delete_range.deleted:
            self._current = self._last
        return DeleteResult(deleted, self._current)

    def _of_range(self, query: Range, answer: Any) -> RangeResult:
        page = range_result(answer, query)
        revision = query.revision if query.revision > 0 else self._current
        if not is_filtered(query):
            return RangeResult(page.items, page.count, revision, page.more)
        count = len(page.items)
        limit = 0 if query.content is Content.COUNT else _page_items(query)
        return RangeResult(page.items[:limit], count, revision, count > limit > 0)


def _changes_keys(answer: Any) -> bool:
    return any(
        each.HasField("response_put")
        or each.response_delete_range.deleted
        or _changes_keys(each.response_txn)
        for each in answer.responses
    )


def _page_items(query: Range) -> int:
    return query.limit if 0 < query.limit < PAGE_ITEMS else PAGE_ITEMS
