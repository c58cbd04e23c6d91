"""A transaction in a dependency of FastAPI is joined and fails the request, or it is refused."""

import asyncio
from contextlib import asynccontextmanager, contextmanager

import httpx
import pytest
from fastapi import Depends, FastAPI, HTTPException

from quorate import AsyncClient, Client
from quorate.errors import InvalidRequest, TransactionConflict
from quorate.store.compare import version


async def post(endpoint, *dependencies, raises=True) -> int:
    app = FastAPI(dependencies=dependencies)
    app.post("/")(endpoint)
    transport = httpx.ASGITransport(app, raise_app_exceptions=raises)
    async with httpx.AsyncClient(transport=transport, base_url="http://shop") as customer:
        return (await customer.post("/")).status_code


@pytest.mark.slow
def test_a_dependency_of_the_scope_function_is_joined_and_decides_the_answer() -> None:
    async def body() -> None:
        async def transaction():
            async with client.transaction() as tx:
                yield tx

        async def order(*, conflicts: bool = False) -> None:
            async with client.transaction() as inner:
                inner.put("order", "paid")
                inner.require(version("stock") == int(conflicts))

        async def sold_out() -> None:
            await order()
            raise HTTPException(409)

        async def conflict() -> None:
            await order(conflicts=True)

        scoped = Depends(transaction, scope="function")
        async with AsyncClient("memory:") as client:
            assert await post(sold_out, scoped) == 409
            assert await post(conflict, scoped, raises=False) == 500
            with pytest.raises(TransactionConflict):
                await post(conflict, scoped)
            assert await client.kv.get("order") is None
            assert await post(order, scoped) == 200
            assert await client.kv.get("order") is not None

    asyncio.run(body())


def test_a_dependency_that_would_commit_after_the_answer_is_refused() -> None:
    async def body() -> None:
        async def plain():
            async with client.transaction() as tx:
                yield tx

        async def wrapped():
            async with asynccontextmanager(plain)() as tx:
                yield tx

        async with AsyncClient("memory:") as client:
            for dependency in (plain, wrapped):
                with pytest.raises(InvalidRequest, match="after the response"):
                    await post(lambda: None, Depends(dependency))

    asyncio.run(body())


@pytest.mark.parametrize("scope", ["request", "function"])
def test_a_blocking_dependency_is_refused_since_nothing_would_join_it(scope) -> None:
    def plain():
        with client.transaction() as tx:
            yield tx

    def wrapped():
        with contextmanager(plain)() as tx:
            yield tx

    with Client("memory:") as client:
        for dependency in (plain, wrapped):
            with pytest.raises(InvalidRequest, match="would not join"):
                asyncio.run(post(lambda: None, Depends(dependency, scope=scope)))


def test_transactions_that_end_before_the_yield_or_in_the_endpoint_are_accepted() -> None:
    @contextmanager
    def transaction():
        with client.transaction() as tx:
            yield tx

    def visit():
        with transaction() as tx:
            tx.put("visit", "1")
        yield

    def order() -> None:
        with transaction() as tx:
            tx.put("order", "1")

    with Client("memory:") as client:
        assert asyncio.run(post(order, Depends(visit))) == 200
        assert all(client.kv.get(key) for key in ("visit", "order"))
