"""What a step that is a URL sends, and which answers count as success."""

from __future__ import annotations

import asyncio
import json
import threading
import traceback
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime, timedelta, timezone
from decimal import Decimal
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from itertools import count
from typing import Any, NamedTuple
from urllib.parse import parse_qs, urlsplit

import aiohttp
import httpx
import pytest
import requests
from pydantic import BaseModel, Field

from quorate import Client
from quorate.errors import InvalidRequest, ServiceFailed, ServiceRefused
from quorate.transactions import Call, Operation, Service
from quorate.transactions.headers import transaction_auth, transaction_client_middleware
from quorate.transactions.steps.caller import entered


class Got(NamedTuple):
    method: str
    path: str
    token: str | None
    body: Any


class Server(ThreadingHTTPServer):
    """Answers with the status, the location and the type that a request's query names."""

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.got: list[Got] = []
        self.url = f"http://127.0.0.1:{self.server_port}"


class Handler(BaseHTTPRequestHandler):
    server: Server

    def do_POST(self) -> None:
        url, body = urlsplit(self.path), self.rfile.read(int(self.headers["Content-Length"] or 0))
        token = self.headers["Authorization"]
        self.server.got.append(Got(self.command, url.path, token, json.loads(body or "null")))
        wanted = {name: value for name, (value,) in parse_qs(url.query).items()}
        self.send_response(int(wanted.get("status", 200)))
        self.send_header("Location", wanted.get("to", "/moved"))
        self.send_header("Content-Type", wanted.get("type", "application/json"))
        self.end_headers()
        self.wfile.write(b"OK" if "type" in wanted else b"" if "status" in wanted else b"7")

    do_GET = do_POST  # noqa: N815  as the base class wants it

    def log_message(self, *_: object) -> None:
        pass


@pytest.fixture
def server() -> Iterator[Server]:
    with Server() as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        yield server
        server.shutdown()


@pytest.fixture
def client() -> Iterator[Client]:
    with Client("memory:") as client:
        yield client


@pytest.mark.parametrize("status", [300, 301, 302, 303, 304])
def test_a_redirect_that_drops_the_post_is_no_success(client, server, status: int) -> None:
    with (
        pytest.raises((ServiceRefused, ServiceFailed), match="redirect"),
        client.transaction() as tx,
    ):
        tx.run(f"{server.url}/a?status={status}", 1)
    assert {got.path for got in server.got} == {"/a"}


@pytest.mark.parametrize("status", [307, 308])
def test_a_redirect_that_keeps_the_post_is_followed(client, server, status: int) -> None:
    client.transactions.add(Service(f"{server.url}/a", headers={"Authorization": "secret"}))
    with client.transaction() as tx:
        assert tx.run(f"{server.url}/a?status={status}&to=/ab", 1) == 7
    assert server.got == [Got("POST", "/a", "secret", 1), Got("POST", "/ab", None, 1)]


def test_text_is_a_result_but_a_page_is_not(client, server) -> None:
    with pytest.raises(ServiceFailed, match="no valid answer"), client.transaction() as tx:
        assert tx.run(f"{server.url}?type=text/plain", undo=f"{server.url}?type=text/html") == "OK"
        tx.run(f"{server.url}?type=text/html")
    assert client.transactions.unfinished() == []


def test_a_token_is_made_for_each_request_and_never_stored(client, server) -> None:
    numbers = count()
    seats = Service(server.url, headers=lambda: {"Authorization": f"Bearer {next(numbers)}"})
    client.transactions.add(seats)
    with suppress(LookupError), client.transaction() as tx:
        tx.run(seats / "reserve", undo=seats / "release")
        assert "Bearer" not in repr(
            client.kv.range("quorate.transactions/", "quorate.transactions0")
        )
        raise LookupError
    assert [got.token for got in server.got] == ["Bearer 0", "Bearer 1"]


class Price(BaseModel):
    net_amount: Decimal = Field(alias="netAmount")


@dataclass
class Order:
    price: Price
    at: datetime


def test_action_and_undo_get_the_same_json(client, server) -> None:
    order = Order(
        Price(netAmount="9.50"), datetime(2030, 1, 2, tzinfo=timezone(timedelta(hours=2)))
    )
    with suppress(LookupError), client.transaction() as tx:
        tx.run(server.url, order, undo=server.url)
        raise LookupError
    expected = {"price": {"netAmount": "9.50"}, "at": "2030-01-02T00:00:00+02:00"}
    assert [got.body for got in server.got] == [expected] * 2


@pytest.mark.parametrize("arguments", [(float("nan"),), (object(),), (1, 2)])
def test_what_is_no_json_is_refused_before_anything_is_sent(client, server, arguments) -> None:
    with client.transaction() as tx:
        with pytest.raises(InvalidRequest):
            tx.send(server.url, *arguments)
        with pytest.raises(InvalidRequest):
            tx.run(server.url, *arguments, undo=server.url)
    assert (server.got, client.transactions.unfinished()) == ([], [])


@pytest.mark.parametrize("rest", ["/?status=400&key=", "/?type=text/html&key=", "0000/?key="])
def test_errors_show_no_password_and_no_query(client, server, rest: str) -> None:
    secret = "made-up-word"
    url = server.url.replace("//", f"//shop:{secret}@") + rest + secret
    with pytest.raises((ServiceRefused, ServiceFailed)) as caught, client.transaction() as tx:
        tx.run(url)
    assert secret not in "".join(traceback.format_exception(caught.value))


@pytest.mark.slow
@pytest.mark.parametrize("library", ["httpx", "async httpx", "requests", "aiohttp"])
def test_a_request_that_equals_a_successful_one_is_refused(server, library: str) -> None:
    async def send(method: str, url: str) -> None:
        if library == "aiohttp":
            async with aiohttp.ClientSession(middlewares=[transaction_client_middleware]) as own:
                (await own.request(method, url, json=1)).close()
        elif library == "async httpx":
            async with httpx.AsyncClient(auth=transaction_auth, verify=False) as own:
                await own.request(method, url, json=1)
        else:
            module = httpx if library == "httpx" else requests
            module.request(method, url, json=1, auth=transaction_auth, verify=False, timeout=60)

    with entered(Call("t", 1, Operation.ACT)):
        for method, query in [("GET", ""), ("POST", "?status=503")] * 2 + [("POST", "")]:
            asyncio.run(send(method, f"{server.url}/line{query}"))
        with pytest.raises(InvalidRequest, match="two equal requests"):
            asyncio.run(send("POST", f"{server.url}/line"))
    assert len(server.got) == 5
