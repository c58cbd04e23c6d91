"""Translates between etcd's messages and the Store's types, and checks requests as etcd does.

Two things work differently in etcd: a range that is filtered by revision still counts all keys, and
a condition with an unknown operator is always true. The checks have etcd's order and texts. Source:
etcd 3.5, `server/etcdserver/api/v3rpc/key.go`.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Iterable
from operator import attrgetter
from typing import Any, Final

import msgspec

from quorate.codecs.etcd import error_codes
from quorate.codecs.etcd.messages import MESSAGES
from quorate.gateways.etcd.errors import refuse
from quorate.store.types import (
    Compare,
    CompareOperator,
    CompareTarget,
    Content,
    Delete,
    DeleteRange,
    Direction,
    Event,
    EventKind,
    KeyValue,
    Range,
    RangeOrder,
    RangeResult,
    ReadConsistency,
)

OPERATIONS_MAX: Final = 128
"""The limit of operations or conditions in a transaction, with nested ones (`--max-txn-ops`)."""
ORDERS: Final = range(3)
"""The valid `sort_order`s: none, ascending, descending."""
TARGETS: Final = range(5)
"""The valid `sort_target`s: key, version, create revision, mod revision, value."""


def check_range(request: Any) -> None:
    """Refuse a range without a key or with an invalid order (which crashes etcd 3.5.9)."""
    if not request.key:
        raise refuse(error_codes.EMPTY_KEY)
    if not is_valid_range(request):
        raise refuse(error_codes.INVALID_SORT_OPTION)


def is_valid_range(request: Any) -> bool:
    """Return whether a range has a key and a valid order."""
    return bool(request.key) and request.sort_order in ORDERS and request.sort_target in TARGETS


def check_put(request: Any) -> None:
    """Refuse a put without a key, or with a value or lease that it should also keep."""
    if not request.key:
        raise refuse(error_codes.EMPTY_KEY)
    if request.ignore_value and request.value:
        raise refuse(error_codes.VALUE_PROVIDED)
    if request.ignore_lease and request.lease:
        raise refuse(error_codes.LEASE_PROVIDED)


def check_delete(request: Any) -> None:
    """Refuse a deletion without a key."""
    if not request.key:
        raise refuse(error_codes.EMPTY_KEY)


class Writes:
    """The keys that operations put, and the ranges that they delete; an empty end: no bound."""

    __slots__ = ("deletes", "puts")

    def __init__(self) -> None:
        self.puts: set[bytes] = set()
        self.deletes: list[tuple[bytes, bytes]] = []

    def delete(self, request: Any) -> None:
        """Add the range of a deletion."""
        self.deletes.append(bounds(request.key, request.range_end))

    def deletes_any(self, keys: Iterable[bytes]) -> bool:
        """Return whether one of the deletions covers one of these keys."""
        ordered = sorted(keys) if self.deletes else []
        for start, end in self.deletes:
            place = bisect_left(ordered, start)
            if place < len(ordered) and (not end or ordered[place] < end):
                return True
        return False


def writes_of(operations: Iterable[Any]) -> Writes:
    """Return what a branch writes. Raises RpcError if it writes a key twice."""
    writes = Writes()
    for operation in operations:
        if operation.HasField("request_delete_range"):
            writes.delete(operation.request_delete_range)
    for operation in operations:
        if operation.HasField("request_txn"):
            _add_nested(writes, operation.request_txn)
    for operation in operations:
        if operation.HasField("request_put"):
            key = operation.request_put.key
            if key in writes.puts or writes.deletes_any((key,)):
                raise refuse(error_codes.DUPLICATE_KEY)
            writes.puts.add(key)
    return writes


def _add_nested(writes: Writes, request: Any) -> None:
    """Add the writes of a nested transaction; only one of its branches will run."""
    success, failure = writes_of(request.success), writes_of(request.failure)
    puts = success.puts | failure.puts
    if writes.puts & puts or writes.deletes_any(puts):
        raise refuse(error_codes.DUPLICATE_KEY)
    writes.puts |= puts
    writes.deletes += success.deletes + failure.deletes


def bounds(key: bytes, range_end: bytes) -> tuple[bytes, bytes]:
    """Return the keys of a request as [start, end); an empty end has no upper bound."""
    if not range_end:
        return key, key + b"\0"
    start = b"" if key == b"\0" else key
    return start, b"" if range_end == b"\0" else range_end


_ResponseHeader: Final = MESSAGES["ResponseHeader"]


class Headers:
    """Creates the headers of responses: cluster, member, term and revision.

    Remembers the highest revision so far, for responses that have none of their own.
    """

    def __init__(self, cluster: int, member: int, term: Callable[[], int]) -> None:
        self.cluster = cluster
        self.member = member
        self._term = term
        self.revision = 1

    def at(self, revision: int) -> Any:
        """Return a header with a revision."""
        header = _ResponseHeader()
        self.write(header, revision)
        return header

    def write(self, header: Any, revision: int) -> None:
        """Fill in a header with a revision."""
        self.revision = max(self.revision, revision)
        header.cluster_id = self.cluster
        header.member_id = self.member
        header.revision = revision
        header.raft_term = self._term()

    def latest(self) -> Any:
        """Return a header with the newest revision that this gateway knows."""
        return self.at(self.revision)


_Event: Final = MESSAGES["Event"]
_SORTED: Final = (Direction.ASCENDING, Direction.ASCENDING, Direction.DESCENDING)
"""The direction for `sort_order` 0 (none: ascending by key), 1 and 2."""
SORT_KEYS: Final[dict[RangeOrder, Callable[[KeyValue], Any]]] = {
    RangeOrder.KEY: attrgetter("key"),
    RangeOrder.VERSION: attrgetter("version"),
    RangeOrder.CREATE_REVISION: attrgetter("create_revision"),
    RangeOrder.MOD_REVISION: attrgetter("mod_revision"),
    RangeOrder.VALUE: attrgetter("value"),
}
NO_REVISION: Final = 1 << 62
"""Higher than every possible revision."""
_ORDERS: Final = (
    RangeOrder.KEY,
    RangeOrder.VERSION,
    RangeOrder.CREATE_REVISION,
    RangeOrder.MOD_REVISION,
    RangeOrder.VALUE,
)
_OPERATORS: Final = (
    CompareOperator.EQUAL,
    CompareOperator.GREATER,
    CompareOperator.LESS,
    CompareOperator.NOT_EQUAL,
)
_TARGETS: Final = (
    (CompareTarget.VERSION, "version"),
    (CompareTarget.CREATE_REVISION, "create_revision"),
    (CompareTarget.MOD_REVISION, "mod_revision"),
    (CompareTarget.VALUE, "value"),
    (CompareTarget.LEASE, "lease"),
)
NEVER: Final = Compare(b"\0", CompareTarget.VERSION, CompareOperator.LESS, 0)
"""A condition that is never true: no version is below 0."""


def consistency_of(request: Any) -> ReadConsistency:
    """Return the consistency that a range request asks for."""
    return ReadConsistency.STALE if request.serializable else ReadConsistency.LINEARIZABLE


def is_filtered(request: Any) -> bool:
    """Return whether a range request filters keys by their revisions."""
    return bool(
        request.min_mod_revision
        or request.max_mod_revision
        or request.min_create_revision
        or request.max_create_revision
    )


def cut_first(request: Any) -> bool:
    """Return whether a range is first limited and then sorted, as etcd does without `sort_order`.

    etcd reads one key more than the limit, sorts these keys, and drops the last one.
    """
    return bool(
        request.limit > 0
        and not request.sort_order
        and request.sort_target
        and not is_filtered(request)
        and not request.count_only
    )


def sorted_after_cut(request: Any, result: RangeResult) -> RangeResult:
    """Sort a range that was limited first, and apply the limit."""
    items = sorted(result.items, key=SORT_KEYS[_ORDERS[request.sort_target]])
    more = len(items) > request.limit
    del items[request.limit :]
    if request.keys_only:
        items = [without_value(item) for item in items]
    return RangeResult(tuple(items), result.count, result.revision, more)


def without_value(item: KeyValue) -> KeyValue:
    """Return a version without its value."""
    return msgspec.structs.replace(item, value=b"")


def range_of(request: Any) -> Range:
    """Translate a checked range request."""
    start, end = bounds(request.key, request.range_end)
    if cut_first(request):
        # With the values, because the keys may be sorted by them.
        return Range(start, end, request.limit + 1, request.revision)
    if request.count_only:
        return Range(start, end, revision=request.revision, content=Content.COUNT)
    return Range(
        start,
        end,
        max(0, request.limit),
        request.revision,
        _ORDERS[request.sort_target],
        _SORTED[request.sort_order],
        Content.KEYS if request.keys_only else Content.FULL,
        NO_REVISION if _excludes_all(request) else request.min_mod_revision,
        request.max_mod_revision,
        request.min_create_revision,
        request.max_create_revision,
    )


def _excludes_all(request: Any) -> bool:
    """Return whether a range's filters exclude all keys: no revision is below 0."""
    return bool(request.max_mod_revision < 0 or request.max_create_revision < 0)


def count_of(query: Range, revision: int) -> Range:
    """Return the query that counts all keys of a filtered range."""
    return Range(query.start, query.end, revision=revision, content=Content.COUNT)


def delete_of(request: Any) -> Delete | DeleteRange:
    """Translate a checked deletion."""
    if not request.range_end:
        return Delete(request.key)
    return DeleteRange(*bounds(request.key, request.range_end))


def compares_of(messages: Iterable[Any]) -> tuple[Compare, ...]:
    """Translate a transaction's conditions, without those that are always true. Raises RpcError."""
    compares: list[Compare] = []
    for message in messages:
        key, result, kind = message.key, message.result, message.target
        if not key:
            raise refuse(error_codes.EMPTY_KEY)
        if not 0 <= result < len(_OPERATORS):
            continue
        operator = _OPERATORS[result]
        if not 0 <= kind < len(_TARGETS):
            if operator is not CompareOperator.EQUAL:
                compares.append(NEVER)
            continue
        target, field = _TARGETS[kind]
        # If the request has an operand for another target, this one has its default value.
        operand = getattr(message, field)
        range_end = message.range_end
        if not range_end:
            compares.append(Compare(key, target, operator, operand))
            continue
        start, end = bounds(key, range_end)
        compares.append(Compare(start, target, operator, operand, end))
    return tuple(compares)


def write_key_value(message: Any, found: KeyValue) -> None:
    """Fill in etcd's message for a key, in place: protobuf would copy a finished message."""
    message.key = found.key
    message.value = found.value
    message.create_revision = found.create_revision
    message.mod_revision = found.mod_revision
    message.version = found.version
    if found.lease:
        message.lease = found.lease


def write_range(message: Any, result: RangeResult, count: int) -> None:
    """Fill in a range's response without its header; `count` includes filtered keys."""
    versions = message.kvs
    for item in result.items:
        write_key_value(versions.add(), item)
    if result.more:
        message.more = True
    message.count = count


def event(found: Event) -> Any:
    """Return etcd's message for an event."""
    message = _Event()
    if found.kind is EventKind.PUT:
        write_key_value(message.kv, found.kv)
    else:
        message.type = 1
        message.kv.key = found.kv.key
        message.kv.mod_revision = found.kv.mod_revision
    if found.previous is not None:
        write_key_value(message.prev_kv, found.previous)
    return message
