"""A gateway for tests, in a thread of this process, and boto3 clients of it."""

from __future__ import annotations

import asyncio
import socket
import threading
from collections.abc import AsyncIterator, Callable, Coroutine, Iterator
from contextlib import asynccontextmanager, contextmanager
from functools import partial
from typing import Any, Final, NamedTuple

import boto3
from botocore.config import Config

import quorate
from quorate.files.client.files import Files
from quorate.gateways.s3.application import Caller
from quorate.gateways.s3.server import serve

USER: Final = "ann"
DOMAIN: Final = "s3.example.test"


class OneUser:
    """Takes every request for that of one user. With a secret, it must be signed."""

    def __init__(self, files: Files, secret: str | None = None) -> None:
        self._files = files
        self._secret = secret

    @asynccontextmanager
    async def visit(self, access_key: str) -> AsyncIterator[Caller]:
        del access_key
        yield Caller(USER, self._files, self._secret)

    async def close(self) -> None:
        """The client is closed by who has opened it."""


class Served(NamedTuple):
    """A running gateway, and the files behind it."""

    address: str
    files: Files
    loop: asyncio.AbstractEventLoop

    def run[T](self, coroutine: Coroutine[Any, Any, T]) -> T:
        """Wait for something that uses the files."""
        return asyncio.run_coroutine_threadsafe(coroutine, self.loop).result(60)


@contextmanager
def running_gateway(url: str = "memory:", secret: str | None = None) -> Iterator[str]:
    """Run a gateway to a store, and give its address."""
    with serving(url, secret) as served:
        yield served.address


@contextmanager
def serving(url: str = "memory:", secret: str | None = None) -> Iterator[Served]:
    """Run a gateway to a store."""
    started: list[Served] = []
    ending: list[Callable[[], object]] = []
    ready = threading.Event()

    async def run() -> None:
        stop = asyncio.Event()
        ending.append(partial(asyncio.get_running_loop().call_soon_threadsafe, stop.set))
        async with quorate.AsyncClient(url) as client:
            listener = socket.create_server(("127.0.0.1", 0))
            runner = await serve([listener], OneUser(client.files, secret), domains=[DOMAIN])
            address = f"http://127.0.0.1:{listener.getsockname()[1]}"
            started.append(Served(address, client.files, asyncio.get_running_loop()))
            ready.set()
            await stop.wait()
            await runner.cleanup()

    thread = threading.Thread(target=lambda: asyncio.run(run()))
    thread.start()
    assert ready.wait(60)
    try:
        yield started[0]
    finally:
        ending[0]()
        thread.join()


def client_of(
    address: str,
    *,
    access_key: str = "AKANN",
    secret: str = "any",
    verify: str | None = None,
    **settings: Any,
) -> Any:
    """Return a boto3 client with its default settings, but without retries."""
    return boto3.client(
        "s3",
        endpoint_url=address,
        aws_access_key_id=access_key,
        aws_secret_access_key=secret,
        region_name="us-east-1",
        verify=verify,
        config=Config(retries={"total_max_attempts": 1}, **settings),
    )
