"""A service's answer is read exactly or refused, and a call takes nothing along to the next."""

from __future__ import annotations

import asyncio
import gzip
import threading
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager, suppress
from decimal import Decimal
from typing import Any

import pytest
from aiohttp import web

from quorate import AsyncClient
from quorate.errors import ServiceFailed, ServiceRefused
from quorate.transactions import Retry, Service
from quorate.transactions.steps import answers, caller

Answer = tuple[int, Mapping[str, str], bytes]
JSON = {"Content-Type": "application/json"}
TEXT = {"Content-Type": "text/plain"}
HTML = {"Content-Type": "text/html"}
DONE = 200, JSON, b"7"
TOO_LARGE = bytes(answers.BYTES_MAX + 1)


@asynccontextmanager
async def service(*given: Answer) -> AsyncIterator[tuple[AsyncClient, str, list[web.BaseRequest]]]:
    """Give a client, the URL of a service, and its requests. The last answer is repeated."""
    got: list[web.BaseRequest] = []

    async def answer(request: web.BaseRequest) -> web.Response:
        status, headers, body = given[min(len(got), len(given) - 1)]
        got.append(request)
        return web.Response(status=status, headers={"Content-Type": "", **headers}, body=body)

    runner = web.ServerRunner(web.Server(answer))
    await runner.setup()
    await web.TCPSite(runner, "127.0.0.1", 0).start()
    try:
        async with AsyncClient("memory:") as client:
            # By its name, since aiohttp keeps no cookies of addresses anyway.
            yield client, f"http://localhost:{runner.addresses[0][1]}", got
    finally:
        await runner.cleanup()


def result_of(*given: Answer, **options: Any) -> object:
    async def main() -> object:
        async with service(*given) as (client, url, _), client.transaction() as tx:
            return await tx.run(url, **options)

    return asyncio.run(main())


@pytest.fixture
def pauses(monkeypatch: pytest.MonkeyPatch) -> list[float]:
    """The pauses between the tries of actions, which pass at once."""
    found: list[float] = []

    async def pause(seconds: float, _: object) -> None:
        found.append(seconds)

    monkeypatch.setattr(caller, "wait_for_retry", pause)
    monkeypatch.setattr("quorate.transactions.plans.wait_for_retry", pause)
    return found


@pytest.mark.parametrize(
    ("headers", "body", "result"),
    [
        *((TEXT, text.encode(), text) for text in ("4471e023", "1.10", "null", "[1]", "ü", "")),
        ({"Content-Type": "Text/Plain; charset=ISO-8859-1"}, b"M\xfcller", "Müller"),
        ({"Content-Type": "text/plain; charset=utf-16"}, "12".encode("utf-16"), "12"),
        ({"Content-Type": "application/json; charset=iso-8859-1"}, b'"\xc3\xbc"', "Ã¼"),
        ({"Content-Type": "application/hal+json"}, b"7", 7),
        (JSON, b"0.12345678901234567890123", Decimal("0.12345678901234567890123")),
        (JSON, b"\xef\xbb\xbf7", 7),
        (JSON, b"", None),
        ({}, b"7", 7),
        (HTML, b'{"seat": 7}', {"seat": 7}),
        (HTML, b"", None),
    ],
)
def test_the_type_of_an_answer_says_what_its_body_is(headers, body: bytes, result: object) -> None:
    assert repr(result_of((200, headers, body))) == repr(result)


def test_no_content_is_no_text() -> None:
    assert result_of((204, TEXT, b"")) is None


@pytest.mark.parametrize(
    "answer",
    [
        (200, TEXT, b"M\xfcller"),
        (200, {"Content-Type": "text/plain; charset=none"}, b"a"),
        (200, HTML, b"4471e023"),
        (200, {}, b"OK"),
        (200, JSON, b"[NaN]"),
        (200, JSON, b'{"seat": 7, "seat": 8}'),
        (200, JSON, b'"\xed\xa0\x80"'),
        (200, JSON, b"[" * 100_000),
        (200, {**TEXT, "Content-Encoding": "gzip"}, gzip.compress(TOO_LARGE, 1, mtime=0)),
        (307, {}, b""),
        (307, {"Location": "ftp://127.0.0.1/"}, b""),
    ],
    ids=lambda answer: f"{answer[0]} {answer[2][:9]!r}",
)
def test_what_cannot_be_read_exactly_fails_without_another_try(answer: Answer) -> None:
    with pytest.raises(ServiceFailed):
        result_of(answer, DONE)


def test_a_redirect_does_not_drop_tls() -> None:
    assert answers.redirected("http://127.0.0.1/a", "https://127.0.0.1/b") == "https://127.0.0.1/b"
    with pytest.raises(ServiceFailed, match="redirect"):
        answers.redirected("https://127.0.0.1/a", "http://127.0.0.1/a")


def test_a_request_has_nothing_of_an_earlier_one() -> None:
    async def main() -> None:
        async with service((200, {"Set-Cookie": "session=kim"}, b"")) as (client, url, got):
            for _ in range(2):
                async with client.transaction() as tx:
                    await tx.run(url)
            assert [each.cookies for each in got] == [{}, {}]

    asyncio.run(main())


def test_a_signed_url_arrives_as_it_was_written() -> None:
    async def main() -> None:
        async with service(DONE) as (client, url, got), client.transaction() as tx:
            await tx.run(f"{url}/a%7E?signature=a%2Fb%3A")
            await tx.run(f"{url}/a b")
            assert [each.raw_path for each in got] == ["/a%7E?signature=a%2Fb%3A", "/a%20b"]

    asyncio.run(main())


def test_a_service_does_not_cover_what_lies_above_it() -> None:
    assert not Service("http://127.0.0.1/a", headers={}).covers("http://127.0.0.1/a/%2e%2e/b")


def test_default_tries_outlast_a_minute(pauses: list[float]) -> None:
    with pytest.raises(ServiceFailed, match="503"):
        result_of((503, {}, b""))
    assert pauses[0] <= 0.1
    assert 60 < sum(pauses) < 150


@pytest.mark.parametrize(
    ("asked", "seconds"),
    [
        ("20", 20),
        ("Sun, 06 Nov 1994 08:50:07 GMT", 30),
        ("Sunday, 06-Nov-94 08:50:07 GMT", 30),
        ("Sun Nov  6 08:50:07 1994", 30),
        ("9" * 5000, answers.RETRY_AFTER_MAX_SECONDS),
        *((text, 0) for text in ("Sun, 06 Nov 1994 08:00:00 GMT", "-5", "nan", "soon", "")),
    ],
    ids=lambda value: str(value)[:30],
)
def test_a_retry_waits_as_long_as_the_service_asks(pauses, asked: str, seconds: float) -> None:
    busy = 429, {"Retry-After": asked, "Date": "Sun, 06 Nov 1994 08:49:37 GMT"}, b""
    assert result_of(busy, DONE, retry=Retry(tries=2, pause=0)) == 7
    assert pauses == [seconds]


def test_a_refusal_is_not_retried_whatever_it_asks() -> None:
    with pytest.raises(ServiceRefused):
        result_of((403, {"Retry-After": "1"}, b""), DONE)


def test_an_undo_waits_as_long_as_the_service_asks(monkeypatch: pytest.MonkeyPatch) -> None:
    waited, sleep = [], asyncio.sleep

    async def noted(seconds: float) -> None:
        waited.append(seconds)
        await sleep(0 if seconds == 77 else seconds)

    async def main() -> None:
        async with service(DONE, (503, {"Retry-After": "77"}, b""), DONE) as (client, url, _):
            with suppress(LookupError):
                async with client.transaction() as tx:
                    await tx.run(url, undo=url)
                    raise LookupError

    monkeypatch.setattr(asyncio, "sleep", noted)
    asyncio.run(main())
    assert 77 in waited


@pytest.mark.usefixtures("pauses")
def test_409_refuses_unless_an_earlier_try_may_still_run() -> None:
    conflict = 409, TEXT, b"a request with this key is being processed"
    assert result_of((504, TEXT, b""), conflict, conflict, DONE) == 7
    for before in ([], [(503, TEXT, b"")]):
        with pytest.raises(ServiceRefused):
            result_of(*before, conflict, DONE)


@pytest.mark.usefixtures("pauses")
def test_a_try_that_has_timed_out_may_still_run() -> None:
    async def main() -> None:
        answers = iter([None, 409, 200])

        async def answer(_: web.BaseRequest) -> web.Response:
            if (status := next(answers)) is None:
                await asyncio.Event().wait()
            return web.json_response(7, status=status)

        runner = web.ServerRunner(web.Server(answer, handler_cancellation=True))
        await runner.setup()
        await web.TCPSite(runner, "127.0.0.1", 0).start()
        async with AsyncClient("memory:") as client, client.transaction() as tx:
            assert await tx.run(f"http://127.0.0.1:{runner.addresses[0][1]}", timeout=1) == 7
        await runner.cleanup()

    asyncio.run(main())


def test_a_token_that_hangs_holds_up_no_other_service() -> None:
    async def main() -> None:
        released = threading.Event()
        slow = Service("http://a", headers=lambda: released.wait() and {})
        waiting = asyncio.gather(*(slow.headers() for _ in range(40)))
        await asyncio.sleep(0)
        try:
            async with asyncio.timeout(60):
                assert await Service("http://b", headers=dict).headers() == {}
        finally:
            released.set()
        await waiting

    asyncio.run(main())
