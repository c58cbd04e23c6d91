"""Moves the rows of an outbox into one queue, each exactly once.

The commit that stores a task also writes a marker with its number, and does nothing if the marker
exists. Rows are deleted later, in batches, and then their markers. That commit also writes the key
`epoch`, which each move compares: so a relay that read a row before its deletion
can't move it again.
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
from typing import Any, Final

import msgspec

from quorate.ledger.redaction import described
from quorate.ledger.task_records import split_id
from quorate.recipes.context import ClaimContext
from quorate.recipes.standby import Standby
from quorate.store.compare import mod_revision, version
from quorate.store.types import Commit, Compare, Delete, Put
from quorate.tasks.outbox.sources import Source
from quorate.tasks.outbox.table import DIALECTS, TABLE, start_in_row
from quorate.tasks.queue import TaskQueue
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
FULL_READ_SHARE: Final = 50
"""The rows of longer transactions are found by full reads, which take at most 1/50 of the time."""
RETRY_SECONDS: Final = 2.0
OWN_LOOK_SECONDS: Final = 15.0
"""How often a worker looks whatever its place in line: its `localhost` may be another database."""
QUERY_SECONDS: Final = 60.0

logger: logging.Logger = logging.getLogger("quorate.worker")


class _DatabaseError(Exception):
    """The outbox can't be read or changed."""


class Relay:
    """Moves the rows of one database that are for one queue."""

    def __init__(self, queue: TaskQueue, source: Source) -> None:
        self._queue = queue
        self._store = queue.store
        self._source = source
        self._epoch_key = queue.keys.outbox + b"epoch"
        self._epoch: int | None = None
        self._has_table = False
        self._moved: dict[str, int] = {}
        """The rows that are still to be deleted: their `seq` by the task's number."""
        self._deleted: list[str] = []
        """The numbers of those whose markers are."""
        self._unreadable: dict[str, None] = {}
        self._clean_at = math.inf
        self._full_read_at = 0.0
        self._seen: deque[tuple[float, int]] = deque([(0.0, 0)])
        """The highest `seq` so far, at some recent times."""

    async def run(self, context: ClaimContext, member: Membership) -> None:
        """Move rows whenever it is this worker's turn, until this is cancelled."""
        database = blake2b(self._source.name.encode(), digest_size=8).hexdigest()
        line = Standby(context, self._queue.keys.outbox + f"{database}/".encode(), TTL_SECONDS)
        last_error = ""
        try:
            while True:
                try:
                    await outlast(lambda: self._take_turn(line, member))
                    last_error = ""
                except _DatabaseError as error:
                    if str(error) != last_error:
                        logger.warning("can't use the outbox in %s: %s", self._source.name, error)
                    last_error, self._has_table = str(error), False
                    line.leave()  # another worker may reach it
                    await self._source.close()
                    await asyncio.sleep(RETRY_SECONDS)
        finally:
            line.leave()

    async def _take_turn(self, line: Standby, member: Membership) -> None:
        is_first = await _turn_in(line)
        pause = POLL_SECONDS_MIN
        while True:
            if member.is_held or not await self.has_table():
                await self._source.close()
                await asyncio.sleep(RETRY_SECONDS)
                return
            count = await self.move(member.guard, member.refresh)
            if count < PAGE and not is_first:
                break
            pause = POLL_SECONDS_MIN if count else min(pause * 1.3, POLL_SECONDS_MAX)
            await asyncio.sleep(0 if count >= PAGE else pause)
        if is_first is None:
            await self.clean()
            await self._source.close()

    async def has_table(self) -> bool:
        """Return whether the database has an outbox."""
        if not self._has_table:
            self._has_table = bool(await self._run(DIALECTS[self._source.dialect].exists))
        return self._has_table

    async def move(
        self, guard: Sequence[Compare], refresh_guard: Callable[[], Awaitable[None]]
    ) -> int:
        """Move a page of rows to the store, and return how many there were."""
        now = asyncio.get_running_loop().time
        if len(self._moved) >= PAGE or now() >= self._clean_at or self._deleted:
            await self.clean()
        if self._epoch is None:  # before the rows are read
            found = await self._store.get(self._epoch_key)
            self._epoch = 0 if found is None else found.mod_revision
        when = [mod_revision(self._epoch_key) == self._epoch, version(self._queue.keys.full) == 0]
        rows = await self._read()
        if not rows:
            return 0
        store_ms = await now_ms(self._store)
        moves = [self._move_row(row, store_ms, [*when, *guard]) for row in rows]
        outcomes = await asyncio.gather(*moves, return_exceptions=True)
        self._clean_at = min(self._clean_at, now() + CLEAN_SECONDS)
        if any(each is not True for each in outcomes):
            self._epoch, self._full_read_at = None, 0.0
            for error in (each for each in outcomes if isinstance(each, BaseException)):
                raise error
            await refresh_guard()
            if await self._store.get(self._queue.keys.full) is not None:
                await asyncio.sleep(RETRY_SECONDS)  # the rows wait where they are
                await self._queue.check_quota()
        return len(rows)

    async def clean(self) -> None:
        """Delete the rows that were moved, and then their markers."""
        queue, rows = self._queue.name, dict(self._moved)
        # By number too: after a restore of the database, another row may have the same `seq`.
        if self._source.dialect == "mysql":
            # For a list, InnoDB may scan the table, and wait for the rows of open transactions.
            filters = [f"seq = {seq} AND number = '{number}'" for number, seq in rows.items()]
        else:
            seqs = ", ".join(map(str, rows.values()))
            filters = [f"queue = '{queue}' AND seq IN ({seqs}) AND number IN ({_listed(rows)})"]
        if rows:
            await self._run(*(f"DELETE FROM {TABLE} WHERE {each}" for each in filters))
        self._deleted += rows
        self._moved, self._clean_at = {}, math.inf
        while self._deleted:
            markers = [Delete(self._marker(number)) for number in self._deleted[:PAGE]]
            result = await self._store.commit(then=[*markers, Put(self._epoch_key, b"")])
            self._epoch = result.revision
            del self._deleted[:PAGE]

    async def _read(self) -> Sequence[Any]:
        now, seen = asyncio.get_running_loop().time, self._seen
        began = now()
        while len(seen) > 1 and seen[1][0] <= began - LOOKBACK_SECONDS:
            seen.popleft()
        is_full = began >= self._full_read_at
        dialect = DIALECTS[self._source.dialect]
        known = [*self._moved, *self._unreadable]
        rows = await self._run(
            f"SELECT seq, number, task, {dialect.age_ms} FROM {TABLE} WHERE {dialect.is_primary} "
            f"AND queue = '{self._queue.name}' AND seq > {0 if is_full else seen[0][1]} "
            + (f"AND number NOT IN ({_listed(known)}) " if known else "")
            + f"ORDER BY seq LIMIT {PAGE}"
        )
        highest = rows[-1][0] if rows else 0
        if is_full:
            self._full_read_at = now() + (now() - began) * FULL_READ_SHARE
            if len(rows) == PAGE:  # the next reads go on from here
                self._seen = deque([(0.0, min(highest, seen[0][1]))])
        if highest > self._seen[-1][1]:
            self._seen.append((began, highest))
        return rows

    async def _move_row(self, row: Any, store_ms: int, when: list[Compare]) -> bool:
        seq, number, task, age_ms = row
        try:
            start = start_in_row(task)
            if split_id(self._queue.keys.task_id(number)) is None:
                raise ValueError("its number is invalid")  # noqa: TRY301  as for its task
        except (ValueError, msgspec.DecodeError) as error:
            logger.error("row %s of %s is no task, and stays there: %s", seq, TABLE, error)  # noqa: TRY400  the text says it all
            self._unreadable[number] = None
            return True
        created_ms = store_ms - max(int(age_ms), 0)
        marker = self._marker(number)
        writes = (*start.operations(self._queue.keys, number, created_ms), Put(marker, b""))
        result = await self._store.commit(when=when, then=[Commit((version(marker) == 0,), writes)])
        if result.succeeded:
            self._moved[number] = int(seq)
        return result.succeeded

    def _marker(self, number: str) -> bytes:
        return self._queue.keys.outbox + b"moved/" + number.encode()

    async def _run(self, *statements: str) -> Sequence[Any]:
        try:
            async with asyncio.timeout(QUERY_SECONDS):
                return await self._source.run(*statements)
        except Exception as error:
            raise _DatabaseError(described(error).partition("\n")[0]) from error


async def _turn_in(line: Standby) -> bool | None:
    """Do as `Standby.wait`, but return None when it is time for a look out of turn."""
    with suppress(TimeoutError):
        async with asyncio.timeout(OWN_LOOK_SECONDS):
            return await line.wait()
    return None


def _listed(numbers: Iterable[str]) -> str:
    """Return a list for SQL. Anybody who may write the table can put any text into it."""
    return ", ".join("'" + re.sub(r"[^\w-]", "", each, flags=re.ASCII) + "'" for each in numbers)
