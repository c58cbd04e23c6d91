"""Runs queries on a node's copy of a database, several at a time.

Brief ones run on the event loop. The others that arrive together run one after the other in one
thread, with a limit for each. Those that take longer run again, each in a thread of its own, so
that a slow query delays only itself. If too many of these run already, a query gets a second limit,
and waits only if it exceeds that. Clients take turns in both places.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Callable, Container, Iterator, Sequence
from functools import partial
from itertools import chain
from typing import Final, TypeAlias

import apsw
import msgspec

from quorate.errors import QuorateError
from quorate.kv.commands import Refusal, RefusalCode
from quorate.runtime.ports import Background
from quorate.sql.requests import RunStatements
from quorate.sql.server.statements.brief import STATEMENTS_MAX, NotBriefError
from quorate.sql.server.statements.connection import UserConnection, is_cached
from quorate.sql.server.statements.errors import (
    NeedsWriterError,
    TooSlowError,
    refusal_of_sql,
    stopped,
)
from quorate.sql.server.statements.interruption import Stop

QUICK_READERS: Final = 4
"""How many threads run the queries that have just arrived. Those that are stuck don't count."""
QUICK_STEPS: Final = 100_000
"""How many steps of SQLite's machine a query may take among others: some milliseconds."""
STUCK_SECONDS: Final = 0.1
"""One step may take long: it may count a table, or call a function."""
SLOW_MAX: Final = 32
CLIENT_SLOW_MAX: Final = 16
"""How many queries of a database run without a limit at a time, and how many of one client."""
MEDIUM_READERS: Final = 2
MEDIUM_STEPS: Final = 20_000_000
"""The second limit: some tenths of a second."""
READERS_MAX: Final = 64
"""How many threads read one database at a time."""

Outcome: TypeAlias = bytes | Refusal | None
"""Encoded results, or a refusal, or None if the statements write."""
CLOSED: Final = Refusal(RefusalCode.UNAVAILABLE, "this node's copy of the database was closed")


class Query(msgspec.Struct, frozen=True, eq=False):
    """Statements that share one state of the database, and who gets their outcome."""

    request: RunStatements
    owner: object
    reply: Callable[[Outcome], None]
    stop: Stop = msgspec.field(default_factory=Stop)


class _Line:
    """Queries that wait for a reader. Their clients take turns."""

    def __init__(self) -> None:
        self._by_owner: dict[object, dict[Query, None]] = {}

    def __bool__(self) -> bool:
        return bool(self._by_owner)

    def __iter__(self) -> Iterator[Query]:
        return chain.from_iterable(self._by_owner.values())

    def add(self, query: Query) -> None:
        self._by_owner.setdefault(query.owner, {})[query] = None

    def remove(self, query: Query) -> bool:
        """Return whether the query was there."""
        queries = self._by_owner.get(query.owner, {})
        if query not in queries:
            return False
        del queries[query]
        if not queries:
            del self._by_owner[query.owner]
        return True

    def take(self, barred: Container[object] = ()) -> Query | None:
        """Return the first query of the client whose turn it is."""
        for owner, queries in self._by_owner.items():
            if owner not in barred:
                self._by_owner[owner] = self._by_owner.pop(owner)
                self.remove(query := next(iter(queries)))
                return query
        return None


class Reader:
    """One connection that reads, with its thread. `run` blocks."""

    def __init__(self, path: str, thread: Background) -> None:
        self._path = path
        self.thread = thread
        self.queries: Sequence[Query] = ()
        """What it runs now."""
        self.steps = 0
        self.since = 0.0
        """Their limit, and when they began, by the loop's clock."""
        self._is_ended = False
        self._connection: UserConnection | None = None

    def run(self, queries: Sequence[Query], steps: int) -> list[Outcome | TooSlowError]:
        """Run queries, each with a limit of steps (0: none)."""
        return [self._run_one(self._connection_for(query), query, steps) for query in queries]

    def run_briefly(self, query: Query) -> tuple[bytes | None, int]:
        """Return the results of a query if it is brief, and the effort. The thread must be idle."""
        connection, statements = self._connection, query.request.statements
        if connection is None or query.stop.is_set or not connection.are_brief(statements):
            return None, 0
        try:
            if len(statements) > 1:
                connection.own("BEGIN")
            return connection.interruption.briefly(
                connection.run_all, statements
            ), connection.interruption.effort
        except NotBriefError:
            return None, connection.interruption.effort
        finally:
            connection.roll_back()

    def _connection_for(self, query: Query) -> UserConnection:
        if self._connection is not None and not self._connection.settings.suit(
            query.request.statements
        ):
            self.close()
        if self._connection is None:
            self._connection = UserConnection(self._path, foreign_keys=True)
        if self._is_ended:
            self._connection.interruption.end()
        return self._connection

    def interrupt(self) -> None:
        """Make the query that runs now fail."""
        if self._connection is not None:
            self._connection.interruption.interrupt()

    def end(self) -> None:
        """Make this query and all that follow fail, so that `close` need not wait for them."""
        self._is_ended = True
        if self._connection is not None:
            self._connection.interruption.end()

    def close(self) -> None:
        """Close the connection."""
        if self._connection is not None:
            self._connection.close()
            self._connection = None

    def _run_one(
        self, connection: UserConnection, query: Query, steps: int
    ) -> Outcome | TooSlowError:
        # A single statement reads one state by itself, unless it is judged by the schema first.
        statements = query.request.statements
        shares = len(statements) > 1 or not all(is_cached(each.text) for each in statements)
        try:
            if shares:
                connection.own("BEGIN")
            connection.interruption.limit(steps)
            return connection.read_all(statements, query.stop)
        except NeedsWriterError:
            return None
        except TooSlowError as slow:
            return slow
        except (apsw.Error, QuorateError) as error:
            return refusal_of_sql(error)
        finally:
            connection.interruption.limit(0)
            if shares:
                connection.roll_back()


class Readers:
    """The readers of one database. `new_thread` creates a thread."""

    def __init__(
        self, path: str, new_thread: Callable[[], Background], *, uses_loop: bool = False
    ) -> None:
        self._uses_loop = uses_loop
        self._path = path
        self._new_thread = new_thread
        self._readers: list[Reader] = []
        self._quick: list[Query] = []
        self._medium, self._slow = _Line(), _Line()
        """The queries that have exceeded the first limit, and also the second."""
        self._deadlines: dict[Query, asyncio.TimerHandle] = {}
        self._timer: asyncio.TimerHandle | None = None
        self._scheduled = self._is_held = False
        self._closed = False

    @property
    def is_idle(self) -> bool:
        """Whether no query runs or waits."""
        waits = self._quick or self._medium or self._slow
        return not (waits or any(each.queries for each in self._readers))

    def submit(self, query: Query) -> None:
        """Run a query as soon as a reader is free."""
        if self._closed:
            query.reply(CLOSED)
            return
        self._quick.append(query)
        if not self._scheduled:
            # All queries of this turn of the event loop share a call.
            self._scheduled = True
            asyncio.get_running_loop().call_soon(self._next)

    def stop(self, owner: object, notice: RunStatements | None = None) -> None:
        """Stop the query of a client that a notice names, or all its queries."""
        running = (query for reader in self._readers for query in reader.queries)
        for query in (*self._quick, *self._medium, *self._slow, *running):
            if query.owner is owner and (notice is None or is_named(query.request, notice)):
                self._stop(query)

    def hold_slow(self, *, is_held: bool) -> None:
        """Let the queries wait that have exceeded the first limit, or let them go on."""
        self._is_held = is_held
        self._next()

    def close(self) -> None:
        """Stop all readers."""
        self._closed = True
        for query in (*self._quick, *self._medium, *self._slow):
            self._reply(query, CLOSED)
        self._quick, self._medium, self._slow = [], _Line(), _Line()
        for reader in self._readers:
            reader.end()
            reader.thread.start(_ignore, reader.close)
            reader.thread.close()

    def _stop(self, query: Query) -> None:
        query.stop.is_set = True
        if self._medium.remove(query) or self._slow.remove(query):
            self._reply(query, refusal_of_sql(stopped()))

    def _expire(self, query: Query) -> None:
        self._stop(query)
        for reader in self._readers:
            if reader.queries == [query]:
                reader.interrupt()

    def _reply(self, query: Query, outcome: Outcome) -> None:
        if self._deadlines and (timer := self._deadlines.pop(query, None)):
            timer.cancel()
        query.reply(outcome)

    def _next(self) -> None:
        self._scheduled = False
        if self._quick and self._uses_loop and not self._closed:
            self._run_brief()
        if self._quick and not self._closed:
            self._start_quick()
        while (self._medium or self._slow) and not self._closed and self._start_slow():
            pass

    def _run_brief(self) -> None:
        """Answer the brief ones among the first queries."""
        reader = next((each for each in self._readers if not each.queries), None)
        if reader is None:
            return
        answered: dict[Query, bytes] = {}
        room = STATEMENTS_MAX
        for query in self._quick:
            results, effort = reader.run_briefly(query)
            if results is not None:
                answered[query] = results
            room -= max(len(query.request.statements), effort, 1)
            if room <= 0:
                break
        self._quick = [each for each in self._quick if each not in answered]
        for query, results in answered.items():
            self._reply(query, results)

    def _start_quick(self) -> None:
        loop = asyncio.get_running_loop()
        recently = loop.time() - STUCK_SECONDS
        busy = [each for each in self._readers if each.queries]
        quick = sum(each.steps == QUICK_STEPS and each.since > recently for each in busy)
        if quick < QUICK_READERS and len(busy) < READERS_MAX:
            queries, self._quick = self._quick, []
            self._start(queries, QUICK_STEPS)
        elif self._timer is None:
            self._timer = loop.call_later(STUCK_SECONDS, self._look_again)

    def _look_again(self) -> None:
        self._timer = None
        self._next()

    def _start_slow(self) -> bool:
        """Start a query that has exceeded a limit, and return whether there was room for one."""
        busy = [each for each in self._readers if each.queries]
        if len(busy) >= READERS_MAX or self._is_held:
            return False
        slow = Counter(each.queries[0].owner for each in busy if not each.steps)
        barred = {owner for owner, count in slow.items() if count >= CLIENT_SLOW_MAX}
        query, steps = None, 0
        if slow.total() < SLOW_MAX:
            query = self._slow.take(barred) or self._medium.take(barred)
        if query is None and sum(each.steps == MEDIUM_STEPS for each in busy) < MEDIUM_READERS:
            query, steps = self._medium.take(), MEDIUM_STEPS
        if query is not None:
            self._start([query], steps)
        return query is not None

    def _start(self, queries: list[Query], steps: int) -> None:
        loop = asyncio.get_running_loop()
        reader = next((each for each in self._readers if not each.queries), None)
        if reader is None:
            self._readers.append(reader := Reader(self._path, self._new_thread()))
        reader.queries, reader.steps, reader.since = queries, steps, loop.time()
        timer = None
        if steps == QUICK_STEPS and all(query.request.wait is None for query in queries):
            seconds = max(query.request.seconds for query in queries)
            timer = loop.call_later(seconds, reader.interrupt)
        reader.thread.start(partial(self._ran, reader, timer), reader.run, queries, steps)

    def _ran(
        self,
        reader: Reader,
        timer: asyncio.TimerHandle | None,
        outcomes: list[Outcome | TooSlowError] | None,
        error: BaseException | None,
    ) -> None:
        queries, reader.queries = reader.queries, ()
        if timer is not None:
            timer.cancel()
        if outcomes is None:
            assert error is not None
            outcomes = [refusal_of_sql(error)] * len(queries)
        for query, outcome in zip(queries, outcomes, strict=True):
            if self._closed:
                self._reply(query, CLOSED)
            elif not isinstance(outcome, TooSlowError):
                self._reply(query, outcome)
            elif query.stop.is_set:
                self._reply(query, refusal_of_sql(stopped()))
            elif reader.steps == MEDIUM_STEPS:
                self._slow.add(query)
            else:
                self._medium.add(query)
                if query.request.wait is None:
                    end, loop = reader.since + query.request.seconds, asyncio.get_running_loop()
                    self._deadlines[query] = loop.call_at(end, self._expire, query)
        self._next()


def is_named(request: RunStatements, notice: RunStatements) -> bool:
    """Return whether a notice is about a request."""
    return (request.session, request.sequence) == (notice.session, notice.sequence)


def _ignore(_: object, __: BaseException | None) -> None:
    """Do nothing with the end of a call."""
