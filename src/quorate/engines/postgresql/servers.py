"""Finds the primary among the servers of a URL, and holds what a client's two connections share."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable
from typing import Final

from quorate.engines.postgresql.address import Address
from quorate.engines.postgresql.connection import (
    Connection,
    ConnectionFailedError,
    LoginFailedError,
    ReadOnlyError,
    ScriptFailedError,
)
from quorate.engines.postgresql.eras import Eras
from quorate.engines.postgresql.requests import Era, Reply, decode_reply
from quorate.engines.postgresql.schema import Schema
from quorate.errors import Unauthenticated, Unavailable
from quorate.store.connection import ServerConnection
from quorate.store.optional import ServerReadOnly

PATIENCE_SHARE: Final = 0.25
"""A connection that is silent for this part of the timeout is replaced."""
PATIENCE_SECONDS_MAX: Final = 2.5
"""So that a lease with the default ttl outlasts a silent connection, whatever the timeout."""
LOGIN_SECONDS: Final = 1.5
"""How long a first login is tried. A full server's refusal may look like a wrong password."""
UPKEEP_PAUSE_SECONDS: Final = 10.0
"""For so long after the upkeep has failed, reads go on without it."""
READ_AS_IT_IS: Final = (
    b"reply('done',s,read_one('%(query)b',s)) FROM state AS s,"
    b"set_config('enable_seqscan','off',true) AS a,set_config('jit','off',true) AS b "
    b"WHERE s.is_same_era AND s.era=%(era)d AND s.revision>=%(seen)d UNION ALL "
    b"SELECT reply_to_stranger(s,%(era)d) FROM state AS s WHERE s.is_same_era AND s.era>%(seen)d"
)
"""Answers one query though leases are overdue: their keys exist until a write deletes them."""


class Servers:
    """The servers at `address`. `timeout` (seconds) is that of a call."""

    def __init__(self, address: Address, timeout: float) -> None:
        self._address = address
        self._schema = Schema(address.schema, timeout)
        self._loop = asyncio.get_running_loop()
        self._preferred = 0
        self._server_of: dict[Connection, int] = {}
        self._refused_since = math.inf
        self._has_logged_in = False
        self._no_upkeep_until = 0.0
        self.shown = address.shown
        self.timeout = timeout
        self.patience = min(timeout * PATIENCE_SHARE, PATIENCE_SECONDS_MAX)
        self.eras = Eras(address.shown)
        self.state = ServerConnection(address.shown)
        self.upkeep_at = math.inf
        """When a lease may end or a table needs pruning, in the event loop's time."""
        self.on_revision: Callable[[], None] = lambda: None
        """Called when a reply tells of a new revision."""

    async def connect(self) -> Connection:
        """Return a connection to the primary. Raises the errors of `Schema.prepare`.

        It tries each server once, and prefers one that takes writes: a read-only one may be a
        former primary. Raises Unauthenticated if no login has ever worked.
        """
        self._address.refresh()
        failures: list[ConnectionFailedError] = []
        count, needs_writes = len(self._address), self._address.needs_writes
        order = [(self._preferred + step) % count for step in range(count)]
        waiting = [(e, self._address.parameters(e), needs_writes or count > 1) for e in order]
        while waiting:
            server, parameters, must_write = waiting.pop(0)
            try:
                connection = await self._connect_to(dict(parameters), needs_writes=must_write)
            except ConnectionFailedError as failure:
                failures.append(failure)
                if isinstance(failure, ReadOnlyError) and not needs_writes:
                    waiting.append((server, parameters, False))
                continue
            self._preferred = server
            self._server_of = {each: at for each, at in self._server_of.items() if each.is_open}
            self._server_of[connection] = server
            return connection
        reason = "; ".join(dict.fromkeys(map(str, failures)))
        if all(isinstance(each, ReadOnlyError) for each in failures):
            raise ServerReadOnly(f"{self.shown} is read-only, and its URL asks for read-write")
        if not self._has_logged_in and any(isinstance(each, LoginFailedError) for each in failures):
            self._refused_since = min(self._refused_since, self._loop.time())
            if self._loop.time() - self._refused_since >= min(LOGIN_SECONDS, self.patience):
                raise Unauthenticated(f"can't log in to {self.shown}: {reason}")
        self.state.lost(reason)
        raise ConnectionFailedError(reason)

    async def _connect_to(self, parameters: dict[str, str], *, needs_writes: bool) -> Connection:
        connection = await Connection.open(parameters, self.patience)
        self._has_logged_in = True
        try:
            await self._schema.prepare(connection, self.patience, needs_writes=needs_writes)
        except BaseException:
            connection.close()
            raise
        return connection

    async def drop_schema(self) -> None:
        """Delete the schema. Raises Unavailable."""
        try:
            connection = await self.connect()
            await self._schema.drop(connection)
        except (ConnectionFailedError, ScriptFailedError) as error:
            raise Unavailable(f"can't drop the schema of {self.shown}: {error}") from None
        connection.close()

    async def read(self, connection: Connection, queries: bytes, patience: float) -> Reply:
        """Call `read_batch` with a JSON list."""
        call = b"read_batch(%d,%d,'%b')" % (self.eras.current, self.eras.seen, queries)
        return await self._call(connection, call, patience)

    async def read_without_upkeep(
        self, connection: Connection, query: bytes, patience: float
    ) -> Reply | None:
        """Answer one query if the upkeep has just failed, as on a server that is read-only."""
        if self._loop.time() >= self._no_upkeep_until:
            return None
        era = self.eras.current
        values = {b"query": query, b"era": era, b"seen": self.eras.seen}
        script = self._schema.call(READ_AS_IT_IS % values)
        found = await connection.run(script, patience)
        if not found and connection.is_read_only:
            connection.close()  # the next one shows whether it still is
            raise ServerReadOnly(f"{self.shown} is read-only, and needs a write after a restart")
        return self._note(connection, decode_reply(found), era) if found else None

    async def write(
        self,
        connection: Connection,
        session: int,
        number: int,
        commands: bytes,
        patience: float,
        *,
        may_have_run: bool = False,
    ) -> Reply:
        """Call `write_batch` with a JSON list."""
        eras = self.eras
        void = eras.void_callers
        call = b"write_batch(%d,%d,%d,'{%b}',%d,%d,%d,'%b')" % (
            *(eras.current, eras.seen, eras.caller, b",".join(b"%d" % each for each in void)),
            *(self._address.failover_wait * 1000, session, number, commands),
        )
        # No standby may have the first run yet, and only a commit that writes waits for one.
        touch = b"UPDATE sessions SET round=round WHERE id=%d" % session if may_have_run else b""
        reply = await self._call(connection, call, patience, touch)
        if void and reply.status != "new era":
            eras.void_callers = tuple(each for each in eras.void_callers if each not in void)
        return reply

    async def keep_up(self, connection: Connection, patience: float) -> None:
        """Let the store end leases, prune its tables or begin an era, if any of that is due."""
        try:
            await self.write(connection, 0, 0, b"[]", patience)
        except ConnectionFailedError, ScriptFailedError:
            self._no_upkeep_until = self._loop.time() + UPKEEP_PAUSE_SECONDS
            raise

    async def stored_answers(
        self, connection: Connection, session: int, number: int, patience: float
    ) -> Reply:
        """Return the answers of a batch that has run."""
        call = b"stored_answers(%d,%d,%d)" % (self.eras.current, session, number)
        return await self._call(connection, call, patience)

    async def _call(
        self, connection: Connection, call: bytes, patience: float, then: bytes = b""
    ) -> Reply:
        era = self.eras.current
        found = await connection.run(self._schema.call(call, then), patience)
        return self._note(connection, decode_reply(found), era)

    def _note(self, connection: Connection, reply: Reply, era: int) -> Reply:
        """Learn from the reply to a call that was made in an era. Raises ConnectionFailedError."""
        eras = self.eras
        if reply.status == "behind":
            connection.close()
            self._preferred = (self._server_of.get(connection, 0) + 1) % len(self._address)
            reason = (
                f"the server is at revision {reply.revision}, and this client has seen "
                f"{eras.seen}: it is a former primary, or its clock is far behind"
            )
            self.state.lost(reason)
            raise ConnectionFailedError(reason)
        self.state.made(self.shown)
        if reply.status == "new era":
            assert isinstance(reply.answers[0], Era)
            eras.adopt(reply.answers[0])
            self.on_revision()
        elif era != eras.current:
            # The other connection has found a new era meanwhile, which may lack this reply.
            return Reply("new era", reply.revision, 0, ())
        elif reply.status not in ("upkeep", "missing"):
            due = self._loop.time() + reply.upkeep_in_ms / 1000
            self.upkeep_at = max(due, self._no_upkeep_until)
            if reply.revision > eras.seen:
                eras.seen = reply.revision
                self.on_revision()
        return reply
