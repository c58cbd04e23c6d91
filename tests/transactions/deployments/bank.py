"""A bank on FastAPI, with its books in two databases. The variable BANK has its settings."""

import asyncio
import json
import os
from contextlib import asynccontextmanager

from fastapi import FastAPI
from fastapi.responses import JSONResponse
from sqlalchemy import create_engine, text
from sqlalchemy.ext.asyncio import create_async_engine

import quorate

SETTINGS = json.loads(os.environ["BANK"])
LOCKS = {
    "row": "UPDATE account SET balance = balance WHERE id = 0",
    "for update": "SELECT * FROM account WHERE id = 0 FOR UPDATE",
    "advisory": "SELECT pg_advisory_xact_lock(1)",
    "table": "LOCK TABLE account IN EXCLUSIVE MODE",
}
TENANT = "SET LOCAL ROLE tenant"
WHO = "SELECT current_user"


def engine_for(name: str):
    create = create_async_engine if SETTINGS["is_async"] else create_engine
    options = SETTINGS["engines"][name]
    made = create(**options)
    return made.execution_options(quorate_name=name, **SETTINGS["copy_options"].get(name, {}))


bank, shop, forum = ENGINES = [engine_for(name) for name in ("bank", "shop", "forum")]


def transfer(number: int, account: int, amount: int):
    """Move money from the bank to the shop. Like all work, it gives engines and statements."""
    yield bank, WHO
    if SETTINGS["as_tenant"]:
        yield bank, TENANT
    for engine, change in ((bank, -amount), (shop, amount)):
        yield engine, f"UPDATE account SET balance = balance + {change} WHERE id = {account}"
        yield engine, f"INSERT INTO entry VALUES ({number}, {account}, {change})"


def invoice(_number: int, lock: str):
    """Take the next number from the store, which only a lock in the bank keeps from others."""
    yield bank, LOCKS[lock]
    yield None, "invoices"


def register(_number: int, name: str, first: str):
    """Take a name in two databases, which check that it is free only when they prepare."""
    for engine in (bank, forum) if first == "bank" else (forum, bank):
        yield engine, f"INSERT INTO member VALUES ('{name}')"
        yield engine, "SELECT pg_sleep(0.3)"


WORK = {each.__name__: each for each in (transfer, invoice, register)}


class WrongUser(Exception):  # noqa: N818
    pass


def check(statement: str, result) -> None:
    if statement == WHO and result.scalar() != "app":
        raise WrongUser


def failure(error: Exception) -> JSONResponse:
    return JSONResponse(f"{type(error).__name__}: {error}"[:300], 503)


async def serve_async(work: str, number: int, arguments: list[int | str]):
    client = app.state.client
    try:
        async with client.transaction(timeout=SETTINGS["timeout"], keep=3600) as tx:
            for engine, statement in WORK[work](number, *arguments):
                if engine is None:
                    tx.put(statement, str(int((await client.kv.get(statement)).value) + 1))
                else:
                    check(statement, await (await tx.enlist(engine)).execute(text(statement)))
            tx.put(f"done/{work}/{number}", tx.id)
    except Exception as error:  # noqa: BLE001
        return failure(error)


def serve_blocking(work: str, number: int, arguments: list[int | str]):
    client = app.state.client
    try:
        with client.transaction(timeout=SETTINGS["timeout"], keep=3600) as tx:
            for engine, statement in WORK[work](number, *arguments):
                if engine is None:
                    tx.put(statement, str(int(client.kv.get(statement).value) + 1))
                else:
                    check(statement, tx.enlist(engine).execute(text(statement)))
            tx.put(f"done/{work}/{number}", tx.id)
    except Exception as error:  # noqa: BLE001
        return failure(error)


@asynccontextmanager
async def lifespan(app: FastAPI):
    if SETTINGS["is_async"]:
        async with quorate.AsyncClient() as app.state.client:
            yield
    else:
        app.state.client = await asyncio.to_thread(quorate.Client)
        yield
        await asyncio.to_thread(app.state.client.close)


app = FastAPI(lifespan=lifespan)
app.post("/{work}/{number}")(serve_async if SETTINGS["is_async"] else serve_blocking)
