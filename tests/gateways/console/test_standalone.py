"""`quorate console` serves the console without a node, and only to this machine's own pages."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

import aiohttp
import pytest
from tests.cli.commands import here
from tests.tasks.failures import bounces

import quorate
from quorate.gateways.console.standalone import serving

from .test_access import Socket

pytestmark = [pytest.mark.system, pytest.mark.slow]


Use = Callable[[quorate.AsyncClient, aiohttp.ClientSession], Awaitable[None]]


def with_console(use: Use) -> None:
    async def main() -> None:
        async with (
            quorate.AsyncClient("memory:") as client,
            serving(client, "127.0.0.1", 0) as url,
            aiohttp.ClientSession(url) as session,
        ):
            await use(client, session)

    asyncio.run(main())


@pytest.mark.parametrize(
    "headers",
    [
        {"Origin": "http://other.example"},
        {"Origin": "http://127.0.0.1:1"},
        {"Origin": "null"},
        # A stranger's name may lead to this machine: then its page has the same origin.
        {"Origin": "http://other.example:1", "Host": "other.example:1"},
        {"Host": "other.example:1"},
    ],
)
def test_pages_of_other_sites_get_nothing(headers: dict[str, str]) -> None:
    async def use(_: quorate.AsyncClient, session: aiohttp.ClientSession) -> None:
        for path in ("/", "/metrics"):
            assert (await session.get(path)).status == 200
            assert (await session.get(path, headers=headers)).status == 403
        with pytest.raises(aiohttp.WSServerHandshakeError, match="403"):
            await session.ws_connect("/console/socket", headers=headers)

    with_console(use)


@pytest.mark.parametrize("host", ["0.0.0.0", "::", "other.example"])
def test_it_listens_only_on_loopback(
    host: str, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("socket.create_server", lambda *_, **__: pytest.fail("it listens"))
    done = here(capsys, "console", "--url", "memory:", "--host", host)
    assert done.code == 2
    assert "has no login" in done.error


def test_calls_of_other_sections_are_refused() -> None:
    async def use(_: quorate.AsyncClient, session: aiohttp.ClientSession) -> None:
        async with session.ws_connect("/console/socket") as socket:
            page = Socket(socket)
            assert await page.call("ListTasks") == []
            for name in ("ShowHealth", "ShowAccounts", "LogIn"):
                assert await page.call(name) == f"only the console of a node has {name}"

    with_console(use)


def test_it_serves_the_metrics_of_the_queues() -> None:
    async def use(client: quorate.AsyncClient, session: aiohttp.ClientSession) -> None:
        await client.tasks.start(bounces, "now")
        await client.tasks.start(bounces.using(delay=3600), "later")
        lines = (await (await session.get("/metrics")).text()).splitlines()
        for state, count in {"ready": 1, "delayed": 1, "running": 0, "failed": 0}.items():
            assert f'quorate_tasks{{queue="mail",state="{state}"}} {count}' in lines
        assert 'quorate_task_workers{queue="mail"} 0' in lines

    with_console(use)
