"""Connects a command to the cluster that its options name, and logs in."""

from __future__ import annotations

import argparse
import asyncio
import getpass
import os
import signal
import sys
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final

from quorate.cli.options import tls_of
from quorate.client.async_client import AsyncClient
from quorate.client.engine_table import need_store
from quorate.engines.cluster import ClusterStore
from quorate.errors import UnsupportedByEngine
from quorate.platforms import loops, signals
from quorate.store.credentials import Credentials

READING: Final = (
    *("compact", "get", "list", "members", "range", "scan", "stats", "status"),
    *("save", "size", "failed", "ls", "cat", "du", "read", "groups", "check"),
    *("info", "queues", "schedules"),
)
"""The commands that only read. `watch` may wait for a store that is still to come."""


def credentials_of(arguments: argparse.Namespace) -> Credentials | None:
    """Return the login that the options name; ask for a missing password."""
    if not arguments.user:
        return None
    name, colon, password = arguments.user.partition(":")
    if not colon:
        password = os.environ.get("QUORATE_PASSWORD") or getpass.getpass(f"password of {name}: ")
    return Credentials(user=name, password=password)


def cluster_store(client: AsyncClient, what: str) -> ClusterStore:
    """Return the client's cluster. Raises UnsupportedByEngine if the engine has no `what`."""
    if not isinstance(client.store, ClusterStore):
        raise UnsupportedByEngine(f"{client.url} is not a cluster: only quorate:// supports {what}")
    return client.store


def with_client[Result](
    arguments: argparse.Namespace, body: Callable[[AsyncClient], Awaitable[Result]]
) -> Result:
    """Run `body` with a client of the cluster that the options name.

    SIGTERM and SIGHUP cancel it, so that nothing stays claimed.
    """
    if getattr(arguments, "command", "") in READING:
        need_store(arguments.url)
    credentials = credentials_of(arguments)

    async def call() -> Result:
        async with AsyncClient(
            arguments.url,
            tls=tls_of(arguments),
            credentials=credentials,
            timeout=arguments.timeout,
            files=getattr(arguments, "files_url", None),
            maps=getattr(arguments, "maps_url", None),
        ) as client:
            return await body(client)

    return run_until_signal(call)


def run_until_signal[Result](body: Callable[[], Awaitable[Result]]) -> Result:
    """Run `body` in a new event loop. SIGTERM and SIGHUP cancel it, and then end the process.

    On Windows, Ctrl-Break does.
    """
    received: list[int] = []

    async def call() -> Result:
        task = asyncio.current_task()
        assert task is not None
        for number in signals.named("SIGTERM", "SIGHUP", "SIGBREAK"):
            if signal.getsignal(number) is not signal.SIG_IGN:
                signals.handle(number, partial(stop, number, task))
        return await body()

    def stop(number: int, task: asyncio.Task[object]) -> None:
        received.append(number)
        task.cancel()

    with asyncio.Runner(loop_factory=loops.new_event_loop) as runner:
        try:
            return runner.run(call())
        except asyncio.CancelledError:
            # As if the signal had ended the process.
            sys.exit(128 + (received[0] if received else signal.SIGTERM))
