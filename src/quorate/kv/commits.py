"""Checks and runs commits, which etcd calls transactions.

Invariants: a commit is all or nothing. First the shape of both branches is checked, without the
state. Then all conditions, also of nested commits, are evaluated against the state before the
commit. Then the operations of the chosen branches are validated, first all writes, then all reads.
Only then is anything changed, at one revision. Reads see the earlier writes of the same commit.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Iterator, Sequence
from operator import eq, gt, lt, ne
from typing import Any, Final

from quorate.kv import reads
from quorate.kv.bucket_rules import BucketRules
from quorate.kv.refusals import (
    check_revision,
    empty_key,
    invalid,
    lease_not_found,
    limit_exceeded,
    quota_exceeded,
)
from quorate.kv.state import State
from quorate.kv.steps import Steps
from quorate.store.port import Limits
from quorate.store.types import (
    Commit,
    CommitResult,
    Compare,
    CompareOperator,
    CompareTarget,
    Delete,
    DeleteRange,
    DeleteResult,
    Get,
    KeyValue,
    Operation,
    Put,
    Range,
    RangeResult,
)

_ABSENT: Final = KeyValue(b"", b"", 0, 0, 0)

_OPERATORS: Final[dict[CompareOperator, Callable[[Any, Any], bool]]] = {
    CompareOperator.EQUAL: eq,
    CompareOperator.NOT_EQUAL: ne,
    CompareOperator.LESS: lt,
    CompareOperator.GREATER: gt,
}
_ATTRIBUTES: Final[dict[CompareTarget, str]] = {
    CompareTarget.VALUE: "value",
    CompareTarget.VERSION: "version",
    CompareTarget.CREATE_REVISION: "create_revision",
    CompareTarget.MOD_REVISION: "mod_revision",
    CompareTarget.LEASE: "lease",
}


def holds(compare: Compare, state: State) -> bool:
    """Return whether a condition is true. For a range, it must be true for every key in it.

    An empty range counts as one absent key, and an absent key has no value to compare.
    """
    history = state.history
    if compare.end is None:
        version = history.live.get(compare.key)
        return _holds_for(compare, version)
    empty = True
    for version in history.live_ascending(compare.key, compare.end):
        if not _holds_for(compare, version):
            return False
        empty = False
    return not empty or _holds_for(compare, None)


def _holds_for(compare: Compare, version: KeyValue | None) -> bool:
    if version is None:
        if compare.target is CompareTarget.VALUE:
            return False
        version = _ABSENT
    attribute = getattr(version, _ATTRIBUTES[compare.target])
    return _OPERATORS[compare.operator](attribute, compare.operand)


def _chosen(commit: Commit, path: Iterator[bool]) -> list[Operation]:
    """Return the operations of the branches that a commit and its nested ones take."""
    operations: list[Operation] = []
    for operation in commit.then if next(path) else commit.otherwise:
        operations += _chosen(operation, path) if type(operation) is Commit else [operation]
    return operations


class CommitRun:
    """Runs one commit whose shape was checked."""

    __slots__ = ("_limits", "_path", "_puts", "_reads_history", "_room", "_state")

    def __init__(self, state: State, limits: Limits) -> None:
        self._state = state
        self._limits = limits
        self._path: list[bool] = []
        self._puts = 0
        self._reads_history = False
        self._room = limits.page_bytes

    def execute(self, commit: Commit, rules: BucketRules | None = None) -> CommitResult:
        """Run a commit. Raises `CommandRefusedError`, and then nothing was changed.

        The caller moves to the next revision if the commit changed anything.
        """
        self.check(commit, rules)
        history = self._state.history
        return self._perform(commit, iter(self._path), history.revision + 1, history.log_length())

    def check(self, commit: Commit, rules: BucketRules | None) -> None:
        """Choose the branches, and change nothing. Raises `CommandRefusedError`."""
        self._evaluate(commit)
        if rules is not None:
            rules.check_commit(_chosen(commit, iter(self._path)))
        self._validate_writes(commit, iter(self._path))
        if self._reads_history:
            self._validate_reads(commit, iter(self._path))
        history = self._state.history
        if self._puts and history.size_bytes >= self._limits.quota_bytes:
            raise quota_exceeded(history.size_bytes, self._limits.quota_bytes)

    def perform_in_steps(self, commit: Commit, draft: State) -> Steps[CommitResult]:
        """Run a checked commit in a draft of the state."""
        self._state = draft
        return self._steps(commit, iter(self._path), draft.history.log_length())

    def _steps(self, commit: Commit, path: Iterator[bool], before: int) -> Steps[CommitResult]:
        succeeded, revision = next(path), self._state.history.revision + 1
        results: list[int | KeyValue | RangeResult | DeleteResult | CommitResult | None] = []
        for each in commit.then if succeeded else commit.otherwise:
            if isinstance(each, Commit):
                nested = yield from self._steps(each, path, before)
                results.append(nested)
            elif isinstance(each, DeleteRange):
                count = yield from self._state.delete_range_in_steps(each.start, each.end, revision)
                results.append(DeleteResult(count, self._current_revision(before)))
            else:
                alone = Commit((), (each,))
                results += self._perform(alone, iter((True,)), revision, before).results
        return CommitResult(succeeded, self._current_revision(before), tuple(results))

    def _evaluate(self, commit: Commit) -> None:
        """Append to the path which branch each commit takes, outer commits first."""
        succeeded = True
        for compare in commit.when:
            if not holds(compare, self._state):
                succeeded = False
                break
        self._path.append(succeeded)
        for operation in commit.then if succeeded else commit.otherwise:
            if type(operation) is Commit:
                self._evaluate(operation)

    def _validate_writes(self, commit: Commit, path: Iterator[bool]) -> None:
        for operation in commit.then if next(path) else commit.otherwise:
            if type(operation) is Put:
                self._puts += 1
                if operation.lease and operation.lease not in self._state.leases:
                    raise lease_not_found(operation.lease)
            elif isinstance(operation, (Get, Range)):
                self._reads_history = self._reads_history or operation.revision > 0
            elif isinstance(operation, Commit):
                self._validate_writes(operation, path)

    def _validate_reads(self, commit: Commit, path: Iterator[bool]) -> None:
        history = self._state.history
        for operation in commit.then if next(path) else commit.otherwise:
            if isinstance(operation, (Get, Range)):
                check_revision(operation.revision, history.revision, history.compact_revision)
            elif isinstance(operation, Commit):
                self._validate_reads(operation, path)

    def _perform(
        self, commit: Commit, path: Iterator[bool], revision: int, before: int
    ) -> CommitResult:
        succeeded = next(path)
        results: list[int | KeyValue | RangeResult | DeleteResult | CommitResult | None] = []
        for operation in commit.then if succeeded else commit.otherwise:
            if type(operation) is Put:
                self._state.put(operation.key, operation.value, operation.lease, revision)
                results.append(revision)
            elif type(operation) is Range:
                results.append(self._read_range(operation, before))
            elif type(operation) is Get:
                results.append(reads.get(self._state.history, operation))
            elif type(operation) is Commit:
                results.append(self._perform(operation, path, revision, before))
            else:
                assert isinstance(operation, (Delete, DeleteRange))
                deleted = self._delete(operation, revision)
                results.append(DeleteResult(deleted, self._current_revision(before)))
        return CommitResult(succeeded, self._current_revision(before), tuple(results))

    def _delete(self, operation: Delete | DeleteRange, revision: int) -> int:
        if isinstance(operation, Delete):
            return self._state.delete(operation.key, revision)
        return self._state.delete_range(operation.start, operation.end, revision)

    def _current_revision(self, before: int) -> int:
        """Return the revision at this point of the commit."""
        history = self._state.history
        return history.revision + (history.log_length() > before)

    def _read_range(self, query: Range, before: int) -> RangeResult:
        result = reads.read_range(self._state.history, query, self._limits, self._room)
        # All ranges of a commit share the size limit of one page: an outcome must fit a frame.
        self._room = max(0, self._room - reads.result_bytes(result))
        if query.revision > 0:
            return result
        return RangeResult(result.items, result.count, self._current_revision(before), result.more)


# The check of a commit's shape, which does not need the state.
#
# Invariant: no branch may change a key twice, so that a key has one version per revision. Only one
# of the two branches of a nested commit runs, so both may change the same key. This is etcd's rule,
# but stricter: etcd lets a nested commit delete a key that an earlier one put.

_SHOWN: Final = 64
"""How many bytes of a key a message shows. Outcomes are kept, so they must be short."""


class _Writes:
    """The keys that some operations may put, and the ranges that they may delete."""

    __slots__ = ("deletes", "puts")

    def __init__(self) -> None:
        self.puts: dict[bytes, None] = {}
        self.deletes: list[tuple[bytes, bytes]] = []

    def add_put(self, key: bytes) -> None:
        if key in self.puts:
            raise invalid(f"the commit puts {key[:_SHOWN]!r} twice")
        self.puts[key] = None

    def add(self, other: _Writes) -> None:
        """Add what another operation of the same branch may write."""
        # Before the merge: `other` may have both branches of one commit, which can't conflict.
        _refuse_overlap(self, other)
        _refuse_overlap(other, self)
        for key in other.puts:
            self.add_put(key)
        self.deletes += other.deletes

    def add_alternative(self, other: _Writes) -> None:
        """Add the writes of the other branch."""
        self.puts.update(other.puts)
        self.deletes += other.deletes


def _refuse_overlap(one: _Writes, other: _Writes) -> None:
    if not one.deletes or not other.puts:
        return
    keys = sorted(other.puts)
    for start, end in one.deletes:
        place = bisect_left(keys, start)
        if place < len(keys) and (not end or keys[place] < end):
            raise invalid(f"the commit both puts and deletes {keys[place][:_SHOWN]!r}")


class _Count:
    """Counts the parts of a commit, for its limits."""

    __slots__ = ("compares", "operations", "size")

    def __init__(self) -> None:
        self.compares = 0
        self.operations = 0
        self.size = 0


def check_commit(commit: Commit, limits: Limits) -> None:
    """Refuse a commit that is invalid or over a limit. Raises `CommandRefusedError`."""
    count = _Count()
    _check_level(commit, limits, count, 1)
    if count.size > limits.commit_bytes:
        raise limit_exceeded("bytes of a commit", count.size, limits.commit_bytes)


def commit_depth(commit: Commit) -> int:
    """Return how deeply commits are nested: 1 for a commit without nested ones."""
    depth = 0
    level: list[Commit] = [commit]
    while level:
        depth += 1
        level = [
            operation
            for outer in level
            for operation in (*outer.then, *outer.otherwise)
            if type(operation) is Commit
        ]
    return depth


def _check_level(commit: Commit, limits: Limits, count: _Count, depth: int) -> _Writes:
    if depth > limits.commit_depth:
        raise limit_exceeded("depth of a commit", depth, limits.commit_depth)
    count.compares += len(commit.when)
    count.operations += len(commit.then) + len(commit.otherwise)
    highest = max(count.compares, count.operations)
    if highest > limits.operations_per_commit:
        raise limit_exceeded("operations of a commit", highest, limits.operations_per_commit)
    for compare in commit.when:
        _check_compare(compare, count)
    writes = _check_branch(commit.then, limits, count, depth)
    if commit.otherwise:
        writes.add_alternative(_check_branch(commit.otherwise, limits, count, depth))
    return writes


def _check_compare(compare: Compare, count: _Count) -> None:
    if not compare.key and compare.end is None:
        raise empty_key()
    operand = compare.operand
    if isinstance(operand, bytes):
        count.size += len(operand)
    if isinstance(operand, bytes) is not (compare.target is CompareTarget.VALUE):
        raise invalid("a value is compared with bytes, everything else with a number")
    count.size += len(compare.key)


def _check_branch(
    operations: Sequence[Operation], limits: Limits, count: _Count, depth: int
) -> _Writes:
    writes = _Writes()
    nested: list[Commit] = []
    for operation in operations:
        if type(operation) is Put:
            check_key_value(operation.key, operation.value, limits)
            count.size += len(operation.key) + len(operation.value)
            writes.add_put(operation.key)
        elif type(operation) is Range:
            continue
        elif type(operation) is Commit:
            nested.append(operation)
        elif isinstance(operation, (Get, Delete)) and not operation.key:
            raise empty_key()
        elif isinstance(operation, Delete):
            writes.deletes.append((operation.key, operation.key + b"\0"))
        elif isinstance(operation, DeleteRange):
            writes.deletes.append((operation.start, operation.end))
    _refuse_overlap(writes, writes)
    for commit in nested:
        writes.add(_check_level(commit, limits, count, depth + 1))
    return writes


def check_key_value(key: bytes, value: bytes, limits: Limits) -> None:
    """Refuse an empty key, and a key or value over its limit.

    Raises `CommandRefusedError`.
    """
    if not key:
        raise empty_key()
    if len(key) > limits.key_bytes:
        raise limit_exceeded("bytes of a key", len(key), limits.key_bytes)
    if len(value) > limits.value_bytes:
        raise limit_exceeded("bytes of a value", len(value), limits.value_bytes)
