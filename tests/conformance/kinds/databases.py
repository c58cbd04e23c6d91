"""SQL databases."""

from __future__ import annotations

from functools import partial

from tests.conformance.kinds.kind import Kind, on_keys, restoring

from quorate import AsyncClient
from quorate.backup.backups import Backups
from quorate.sql.client.connection import DatabaseConnection

NEW = "CAST('new' AS BLOB)"
REFUSED = f"UPDATE item SET id = iif(value = {NEW}, 1, NULL), value = x'00'"


async def write_database(client: AsyncClient, name: str, value: bytes) -> None:
    await client.database(name).batch(
        [
            "CREATE TABLE IF NOT EXISTS item(id INTEGER PRIMARY KEY, value)",
            ("INSERT OR REPLACE INTO item VALUES (1, ?)", [value]),
        ]
    )


async def hold_database(client: AsyncClient, name: str, value: bytes) -> None:
    async def update(transaction) -> None:
        await transaction.execute("UPDATE item SET value = ?", [value])
        await transaction.execute("SELECT value FROM item")

    await client.database(name).run(update)


async def read_database(client: AsyncClient, name: str) -> bytes | None:
    database = client.database(name)
    if not list(await database.execute("SELECT 1 FROM sqlite_schema WHERE name = 'item'")):
        return None
    return (await database.execute("SELECT value FROM item")).scalar()


async def scan_database(client: AsyncClient, name: str) -> object:
    return [row async for row in client.database(name).stream("SELECT value FROM item")]


async def drop_database(client: AsyncClient, name: str) -> None:
    await client.database(name).drop()


async def execute(text: str, client: AsyncClient, name: str) -> None:
    await client.database(name).execute(text)


async def run_on_connection(client: AsyncClient, name: str) -> None:
    await DatabaseConnection(client.database(name)).run(REFUSED)


async def list_databases(client: AsyncClient) -> list[str]:
    return [each.name for each in await client.databases()]


DATABASE = Kind(
    "database",
    write_database,
    read_database,
    scan_database,
    drop_database,
    list_databases,
    partial(on_keys, "databases/"),
    "databases",
    restoring(Backups.restore_database),
    {
        "empty delete": partial(execute, f"DELETE FROM item WHERE value = {NEW}"),
        "refused update": partial(execute, REFUSED),
        "update after WITH": partial(execute, f"WITH t AS (SELECT 1) {REFUSED}"),
        "driver's update": run_on_connection,
    },
    hold_database,
    lambda client, name, force: client.database(name).recover(force=force),
    largest_bytes=15 * 1024 * 1024,
)
