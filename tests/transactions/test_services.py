"""Services take part in transactions over HTTP, in Python and in other languages."""

from __future__ import annotations

import asyncio
import json
import shutil
import subprocess
import threading
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import celery
import grpc
import httpx
import pytest
import uvicorn
from fastapi import FastAPI
from sqlalchemy import Connection, Engine, create_engine, text

from quorate import Client
from quorate.errors import ServiceRefused
from quorate.transactions import Operation, current_call
from quorate.transactions.call import Call
from quorate.transactions.celery import follow
from quorate.transactions.grpc import ASYNC_CLIENT, CLIENT, ServerInterceptor
from quorate.transactions.headers import (
    TransactionMiddleware,
    WsgiTransactionMiddleware,
    transaction_auth,
)
from quorate.transactions.participant import participant
from quorate.transactions.steps.caller import entered

pytestmark = pytest.mark.peer

CALL = Call("0123", 4, Operation.UNDO)


@pytest.fixture
def seats() -> Iterator[str]:
    """The URL of a service in Node.js."""
    node = shutil.which("node")
    if node is None:
        pytest.skip("Node.js is not installed: run `make peers`")
    line = [node, str(Path(__file__).parent / "seats.js")]
    with subprocess.Popen(line, stdout=subprocess.PIPE, text=True) as service:
        assert service.stdout is not None
        yield f"http://127.0.0.1:{service.stdout.readline().strip()}"
        service.kill()


def get(url: str) -> Any:
    with urllib.request.urlopen(url) as answer:
        return json.load(answer)


def test_a_service_in_another_language_takes_part(seats: str) -> None:
    with Client("memory:") as client:
        with client.transaction() as tx:
            found = tx.run(seats, {"customer": "kim"}, confirm=seats, undo=seats)
            assert found == {"seat": 7}
            assert get(seats) == {"kim": "reserved"}
        assert get(seats) == {"kim": "taken"}
        with pytest.raises(ServiceRefused, match="sold out"), client.transaction() as tx:
            tx.run(seats, {"customer": "lee"}, confirm=seats, undo=seats)
            tx.run(seats, {"customer": "nobody"}, confirm=seats, undo=seats)
        assert get(seats) == {"kim": "taken"}


@pytest.fixture
def engine(tmp_path: Path) -> Iterator[Engine]:
    engine = create_engine(f"sqlite:///{tmp_path}/rooms")
    with engine.begin() as connection:
        connection.execute(text("CREATE TABLE room (guest TEXT)"))
    yield engine
    engine.dispose()


def guests(engine: Engine) -> list[str]:
    with engine.connect() as connection:
        return list(connection.execute(text("SELECT guest FROM room")).scalars())


@pytest.fixture
def rooms(engine: Engine) -> Iterator[str]:
    """The URL of a service in Python, whose function joins by a decorator."""

    def leave(connection: Connection, order: dict[str, str]) -> None:
        connection.execute(text("DELETE FROM room WHERE guest = :guest"), order)

    @participant(engine, undo=leave)
    def book(connection: Connection, order: dict[str, str]) -> dict[str, int]:
        connection.execute(text("INSERT INTO room VALUES (:guest)"), order)
        return {"room": len(guests(engine)) + 1}

    app = FastAPI()
    app.add_middleware(TransactionMiddleware)

    @app.post("/rooms")
    def rooms(order: dict[str, str]) -> dict[str, int] | None:
        found: dict[str, int] | None = book(order)
        return found

    server = uvicorn.Server(uvicorn.Config(app, port=0, log_level="error"))
    thread = threading.Thread(target=server.run)
    thread.start()
    while not server.started:
        thread.join(0.01)
    port = server.servers[0].sockets[0].getsockname()[1]
    yield f"http://127.0.0.1:{port}/rooms"
    server.should_exit = True
    thread.join()


def test_a_function_joins_by_a_decorator(rooms: str, engine: Engine) -> None:
    with Client("memory:") as client:
        with client.transaction() as tx:
            assert tx.run(rooms, {"guest": "kim"}, undo=rooms) == {"room": 1}
        with pytest.raises(ValueError, match="no"), client.transaction() as tx:
            tx.run(rooms, {"guest": "lee"}, undo=rooms)
            assert guests(engine) == ["kim", "lee"]
            raise ValueError("no")
    assert guests(engine) == ["kim"]


def test_a_repeated_call_gets_the_first_answer(rooms: str, engine: Engine) -> None:
    for _ in range(2):
        with entered(Call("0123", 1, Operation.ACT)):
            answer = httpx.post(rooms, json={"guest": "kim"}, auth=transaction_auth)
        assert answer.json() == {"room": 1}
    assert guests(engine) == ["kim"]
    with entered(Call("0123", 2, Operation.UNDO)):
        httpx.post(rooms, json={"guest": "kim"}, auth=transaction_auth)
    with entered(Call("0123", 2, Operation.ACT)):  # late
        late = httpx.post(rooms, json={"guest": "kim"}, auth=transaction_auth)
    assert (late.status_code, "already undone" in late.text) == (409, True)
    assert guests(engine) == ["kim"]


def test_headers_that_are_incomplete_are_refused(rooms: str) -> None:
    answer = httpx.post(rooms, json={"guest": "kim"}, headers={"Quorate-Part": "1"})
    assert answer.status_code == 400
    assert "Quorate-Transaction" in answer.text


def test_wsgi_applications_know_the_call() -> None:
    def app(_: dict[str, Any], start_response: Any) -> list[bytes]:
        start_response("200 OK", [])
        return [current_call().key.encode()]

    transport = httpx.WSGITransport(WsgiTransactionMiddleware(app))
    with httpx.Client(transport=transport) as browser, entered(CALL):
        answer = browser.get("http://service/", auth=transaction_auth)
    assert answer.text.startswith(f"{CALL.key}/")


def test_grpc_servers_know_the_call() -> None:
    def answer(_: bytes, context: grpc.ServicerContext) -> bytes:  # noqa: ARG001
        return current_call().key.encode()

    from concurrent.futures import ThreadPoolExecutor

    methods: dict[str, Any] = {"Key": grpc.unary_unary_rpc_method_handler(answer)}
    server = grpc.server(ThreadPoolExecutor(1), interceptors=[ServerInterceptor()])
    server.add_generic_rpc_handlers([grpc.method_handlers_generic_handler("Calls", methods)])
    port = server.add_insecure_port("127.0.0.1:0")
    server.start()
    with grpc.insecure_channel(f"127.0.0.1:{port}") as channel:
        ask: Any = grpc.intercept_channel(channel, CLIENT).unary_unary("/Calls/Key")
        with entered(CALL):
            assert ask(b"").decode().startswith(f"{CALL.key}/")
    server.stop(None)


def test_tasks_of_celery_know_the_call_and_an_equal_one_is_refused(tmp_path: Path) -> None:
    from celery.contrib.testing.worker import start_worker

    follow()
    app = celery.Celery("tasks", broker="memory://", backend="cache+memory://")

    def call_key() -> str:
        return current_call().key

    engine = create_engine(f"sqlite:///{tmp_path}/lines")

    def add_line(*_: object) -> int:
        return 7

    key, add = app.task(call_key), app.task(participant(engine)(add_line))
    with start_worker(app, perform_ping_check=False), entered(CALL):
        assert key.delay().get(timeout=20).startswith(f"{CALL.key}/")
        with entered(Call("t", 1, Operation.ACT)):
            first, second = add.delay(), add.delay()
        assert first.get(timeout=20, interval=0.01) == 7
        assert "equal arguments" in str(second.get(timeout=20, interval=0.01, propagate=False))
    engine.dispose()


def test_async_functions_join_with_async_engines(tmp_path: Path) -> None:
    from sqlalchemy.ext.asyncio import AsyncConnection, create_async_engine

    engine = create_async_engine(f"sqlite+aiosqlite:///{tmp_path}/rooms")

    @participant(engine)
    async def count(connection: AsyncConnection) -> int:
        await connection.execute(text("CREATE TABLE IF NOT EXISTS t (x)"))
        await connection.execute(text("INSERT INTO t VALUES (1)"))
        return int((await connection.execute(text("SELECT count(*) FROM t"))).scalar_one())

    async def body() -> None:
        for _ in range(2):
            with entered(Call("0123", 1, Operation.ACT)):
                assert await count() == 1
        assert await count() == 2
        await engine.dispose()

    asyncio.run(body())


def test_a_participant_refuses_the_second_of_two_equal_grpc_requests(tmp_path: Path) -> None:
    from concurrent.futures import ThreadPoolExecutor

    engine = create_engine(f"sqlite:///{tmp_path}/lines")
    add = participant(engine)(lambda *_: None)
    methods: dict[str, Any] = {
        "Add": grpc.unary_unary_rpc_method_handler(lambda *_: add() or b""),
        "Poll": grpc.unary_unary_rpc_method_handler(lambda *_: b""),
    }
    server = grpc.server(ThreadPoolExecutor(1), interceptors=[ServerInterceptor()])
    server.add_generic_rpc_handlers([grpc.method_handlers_generic_handler("Lines", methods)])
    address = f"127.0.0.1:{server.add_insecure_port('127.0.0.1:0')}"
    server.start()

    async def ask_twice() -> None:
        async with grpc.aio.insecure_channel(address, interceptors=ASYNC_CLIENT) as channel:
            with entered(Call("async", 1, Operation.ACT)):
                await channel.unary_unary("/Lines/Add")(b"")
                await channel.unary_unary("/Lines/Add")(b"")

    with grpc.insecure_channel(address) as channel, entered(Call("t", 1, Operation.ACT)):
        method = grpc.intercept_channel(channel, CLIENT).unary_unary
        for name in ("Poll", "Poll", "Add"):
            method(f"/Lines/{name}")(b"")
        with pytest.raises(grpc.RpcError, match="equal arguments"):
            method("/Lines/Add")(b"")
    with pytest.raises(grpc.RpcError, match="equal arguments"):
        asyncio.run(ask_twice())
    server.stop(None)
    engine.dispose()
