"""Stores of a test's own, and the clean-up that a copy must not do."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from uuid import uuid4

from sqlalchemy import create_engine, text
from tests.files.objects.places import collect
from tests.shared_servers import SharedServers

from quorate import AsyncClient


def replace_and_collect(url: str, place: str) -> int:
    """Replace the file, and return how many objects the store's collector deletes."""

    async def main() -> int:
        async with AsyncClient(url, files=f"{place}?collect=no") as client:
            await client.files.write("invoices/1", b"a smoke test")
        async with AsyncClient(url, files=f"{place}?collect=no") as client:
            return await collect(client)

    return asyncio.run(main())


@contextmanager
def own_database(shared_servers: SharedServers) -> Iterator[str]:
    """Yield the URL of a new database in the shared PostgreSQL."""
    server, name = shared_servers.postgresql(), f"own_{uuid4().hex}"
    engine = create_engine(f"postgresql+psycopg://{server}", isolation_level="AUTOCOMMIT")
    with engine.connect() as connection:
        connection.execute(text(f"CREATE DATABASE {name}"))
    engine.dispose()
    yield f"postgresql://{server.rpartition('/')[0]}/{name}"
