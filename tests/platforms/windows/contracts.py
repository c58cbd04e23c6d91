"""The Store's contract, on the default event loop of Windows."""

from __future__ import annotations

from contextlib import asynccontextmanager

from tests.platforms.windows.engines import CLUSTER, POSTGRESQL, URLS

from quorate import AsyncClient
from quorate.testing.contract import StoreContract


class TestMemory(StoreContract):
    url = URLS["memory"]

    @asynccontextmanager
    async def open(self):
        async with AsyncClient(self.url) as client:
            yield client.store


class TestCluster(TestMemory):
    __test__, url = bool(CLUSTER), CLUSTER


class TestPostgreSql(TestMemory):
    __test__, url = bool(POSTGRESQL), URLS["postgresql"]
