"""SQL databases: which there are, their tables, and a box for statements."""

from __future__ import annotations

import time
from contextlib import aclosing
from dataclasses import asdict
from typing import Any, ClassVar, Final

from quorate.client.async_client import AsyncClient
from quorate.errors import InvalidRequest
from quorate.gateways.console.calls import Call, told
from quorate.node.monitoring.timeline import Timeline
from quorate.sql.client.legacy import is_write_in_stream
from quorate.sql.client.result import Result

ROWS_MAX: Final = 1000
"""How many rows of a result the page shows."""
TEXT_MAX: Final = 2000
"""How many characters of a value it shows."""
SECONDS: Final = 30.0
"""How long a query may take."""


class ListDatabases(Call, frozen=True):
    """Return all databases."""

    fresh: ClassVar[float] = 1.0

    async def run(self, client: AsyncClient, timeline: Timeline) -> Any:  # noqa: ARG002  for others
        """Return their names, nodes, leaders and sizes."""
        return [asdict(each) for each in await client.list_databases()]


class DropDatabase(Call, frozen=True):
    """Delete a database."""

    database: str

    async def run(self, client: AsyncClient, timeline: Timeline) -> Any:  # noqa: ARG002  for others
        """Return whether it existed."""
        return await client.database(self.database).drop()


class ListTables(Call, frozen=True):
    """Return the tables and views of a database."""

    database: str

    async def run(self, client: AsyncClient, timeline: Timeline) -> Any:  # noqa: ARG002  for others
        """Return each with the statement that created it."""
        found = await client.database(self.database).execute(
            "SELECT name, type, sql FROM sqlite_schema WHERE type IN ('table', 'view') "
            "AND name NOT LIKE 'sqlite\\_%' ESCAPE '\\' ORDER BY name"
        )
        return [{"name": name, "type": kind, "sql": sql} for name, kind, sql in found]


class RunSql(Call, frozen=True):
    """Run one statement, or show how SQLite would run it."""

    database: str
    sql: str
    explain: bool = False

    async def run(self, client: AsyncClient, timeline: Timeline) -> Any:  # noqa: ARG002  for others
        """Return the first 1,000 rows, and what was changed. Raises StatementFailed."""
        if not self.sql.strip():
            raise InvalidRequest("write a statement first")
        database = client.database(self.database)
        begun = time.monotonic()
        sql = f"EXPLAIN QUERY PLAN {self.sql}" if self.explain else self.sql
        rows: list[Any] = []
        more = False
        try:
            async with aclosing(database.batches(sql, timeout=SECONDS)) as batches:
                async for result in batches:
                    rows += result
                    if len(rows) > ROWS_MAX:
                        more = True
                        break
        except InvalidRequest as error:
            if not is_write_in_stream(error):
                raise
            result = await database.execute(self.sql)
            rows = list(result)
        return {**_answer(result, rows), "more": more, "seconds": time.monotonic() - begun}


def _answer(result: Result, rows: list[Any]) -> dict[str, Any]:
    return {
        "columns": result.columns,
        "rows": [[_cell(value) for value in row] for row in rows[:ROWS_MAX]],
        "changed": result.rowcount if result.rowcount >= 0 else None,
    }


def _cell(value: Any) -> Any:
    if isinstance(value, bytes):
        return {"bytes": len(value), "hex": value[:32].hex()}
    if isinstance(value, str) and len(value) > TEXT_MAX:
        return f"{value[:TEXT_MAX]}…"
    return told(value)
