"""The guide's applications run as they stand, and keep their books through a `kill -9`."""

from __future__ import annotations

import asyncio
import json
import os
import re
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import httpx
import pytest
from fastapi import FastAPI
from sqlalchemy import create_engine, make_url, text
from tests.shared_servers import SharedServers

from quorate import AsyncClient

PAGE = (Path(__file__).parents[2] / "docs/how-to/transactions-web.md").read_text()
PATIENCE = 120


class Payments(ThreadingHTTPServer):
    """A payment service. It takes the money for the first order, and never answers."""

    daemon_threads = True

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.calls: list[tuple[str, str]] = []
        self.charged, self.released = threading.Event(), threading.Event()


class Handler(BaseHTTPRequestHandler):
    server: Payments

    def do_POST(self) -> None:
        order = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        assert self.headers["Authorization"] == "Bearer word"
        self.server.calls.append((self.path, order["amount"]))
        if len(self.server.calls) == 1:
            self.server.charged.set()
            self.server.released.wait(PATIENCE)
            return
        self.send_response(200)
        self.end_headers()
        self.wfile.write(json.dumps({"charge": len(self.server.calls)}).encode())

    def log_message(self, *_: object) -> None:
        pass


@pytest.fixture
def payments() -> Iterator[Payments]:
    with Payments() as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        yield server
        server.released.set()
        server.shutdown()


def place(port: int, order: dict[str, str]) -> httpx.Response:
    """Post an order until the server listens, and no earlier attempt is open."""
    until = time.monotonic() + PATIENCE
    while time.monotonic() < until:
        with suppress(httpx.ConnectError):
            url = f"http://127.0.0.1:{port}/orders"
            answer = httpx.post(url, json=order, timeout=PATIENCE, trust_env=False)
            if answer.status_code != 409:
                return answer
        time.sleep(0.1)
    raise TimeoutError


def free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as probe:
        return probe.getsockname()[1]


@pytest.mark.system
@pytest.mark.slow
@pytest.mark.parametrize(
    ("serve", "module", "table"),
    [
        ("uvicorn orders:app --port {}", "orders", "orders"),
        ("django runserver --noreload {}", "shop.views", "shop_order"),
    ],
    ids=["fastapi", "django"],
)
def test_an_order_is_charged_once_although_the_server_is_killed(
    shared_servers: SharedServers,
    databases: Callable[[str], str],
    payments: Payments,
    tmp_path: Path,
    *,
    serve: str,
    module: str,
    table: str,
) -> None:
    for name, code in re.findall(r"```python\n# (\S+)\n(.*?)```", PAGE, re.DOTALL):
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text(code)
    url = make_url(databases("postgresql+psycopg"))
    environment = {
        **{name: value for name, value in os.environ.items() if "proxy" not in name.lower()},
        "QUORATE_URL": shared_servers.cluster(),
        "DATABASE_URL": url.set(drivername="postgresql+asyncpg").render_as_string(),
        "PGHOST": url.host,
        "PGPORT": str(url.port),
        "PGUSER": url.username,
        "PGDATABASE": url.database,
        "PAYMENTS_URL": f"http://127.0.0.1:{payments.server_port}",
        "PAYMENTS_TOKEN": "Bearer word",
        "SECRET_KEY": "word",
        **({"DJANGO_SETTINGS_MODULE": "settings"} if "django" in serve else {}),
    }
    order = {"id": f"{module}-{os.getpid()}", "amount": "9.50"}
    with ExitStack() as stack:

        def start(command: str) -> subprocess.Popen[bytes]:
            line = [sys.executable, "-m", *command.split()]
            process = stack.enter_context(subprocess.Popen(line, cwd=tmp_path, env=environment))
            stack.callback(process.kill)
            return process

        def place_and_lose_the_answer() -> None:
            with suppress(httpx.TransportError):
                place(port, order)

        if "django" in serve:
            assert start("django migrate --run-syncdb").wait() == 0
        server = start(serve.format(port := free_port()))
        (caller := threading.Thread(target=place_and_lose_the_answer)).start()
        assert payments.charged.wait(PATIENCE)
        server.kill()
        caller.join()
        start(f"quorate transaction work {module}")
        start(serve.format(port := free_port()))
        assert [place(port, order).json() for _ in range(2)] == [{"charge": 3}] * 2
        assert payments.calls == [("/charge", "9.50"), ("/refund", "9.50"), ("/charge", "9.50")]
        engine = create_engine(url)
        with engine.begin() as connection:
            assert connection.scalars(text(f"SELECT id FROM {table}")).all() == [order["id"]]
            connection.execute(text(f"DROP TABLE {table}"))
        engine.dispose()


def test_the_guides_dependency_commits_what_the_endpoint_has_done() -> None:
    (code,) = re.findall(r"```python\n# dependencies.py\n(.*?)```", PAGE, re.DOTALL)
    guide, app = {}, FastAPI()
    exec(compile(code, "dependencies.py", "exec", dont_inherit=True), guide)

    async def place(tx) -> None:
        tx.put("order", "paid")

    place.__annotations__["tx"] = guide["Transaction"]
    app.post("/")(place)

    async def body() -> None:
        customer = httpx.AsyncClient(transport=httpx.ASGITransport(app), base_url="http://shop")
        async with customer, AsyncClient("memory:") as app.state.client:
            assert (await customer.post("/")).is_success
            assert await app.state.client.kv.get("order")

    asyncio.run(body())
