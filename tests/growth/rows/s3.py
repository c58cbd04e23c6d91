"""S3's API, on files in memory. The gateway runs in the thread that is measured."""

from __future__ import annotations

import asyncio
import re
import socket
from collections.abc import Awaitable, Callable
from functools import partial
from urllib.parse import quote

import aiohttp
from tests.gateways.s3.gateway import OneUser
from tests.growth.row import Run, at_once, grows, stays

import quorate
from quorate.gateways.s3.expiry import expire
from quorate.gateways.s3.server import serve

PACKAGES = ("gateways/s3",)
Ask = Callable[..., Awaitable[str]]
VERSIONING = "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>"
LIFECYCLE = """<LifecycleConfiguration><Rule><Status>Enabled</Status><Filter/>
<Expiration><Days>1</Days></Expiration></Rule></LifecycleConfiguration>"""


def with_bucket(work: Callable[[Run, Ask], Awaitable[None]]) -> Callable[[Run], None]:
    async def ask(session: aiohttp.ClientSession, method: str, path: str, body: str = "") -> str:
        async with session.request(method, f"/bucket{path}", data=body.encode()) as response:
            assert response.ok, await response.text()
            return await response.text() or response.headers.get("ETag", "")

    async def main(run: Run) -> None:
        async with quorate.AsyncClient("memory:") as run.client:
            listener = socket.create_server(("127.0.0.1", 0))
            runner = await serve([listener], OneUser(run.client.files))
            address = f"http://127.0.0.1:{listener.getsockname()[1]}"
            async with aiohttp.ClientSession(address) as session:
                await ask(session, "PUT", "")
                await work(run, partial(ask, session))
            await runner.cleanup()

    return lambda run: asyncio.run(main(run))


async def fill(run: Run, key: str) -> list[str]:
    keys = [key.format(number) for number in range(run.size)]
    await run.client.files.write(f"bucket/{keys[0]}", b"data")
    await at_once(run.client.files.write(f"bucket/{each}", b"data") for each in keys[1:])
    return keys


async def list_all(ask: Ask, query: str = "") -> None:
    page = await ask("GET", first := f"?list-type=2&max-keys=10{query}")
    while token := re.search("<NextContinuationToken>(.*?)<", page):
        page = await ask("GET", f"{first}&continuation-token={quote(token[1])}")


@grows(30, quick=True)
@with_bucket
async def listing_and_deleting_objects_in_folders(run: Run, ask: Ask) -> None:
    objects = "".join(f"<Object><Key>{e}</Key></Object>" for e in await fill(run, "{}/in/object"))
    with run.measured():
        await list_all(ask)
        await list_all(ask, "&delimiter=/")
        await ask("POST", "?delete", f"<Delete>{objects}</Delete>")
    assert not await run.client.files.list("bucket")


@grows(30)
@with_bucket
async def listing_and_deleting_a_bucket_that_python_has_emptied(run: Run, ask: Ask) -> None:
    keys = await fill(run, "jobs/{}/object")
    await at_once(run.client.files.remove(f"bucket/{each}") for each in keys)
    with run.measured():
        await list_all(ask)
        await list_all(ask, "&delimiter=/")
        await ask("DELETE", "")
    assert not await run.client.files.list()


@stays(200)
@with_bucket
async def using_one_object_of_many(run: Run, ask: Ask) -> None:
    await fill(run, "in/{}")
    with run.measured():
        for _ in range(5):
            await ask("PUT", "/in/new", "data")
            await ask("GET", "/in/new")
            await ask("GET", "?list-type=2&max-keys=5&prefix=in/1")
            await ask("DELETE", "/in/new")


@stays(20)
@with_bucket
async def using_an_object_with_many_versions(run: Run, ask: Ask) -> None:
    await ask("PUT", "?versioning", VERSIONING)
    for _ in range(run.size):
        await ask("PUT", "/object", "data")
    with run.measured():
        for _ in range(5):
            await ask("PUT", "/object", "data")
            await ask("GET", "/object")
            await ask("GET", "?versions&max-keys=5")
            await ask("DELETE", "/object")


@grows(20)
@with_bucket
async def uploading_in_parts(run: Run, ask: Ask) -> None:
    with run.measured():
        upload = re.search("<UploadId>(.*?)<", await ask("POST", "/large?uploads"))[1]
        for number in range(1, run.size + 1):
            await ask("PUT", f"/large?uploadId={upload}&partNumber={number}", "data")
        await ask("GET", f"/large?uploadId={upload}")
        await ask("DELETE", f"/large?uploadId={upload}")


@grows(50)
@with_bucket
async def objects_that_expire(run: Run, ask: Ask) -> None:
    await fill(run, "in/{}")
    await ask("PUT", "?lifecycle", LIFECYCLE)
    with run.measured():
        await expire(run.client.files.tree, "bucket", 1 << 44, 86_400_000)
    assert not await run.client.files.list("bucket")
