"""Moves the rows of an outbox into one queue, each exactly once.

The commit that stores a task also writes a marker with its number, and does nothing if the marker
exists. Rows are deleted later, in batches, and then their markers. That commit also writes the key
`epoch`, which each move compares: so a relay that read a row before its deletion
can't move it again.

A failover may lose a move, and a deletion may not take effect. So a row is deleted only while the
store shows its marker, and a marker only when the database no longer shows its row.

A worker that dies between deleting rows and deleting their markers leaves those for good, since
nobody can tell whether their rows are in another database.
"""

from __future__ import annotations

import asyncio
import logging
import math
import re
from collections import deque
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import suppress
from hashlib import blake2b
from typing import Any, Final, NamedTuple, TypeAlias

import msgspec

from quorate.errors import QuorateError
from quorate.ledger.redaction import described
from quorate.ledger.task_records import number_in, split_id
from quorate.recipes.context import ClaimContext
from quorate.recipes.standby import Standby
from quorate.store.compare import mod_revision, version
from quorate.store.types import Commit, Compare, Content, Delete, Get, Put
from quorate.tasks.outbox.sources import Source, impatient
from quorate.tasks.outbox.table import DIALECTS, TABLE, marker_of, matching, start_in_row
from quorate.tasks.queue import TaskQueue
from quorate.tasks.starts import Start
from quorate.tasks.timing import now_ms
from quorate.tasks.worker.membership import TTL_SECONDS, Membership, outlast

PAGE: Final = 100
"""Rows for one read, and for one deletion. etcd accepts 128 operations in a commit."""
POLL_SECONDS_MIN: Final = 0.005
POLL_SECONDS_MAX: Final = 0.1
CLEAN_SECONDS: Final = 10.0
"""How long a moved row waits for others to be deleted with it."""
LOOKBACK_SECONDS: Final = 1.0
"""Rows are numbered at their insert, and become visible at their commit. So a read goes back to the
rows of a moment ago, and not to the beginning: there an old snapshot keeps all deleted rows."""
MOVES_PER_COMMIT: Final = 20
SHARED_ROW_BYTES: Final = 16 * 1024
"""A larger task gets a commit of its own, and does not come with its page."""
PORTION_BYTES: Final = 1024 * 1024
"""How much of such tasks is read at once, so that it arrives in time on a thin link."""
FULL_READ_SHARE: Final = 50
"""Full reads find the rows of longer transactions, and high priorities behind a backlog. They take
at most 1/50 of the time."""
RETRY_SECONDS: Final = 2.0
"""Also how often a worker asks whether its connection leads to a replica."""
OWN_LOOK_SECONDS: Final = 15.0
"""How often a worker looks whatever its place in line: its `localhost` may be another database."""
QUERY_SECONDS: Final = 60.0

logger: logging.Logger = logging.getLogger("quorate.worker")


Tables: TypeAlias = dict[tuple[str, int], Source]
"""Which source reads a table, by the database's address and the table's id."""


class OutboxError(Exception):
    """The outbox can't be read or changed."""


class _ReplicaError(OutboxError):
    """The connection leads to a replica. After a switchover, a new one may reach the primary."""


class Row(NamedTuple):
    """A row of the table."""

    seq: int
    number: str
    task: str
    """Empty if it is large, until `with_tasks` has read it."""
    task_bytes: int
    age_ms: int


class _Move(NamedTuple):
    number: str
    seq: int
    write: Commit


class Relay:
    """Moves the rows of one database that are for one queue."""

    def __init__(self, queue: TaskQueue, source: Source, tables: Tables | None = None) -> None:
        self._tables = {} if tables is None else tables
        """Shared with the queue's other relays, so that only one reads a table."""
        self._queue = queue
        self._store = queue.store
        self._source = source
        self._epoch_key = queue.keys.outbox + b"epoch"
        self._epoch: int | None = None
        self._has_table = False
        self._primary_check_at = 0.0
        self._moved: dict[str, int] = {}
        """The rows that are still to be deleted, or whose markers are: `seq` by task number."""
        self._unreadable: dict[str, None] = {}
        self._clean_at = math.inf
        self._full_read_at = 0.0
        self._seen: deque[tuple[float, int]] = deque([(0.0, 0)])
        """The highest `seq` so far, at some recent times."""

    async def run(self, context: ClaimContext, member: Membership, namesakes: int) -> None:
        """Move rows whenever it is this worker's turn, until this is cancelled.

        `namesakes` is how many of the worker's earlier sources have the same name.
        """
        self._source = impatient(self._source)
        database = blake2b(f"{self._source.name} {namesakes}".encode(), digest_size=8).hexdigest()
        line = Standby(context, self._queue.keys.outbox + f"{database}/".encode(), TTL_SECONDS)
        last_error, pause = "", RETRY_SECONDS
        try:
            while True:
                try:
                    await outlast(lambda: self._take_turn(line, member))
                    last_error = ""
                except OutboxError as error:
                    is_repeated = str(error) == last_error
                    # It may be a replica for good, and each look costs it a connection.
                    is_lasting = is_repeated and isinstance(error, _ReplicaError)
                    pause = min(2 * pause, OWN_LOOK_SECONDS) if is_lasting else RETRY_SECONDS
                    if not is_repeated:
                        logger.warning("can't use the outbox in %s: %s", self._source.name, error)
                    last_error, self._has_table = str(error), False
                    line.leave()  # another worker may reach it
                    await self._source.close()
                    await asyncio.sleep(pause)
        finally:
            line.leave()

    async def _take_turn(self, line: Standby, member: Membership) -> None:
        is_first = await _turn_in(line)
        pause = POLL_SECONDS_MIN
        while True:
            if member.is_held or not await self.has_table():
                await self._source.close()
                is_duplicate = any(name == self._source.name for name, _ in self._tables)
                await asyncio.sleep(OWN_LOOK_SECONDS if is_duplicate else RETRY_SECONDS)
                return
            await self._need_primary()
            count = await self.move(member.guard, member.refresh)
            if count < PAGE and not is_first:
                break
            pause = POLL_SECONDS_MIN if count else min(pause * 1.3, POLL_SECONDS_MAX)
            await asyncio.sleep(0 if count >= PAGE else pause)
        if is_first is None:
            await self.clean()
            await self._source.close()

    async def _need_primary(self) -> None:
        """Raise now and then on a replica, whose outbox would look empty for ever."""
        now = asyncio.get_running_loop().time
        if now() >= self._primary_check_at:
            ((answer,),) = await ask(self._source, DIALECTS[self._source.dialect].takes_writes)
            if not int(answer):
                raise _ReplicaError("it is a read-only replica, so its rows are ignored")
            self._primary_check_at = now() + RETRY_SECONDS

    async def has_table(self) -> bool:
        """Return whether the database has an outbox."""
        if not self._has_table:
            self._has_table = await has_own_table(self._source, self._tables)
        return self._has_table

    async def move(
        self, guard: Sequence[Compare], refresh_guard: Callable[[], Awaitable[None]]
    ) -> int:
        """Move a page of rows to the store, and return how many there were."""
        now = asyncio.get_running_loop().time
        if len(self._moved) >= PAGE or now() >= self._clean_at:
            await self.clean()
        when = [await self._same_epoch(), version(self._queue.keys.full) == 0, *guard]
        rows = await self._read()
        if not rows:
            return 0
        self._clean_at = min(self._clean_at, now() + CLEAN_SECONDS)
        try:
            is_moved = await self._move_rows(rows, when)
        except QuorateError, OutboxError:
            self._full_read_at = 0.0
            raise
        if not is_moved:
            self._epoch, self._full_read_at = None, 0.0
            await refresh_guard()
            if await self._store.get(self._queue.keys.full) is not None:
                await asyncio.sleep(RETRY_SECONDS)  # the rows wait where they are
                await self._queue.check_quota()
        return len(rows)

    async def move_one(self, number: str) -> None:
        """Move the rows with a task's number or name. A worker deletes them later."""
        while True:
            when = [await self._same_epoch()]
            rows = await self._select(f"{matching(number)} ORDER BY seq")
            if await self._move_rows(rows, when):
                return
            self._epoch = None

    async def backlog(self) -> tuple[int, int]:
        """Return how many rows are not in the store yet, and the age of the oldest in ms."""
        markers = await self._queue.page(self._marker(""), 10 * PAGE, Content.KEYS)
        moved = _none_of(number_in(each.key) for each in markers.items)
        dialect = DIALECTS[self._source.dialect]
        ((rows, age_ms),) = await ask(
            self._source,
            f"SELECT count(*), max({dialect.age_ms}) FROM {TABLE} "
            f"WHERE {dialect.is_primary} AND queue = '{self._queue.name}'{moved}",
        )
        return int(rows), int(age_ms or 0)

    async def clean(self) -> None:
        """Delete the rows that were moved, and then their markers."""
        while numbers := list(self._moved)[:PAGE]:
            await self._clean_page(numbers)
            for number in numbers:
                del self._moved[number]
        self._clean_at = math.inf

    async def _clean_page(self, numbers: list[str]) -> None:
        dialect = DIALECTS[self._source.dialect]
        # What the store says next does not count for a server that takes over after that.
        ((server,),) = await ask(self._source, f"SELECT {dialect.server}")
        found = await self._store.commit(then=[Get(self._marker(each)) for each in numbers])
        stored = [each for each, marker in zip(numbers, found.results, strict=True) if marker]
        if len(stored) < len(numbers):
            self._full_read_at = 0.0  # it finds the others, unless another relay has deleted them
        if not stored:
            return
        # By number too: after a restore of the database, another row may have the same `seq`.
        seqs = ", ".join(str(self._moved[each]) for each in stored)
        rows = f"queue = '{self._queue.name}' AND seq IN ({seqs}) AND number IN ({_listed(stored)})"
        safely = f"{dialect.server} = {int(server)} AND {dialect.durably}"
        await ask(self._source, f"{dialect.delete} WHERE {rows} AND {safely}")
        if await ask(self._source, f"SELECT seq FROM {TABLE} WHERE {rows}"):
            raise OutboxError(f"rows of {TABLE} are still there after their deletion")
        markers = [Delete(self._marker(each)) for each in stored]
        self._epoch = (
            await self._store.commit(then=[*markers, Put(self._epoch_key, b"")])
        ).revision

    async def _same_epoch(self) -> Compare:
        """Return the condition for moving rows that are read from now on."""
        if self._epoch is None:
            found = await self._store.get(self._epoch_key)
            self._epoch = 0 if found is None else found.mod_revision
        return mod_revision(self._epoch_key) == self._epoch

    async def _read(self) -> list[Row]:
        now, seen = asyncio.get_running_loop().time, self._seen
        began, new = now(), _none_of((*self._moved, *self._unreadable))
        while len(seen) > 1 and seen[1][0] <= began - LOOKBACK_SECONDS:
            seen.popleft()
        if began < self._full_read_at:
            rows = await self._select(f"seq > {seen[0][1]}{new} ORDER BY seq")
        else:
            rows = await self._select(f"seq > 0{new} ORDER BY priority DESC, seq")
            self._full_read_at = now() + (now() - began) * FULL_READ_SHARE
            if len(rows) == PAGE:  # there are more, and the next reads begin with these
                self._seen = deque([(0.0, min(seen[0][1], *(row.seq for row in rows)))])
                return rows
        if (highest := max((row.seq for row in rows), default=0)) > seen[-1][1]:
            seen.append((began, highest))
        return rows

    async def _select(self, wanted: str) -> list[Row]:
        is_primary = DIALECTS[self._source.dialect].is_primary
        return await page_of(self._source, self._queue.name, f"{is_primary} AND {wanted}")

    async def _move_rows(self, rows: list[Row], when: list[Compare]) -> bool:
        """Store the tasks of rows. Return False if a condition did not hold for some."""
        store_ms = await now_ms(self._store)
        # In the order of the inserts, so that the first one gets a name.
        for portion in portions_of(sorted(rows)):
            whole = await with_tasks(self._source, self._queue.name, portion)
            if not await self._move_portion(whole, when, store_ms):
                return False
        return True

    async def _move_portion(self, rows: list[Row], when: list[Compare], store_ms: int) -> bool:
        alone: list[list[_Move]] = []
        together: list[_Move] = []
        for seq, number, task, _, age_ms in rows:
            if (start := self._start_in(seq, number, task)) is not None:
                marker, created_ms = self._marker(number), store_ms - max(age_ms, 0)
                writes = (*start.operations(self._queue.keys, number, created_ms), Put(marker, b""))
                move = _Move(number, seq, Commit((version(marker) == 0,), writes))
                # A commit checks all names before it writes one.
                if start.call.name or len(task) > SHARED_ROW_BYTES:
                    alone.append([move])
                else:
                    together.append(move)

        async def commit(moves: list[_Move]) -> bool:
            result = await self._store.commit(when=when, then=[each.write for each in moves])
            self._moved.update((each.number, each.seq) for each in moves if result.succeeded)
            return result.succeeded

        firsts = range(0, len(together), MOVES_PER_COMMIT)
        groups = [*alone, *(together[at : at + MOVES_PER_COMMIT] for at in firsts)]
        outcomes = await asyncio.gather(*map(commit, groups), return_exceptions=True)
        for error in (each for each in outcomes if isinstance(each, BaseException)):
            raise error
        return all(outcomes)

    def _start_in(self, seq: int, number: str, task: str) -> Start | None:
        with suppress(ValueError, msgspec.DecodeError):
            if split_id(self._queue.keys.task_id(number)) is not None:
                return start_in_row(task)
        logger.error("row %s of the table %s is not a task, and stays there", seq, TABLE)
        self._unreadable[number] = None
        return None

    def _marker(self, number: str) -> bytes:
        return marker_of(self._queue.keys, number)


async def has_own_table(source: Source, tables: Tables) -> bool:
    """Return whether a database has an outbox, other than one that `tables` has from another."""
    found = await ask(source, DIALECTS[source.dialect].exists)
    if not found or found[0][0] is None:
        return bool(found)
    return tables.setdefault((source.name, found[0][0]), source) is source


async def page_of(source: Source, queue: str, wanted: str) -> list[Row]:
    """Return a queue's first rows by a condition and an order, but without large tasks."""
    dialect = DIALECTS[source.dialect]
    small = f"CASE WHEN {dialect.task_bytes} <= {SHARED_ROW_BYTES} THEN task ELSE '' END"
    rows = await ask(
        source,
        f"SELECT seq, number, {small}, {dialect.task_bytes}, {dialect.age_ms} FROM {TABLE} "
        f"WHERE queue = '{queue}' AND {wanted} LIMIT {PAGE}",
    )
    return [Row(int(seq), number, task, int(size), int(ms)) for seq, number, task, size, ms in rows]


def portions_of(rows: list[Row]) -> list[list[Row]]:
    """Split a page, so that each part lacks at most `PORTION_BYTES`, or one task."""
    portions: list[list[Row]] = [[]]
    lacking = 0
    for row in rows:
        size = 0 if row.task else row.task_bytes
        if lacking and lacking + size > PORTION_BYTES:
            portions.append([])
            lacking = 0
        portions[-1].append(row)
        lacking += size
    return portions


async def with_tasks(source: Source, queue: str, rows: list[Row]) -> list[Row]:
    """Return rows with their large tasks, except for those that were deleted meanwhile."""
    if not (seqs := ", ".join(str(row.seq) for row in rows if not row.task)):
        return rows
    wanted = f"{DIALECTS[source.dialect].is_primary} AND queue = '{queue}' AND seq IN ({seqs})"
    found = await ask(source, f"SELECT seq, number, task FROM {TABLE} WHERE {wanted}")
    tasks = {(row.seq, row.number): row.task for row in rows if row.task}
    tasks |= {(int(seq), number): task for seq, number, task in found}
    return [row._replace(task=tasks[row[:2]]) for row in rows if row[:2] in tasks]


async def ask(source: Source, statement: str) -> Sequence[Any]:
    """Run a statement in an outbox's database. Raises OutboxError."""
    try:
        async with asyncio.timeout(QUERY_SECONDS):
            return await source.run(*DIALECTS[source.dialect].before_each, statement)
    except Exception as error:
        raise OutboxError(described(error).partition("\n")[0]) from error


async def _turn_in(line: Standby) -> bool | None:
    """Do as `Standby.wait`, but return None when it is time for a look out of turn."""
    with suppress(TimeoutError):
        async with asyncio.timeout(OWN_LOOK_SECONDS):
            return await line.wait()
    return None


def _none_of(numbers: Iterable[str]) -> str:
    listed = _listed(numbers)
    return listed and f" AND number NOT IN ({listed})"


def _listed(numbers: Iterable[str]) -> str:
    """Return a list for SQL. Anybody who may write the table can put any text into it."""
    return ", ".join("'" + re.sub(r"[^\w-]", "", each, flags=re.ASCII) + "'" for each in numbers)
