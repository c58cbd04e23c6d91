"""Sends a client's SQL requests to the node that leads the database."""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Callable, Mapping
from functools import partial
from typing import Final, Protocol, TypeAlias

from quorate.engines.cluster.direct_call import read_directly
from quorate.engines.cluster.direct_line import OpenLine
from quorate.engines.cluster.group_recovery import GroupRecovery, recover_group
from quorate.engines.cluster.pool import LeaderOf, NodePool, OnDoubt, OneNode, Retry
from quorate.engines.cluster.signs_of_life import show_life
from quorate.errors import (
    InvalidRequest,
    OutcomeUnknown,
    QuorateError,
    TransportError,
    Unavailable,
)
from quorate.kv.commands import Refusal, RefusalCode
from quorate.runtime.concurrency.observations import OF_PROCESS
from quorate.runtime.ports import Background
from quorate.sql.client.legacy import is_doubtful
from quorate.sql.requests import (
    BUSY,
    INTERRUPT,
    PRIVATE_GONE,
    LogPosition,
    LogTail,
    RecoverDatabase,
    RowsChanged,
    RunStatements,
    SqlAnswer,
    SqlRequest,
    StatementsRan,
)
from quorate.store.types import ReadConsistency

POLL_SECONDS: Final = 0.05
"""How often all nodes are asked while none answers."""
OUTCOMES: Final = frozenset(
    (RefusalCode.STATEMENT_FAILED, RefusalCode.LIMIT_EXCEEDED, RefusalCode.INVALID_REQUEST)
)
"""Refusals that a write would not get if an earlier attempt had been committed."""

BEFORE_RECALL: Final = (BUSY, INTERRUPT, PRIVATE_GONE)
"""Codes of statements that may fail before the node has looked for an earlier attempt."""

Make: TypeAlias = Callable[[int], SqlRequest]
"""Makes a request from its id."""


class ConnectionBrokenError(Exception):
    """The connection ended before the answer. The message says why."""


class StreamLink(Protocol):
    """A connection to one node for one stream, which ends with it."""

    async def ask(self, make: Make) -> SqlAnswer:
        """Return the node's answer. Raises its refusal, and Unavailable if the node is gone."""

    async def close(self) -> None:
        """Close the connection."""


class SqlRouter(Protocol):
    """Gets SQL requests answered."""

    timeout: float
    """How long a request may take in all, in seconds."""
    is_upgraded: bool = False
    """Whether all nodes were found to have the version `LOADS`."""
    shows_life: bool = False
    """Whether `show_life` sends anything. Within one process, nobody freezes alone."""

    async def ask(
        self,
        database: str,
        make: Make,
        *,
        retry: Retry = Retry.SAFE,
        until: float = 0.0,
        patient: bool = False,
        on_doubt: OnDoubt = None,
    ) -> StatementsRan:
        """Return the answer of the node that leads the database, by the loop's time `until`.

        Raises its refusal, Unavailable if nothing was done, and OutcomeUnknown if a write was sent
        and not answered. With `Retry.NEVER`, a lost connection or leader raises
        ConnectionBrokenError. A `patient` request waits as long as a living node works on it.
        `on_doubt` is called after each attempt that has failed, but may still take effect.
        """

    @property
    def is_closed(self) -> bool:
        """Whether all requests fail, for good."""

    async def ask_changes(self, database: str, make: Make) -> RowsChanged:
        """Return the changes that a node tells. Raises the errors of `ask`."""

    async def open_line(
        self, database: str, make: Make, *, patient: bool = False
    ) -> tuple[StreamLink, SqlAnswer]:
        """Send a request over a connection of its own, and return that with the answer.

        Raises the errors of `ask`.
        """

    async def ask_cluster(self, make: Make, *, retry: Retry) -> SqlAnswer:
        """Return the answer of the store's leader. Raises the errors of `ask`."""

    async def ask_node(self, address: str, make: Make) -> SqlAnswer:
        """Ask one node, once. Raises its refusal, and Unavailable."""

    async def find_node(self, database: str, make: Make) -> str:
        """Send a request that may be repeated like `ask`, and return the node that served it."""

    def is_moving(self) -> bool:
        """Return whether a request or its answer is on a slow way, and advances."""
        return False

    def take_line(self, database: str) -> OpenLine | None:  # noqa: ARG002  a default
        """Return the direct line to a database's node, if it is free. Any thread may call it."""
        return None

    def show_life(self, address: str, make: Make) -> Callable[[], object]:  # noqa: ARG002  a default
        """Send one node a request again and again, until the result is called."""
        return lambda: None

    async def line_to(self, address: str, make: Make) -> tuple[StreamLink, SqlAnswer]:
        """Ask one node like `open_line`. Raises its refusal, and Unavailable."""

    async def recover(self, database: str, *, force: bool) -> GroupRecovery | None:
        """Bring a database back from its best copy. Returns and raises as `recover_group`."""

    def new_thread(self) -> Background:
        """Return a thread for work on files. Close it afterwards."""

    def with_timeout(self, seconds: float) -> SqlRouter:
        """Return another router to the same databases, whose requests may take so long."""

    async def ask_all(self, make: Make) -> list[SqlAnswer]:
        """Return the answers of all nodes that can be reached. Raises Unavailable if none can."""

    async def close(self) -> None:
        """Close the connections."""


class LeaderOfDatabase(LeaderOf):
    """The route to a database, whose nodes remember the outcomes of writes."""

    __slots__ = ()

    def is_doubtful(self, refusal: Refusal, versions: Mapping[str, int]) -> bool:
        """Return True if a write may be committed despite this refusal."""
        return self.may_have_happened(refusal) or is_doubtful(refusal, versions)

    def is_outcome(self, refusal: Refusal) -> bool:
        """Return True if this refusal proves that no earlier attempt was committed."""
        return refusal.code in OUTCOMES and refusal.detail not in BEFORE_RECALL


class ClusterRouter(SqlRouter):
    """Sends SQL requests to the nodes of a cluster."""

    ANSWERS: Final = SqlAnswer
    shows_life = True

    def __init__(self, pool: NodePool) -> None:
        self.timeout = pool.timeout
        self.observations = OF_PROCESS
        """Each request that may write, or show a write, is recorded there when it ends."""
        self._pool = pool
        self._routes: defaultdict[str, LeaderOfDatabase] = defaultdict(LeaderOfDatabase)
        self._cluster = LeaderOf()

    async def ask(
        self,
        database: str,
        make: Make,
        *,
        retry: Retry = Retry.SAFE,
        until: float = 0.0,
        patient: bool = False,
        on_doubt: OnDoubt = None,
    ) -> StatementsRan:
        """Return the answer of the node that leads the database."""
        try:
            route = self._routes[database]
            answer = await self._pool.call(
                route, make, retry=retry, until=until, patient=patient, on_doubt=on_doubt
            )
        except OutcomeUnknown as error:
            if retry is Retry.NEVER and isinstance(
                error.__cause__, TransportError | OutcomeUnknown
            ):
                raise ConnectionBrokenError(str(error)) from error
            raise
        except InvalidRequest as error:
            if isinstance(error.__cause__, UnicodeError):
                raise error.__cause__ from None  # as sqlite3 does
            raise
        finally:
            self.observations.record()
        assert isinstance(answer, StatementsRan)
        return answer

    @property
    def is_closed(self) -> bool:
        """Whether all requests fail, for good."""
        return self._pool.is_closed

    async def ask_changes(self, database: str, make: Make) -> RowsChanged:
        """Return the changes that a node tells."""
        answer = await self._pool.call(self._routes[database], make)
        self.observations.record()
        assert isinstance(answer, RowsChanged)
        return answer

    async def ask_log(
        self, database: str, known: LogPosition, *, until: float = 0.0, patient: bool = False
    ) -> LogTail | None:
        """Return what follows a position in the log, as of now. Raises the errors of `ask`.

        Return None if the database does not exist, or its node or its format is an earlier one.
        """
        make = partial(self._log_request, database, known)
        answer = await self._pool.call(self._routes[database], make, until=until, patient=patient)
        assert isinstance(answer, StatementsRan)
        return answer.tail

    def ask_log_directly(self, database: str, known: LogPosition) -> LogTail | None:
        """Do the same in the caller's thread. Return None if only `ask_log` can tell."""
        if (line := self.take_line(database)) is None:
            return None
        answer = read_directly(line, self._log_request(database, known, line.next_id()))
        return answer.tail if type(answer) is StatementsRan else None

    def _log_request(self, database: str, known: LogPosition, request: int) -> RunStatements:
        current = ReadConsistency.LINEARIZABLE
        return RunStatements(
            request, database, (), current, self.timeout, 0, 0, 0, 0, follows=known
        )

    async def open_line(
        self, database: str, make: Make, *, patient: bool = False
    ) -> tuple[StreamLink, SqlAnswer]:
        """Send a request over a connection of its own, and return that with the answer."""
        pool = self._pool.dedicated()
        route = LeaderOf(self._routes[database].leader)
        try:
            answer = await pool.call(route, make, patient=patient)
        except BaseException:
            await pool.close()
            raise
        finally:
            self._routes[database].leader = route.leader
            self.observations.record()
        return ClusterStreamLink(pool, route.leader), answer

    async def ask_cluster(self, make: Make, *, retry: Retry) -> SqlAnswer:
        """Return the answer of the store's leader."""
        try:
            answer: SqlAnswer = await self._pool.call(self._cluster, make, retry=retry)
        finally:
            self.observations.record()
        return answer

    async def ask_node(self, address: str, make: Make) -> SqlAnswer:
        """Ask one node, once."""
        answer: SqlAnswer = await self._pool.call(OneNode(address), make)
        return answer

    async def find_node(self, database: str, make: Make) -> str:
        """Send a request, and return the node that served it."""
        route = LeaderOf(self._routes[database].leader)
        await self._pool.call(route, make)
        return route.leader

    def is_moving(self) -> bool:
        """Return whether that is so on any connection."""
        return self._pool.is_moving()

    def take_line(self, database: str) -> OpenLine | None:
        """Return the direct line to the node that has served the database last, if it is free."""
        route = self._routes.get(database)
        return None if route is None else self._pool.take_line(route.leader)

    def show_life(self, address: str, make: Make) -> Callable[[], object]:
        """Send one node a request again and again, until the result is called."""
        return show_life(self._pool, address, make)

    async def line_to(self, address: str, make: Make) -> tuple[StreamLink, SqlAnswer]:
        """Ask one node over a connection of its own, and return that with the answer."""
        pool = self._pool.dedicated()
        try:
            return ClusterStreamLink(pool, address), await pool.call(OneNode(address), make)
        except BaseException:
            await pool.close()
            raise

    async def recover(self, database: str, *, force: bool) -> GroupRecovery | None:
        """Ask the node with the best copy."""
        remedy = f"load a backup with quorate database load {database} FILE --replace"
        try:
            return await recover_group(
                self._pool, RecoverDatabase, database, title=database, remedy=remedy, force=force
            )
        finally:
            self.observations.record()

    def new_thread(self) -> Background:
        """Return a thread for work on files."""
        return self._pool.background("quorate-sql-file")

    def with_timeout(self, seconds: float) -> ClusterRouter:
        """Return another router to the same databases, whose requests may take so long."""
        pool = self._pool.dedicated()
        pool.timeout = seconds
        router = ClusterRouter(pool)
        router.observations = self.observations
        return router

    async def ask_all(self, make: Make) -> list[SqlAnswer]:
        """Return the answers of all nodes that can be reached.

        If there is none, try again until the time is over: a cluster may be starting.
        """
        until = self._pool.deadline()
        while True:
            results = (await self._pool.call_all(make, until=until)).values()
            self.observations.record()  # only now do all nodes know of a drop
            errors = [each for each in results if isinstance(each, QuorateError)]
            for error in errors:
                if not isinstance(error, Unavailable) or self._pool.is_closed:
                    raise error
            if len(errors) < len(results):
                return [each for each in results if isinstance(each, SqlAnswer)]
            if asyncio.get_running_loop().time() + POLL_SECONDS >= until:
                raise errors[-1]
            await asyncio.sleep(POLL_SECONDS)

    async def close(self) -> None:
        """Close the connections."""
        await self._pool.close()


class ClusterStreamLink(StreamLink):
    """The connection of a stream to the node at `address`, in a pool of its own."""

    def __init__(self, pool: NodePool, address: str) -> None:
        self._pool = pool
        self._address = address

    async def ask(self, make: Make) -> SqlAnswer:
        """Return the node's answer."""
        link = self._pool.link_to(self._address)
        # A new connection would not know the stream.
        if link is None or not link.is_open:
            raise Unavailable("the connection to the node was lost: read the stream again")
        try:
            answer: SqlAnswer = await self._pool.call(OneNode(self._address), make)
        except Unavailable as error:
            raise Unavailable(f"{error}: read the stream again") from error
        return answer

    async def close(self) -> None:
        """Close the connection."""
        await self._pool.close()
