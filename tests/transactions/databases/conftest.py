"""Engines for the databases of the tests."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import cache
from typing import Any
from uuid import uuid4

import pytest
from sqlalchemy import create_engine
from sqlalchemy.ext.asyncio import create_async_engine

from quorate.transactions.databases.connections import AnyEngine

ASYNC_DRIVERS = ("postgresql+asyncpg", "mysql+aiomysql", "mysql+asyncmy", "sqlite+aiosqlite")

IN_SHORT = ("asyncpg", "pymysql", "sqlite")
"""One driver of each database, which `make check` tries. `make proof` tries all."""


def in_short(names: Iterable[str]) -> list[Any]:
    """Return drivers as parameters of tests."""
    return [
        name if name in IN_SHORT else pytest.param(name, marks=pytest.mark.soak) for name in names
    ]


@pytest.fixture(scope="module")
def own_databases(
    request: pytest.FixtureRequest, databases: Callable[[str], str]
) -> Callable[[str], str]:
    """Like `databases`, for a module whose tables and triggers no other module may meet."""

    @cache
    def url(driver: str) -> str:
        engine = create_engine(databases(driver), isolation_level="AUTOCOMMIT")
        name = f"{engine.url.database}_{request.path.stem}_{uuid4().hex[:8]}"
        with engine.connect() as connection:
            connection.exec_driver_sql(f"CREATE DATABASE {name}")
        engine.dispose()
        return engine.url.set(database=name).render_as_string(hide_password=False)

    return url


def engine_for(url: str, *, is_async: bool = False) -> AnyEngine:
    """Return an engine of the kind that the driver needs."""
    if is_async or url.startswith(ASYNC_DRIVERS):
        return create_async_engine(url)
    return create_engine(url)
