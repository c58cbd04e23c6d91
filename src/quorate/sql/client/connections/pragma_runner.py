"""Carries out the PRAGMAs of a connection. Those about its own settings need no request."""

from __future__ import annotations

from quorate.errors import (
    StatementFailed,
)
from quorate.sql.client import pragmas
from quorate.sql.client.connections.state import (
    POSITION,
    READONLY,
    ClientState,
)
from quorate.sql.client.connections.statement_runner import StatementRunner
from quorate.sql.client.connections.transaction_control import TransactionControl
from quorate.sql.client.syntax import (
    Pragma,
)
from quorate.sql.entry import Value
from quorate.sql.requests import (
    Rows,
)
from quorate.sql.settings import DEFAULTS


class PragmaRunner:
    """The PRAGMAs of one connection."""

    def __init__(
        self, state: ClientState, control: TransactionControl, statements: StatementRunner
    ) -> None:
        self._state = state
        self._control = control
        self._statements = statements
        self._data_version: tuple[int, Value] = 0, None

    async def run(self, pragma: Pragma, text: str) -> Rows:
        """Carry out a PRAGMA here or on a node."""
        name, value = pragma
        if (answer := await self._answer_here(pragma)) is not None:
            return answer
        if name == "data_version":
            ((position,),) = (
                await self._statements.run(self._state.statement(POSITION), reads=True)
            ).rows
            version, last = self._data_version
            self._data_version = version + (position != last), position
            return self._row(data_version=self._data_version[0])
        if name == "optimize":
            mask = pragmas.optimizations_of(pragma) | pragmas.ALL_TABLES
            asked = self._state.statement(f"PRAGMA optimize({mask | pragmas.DRY_RUN})")
            needed = await self._statements.run(asked, reads=True)
            if not needed.rows or mask & pragmas.DRY_RUN:
                return needed
            text = f"PRAGMA optimize({mask})"
        elif value is not None and name in pragmas.REPORTED:
            text = f"PRAGMA {name}"
        return await self._statements.run(
            self._state.statement(text), reads=not pragmas.writes(pragma)
        )

    async def _answer_here(self, pragma: Pragma) -> Rows | None:
        """Carry out a PRAGMA about what this connection keeps. Return None for the others."""
        name, value = pragma
        if name == "busy_timeout":
            if value is not None:
                self._state.channel.wait = max(pragmas.number_of(value), 0) / 1000
            return self._row(timeout=round(self._state.channel.wait * 1000))
        if name == "wal_checkpoint":
            return self._row(busy=0, log=0, checkpointed=0)  # what is committed is durable
        if name == "defer_foreign_keys":
            if value is None:
                return self._row(defer_foreign_keys=int(self._state.defers_keys))
            await self._control.send_to_node(f"PRAGMA {name} = {int(pragmas.is_on(value))}")
            self._state.defers_keys = pragmas.is_on(value)
        elif value is not None and name in DEFAULTS:
            return self._set(name, value)
        elif not pragmas.does_nothing(pragma):
            return None
        return self._state.no_rows()

    def _set(self, name: str, value: str) -> Rows:
        if name == "analysis_limit":
            if (limit := pragmas.number_of(value)) >= 0:
                self._state.settings = {**self._state.settings, name: limit}
            return self._row(analysis_limit=self._state.settings.get(name, 0))
        if name == "query_only" and self._state.is_read_only and not pragmas.is_on(value):
            raise StatementFailed("attempt to write a readonly database", READONLY)
        # SQLite ignores this one in a transaction, so it counts where a file would have none.
        opened = self._state.transaction
        if name != "foreign_keys" or opened is None or (opened.is_early and not opened.savepoints):
            self._state.settings = {**self._state.settings, name: int(pragmas.is_on(value))}
        return self._state.no_rows()

    def _row(self, **values: int) -> Rows:
        columns = tuple((name, None) for name in values)
        return Rows(columns, [tuple(values.values())], 0, self._state.last_row)
