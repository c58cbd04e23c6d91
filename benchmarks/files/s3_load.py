"""The requests by which servers of S3 are measured."""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from random import Random
from typing import Any, Final

import aiohttp
import boto3
from botocore.config import Config
from yarl import URL

from benchmarks import warm_up

AT_ONCE: Final = 16
PAGE: Final = 1_000
SIZES: Final = {"4 KiB": 4 << 10, "1 MiB": 1 << 20, "64 MiB": 64 << 20}


def client_of(address: str, key: str = "benchmark", secret: str = "benchmark") -> Any:
    """Return a client of boto3, which signs the requests."""
    return boto3.client(
        "s3",
        endpoint_url=address,
        region_name="us-east-1",
        aws_access_key_id=key,
        aws_secret_access_key=secret,
        config=Config(signature_version="s3v4", s3={"addressing_style": "path"}),
    )


async def keys_listed(client: Any, directory: str, count: int, seconds: float) -> float:
    """Return how many keys one client gets in a second, without parsing them."""
    bucket, prefix = directory.split("/")
    keys = sorted(f"{prefix}/{each}" for each in range(count))
    urls = [
        client.generate_presigned_url(
            "list_objects_v2", {"Bucket": bucket, "Prefix": f"{prefix}/", "StartAfter": after}
        )
        for after in ("", *keys[PAGE - 1 : -1 : PAGE])
    ]
    begin, listed = time.perf_counter(), 0
    async with aiohttp.ClientSession() as session:
        while time.perf_counter() - begin < seconds:
            found = 0
            for url in urls:
                async with session.get(URL(url, encoded=True)) as page:
                    found += (await page.read()).count(b"<Key>")
            # JuiceFS also lists the directory, which pushes a key off the first page.
            assert found >= count, "the listing lacks keys"
            listed += count
    return listed / (time.perf_counter() - begin)


async def puts_and_gets(
    client: Any, block: bytes, size: int, seconds: float
) -> AsyncIterator[tuple[str, int, float]]:
    """Put objects, then get them. Give each verb, how many requests ended, and in what time.

    The requests are signed before, since that takes a client longer than some servers need.
    """
    key = "benchmark"
    buckets = await asyncio.to_thread(client.list_buckets)
    if not any(found["Name"] == key for found in buckets["Buckets"]):
        await asyncio.to_thread(client.create_bucket, Bucket=key)
    body = (block * -(-size // len(block)))[:size]
    urls = {
        verb: [
            client.generate_presigned_url(verb, {"Bucket": key, "Key": f"{size}/{number}"})
            for number in range(AT_ONCE)
        ]
        for verb in ("put_object", "get_object")
    }
    async with aiohttp.ClientSession() as session:

        async def put(number: int) -> None:
            async with session.put(
                URL(urls["put_object"][number], encoded=True), data=body
            ) as done:
                assert done.status == 200, await done.text()

        async def get(number: int) -> None:
            async with session.get(URL(urls["get_object"][number], encoded=True)) as done:
                assert sum([len(part) async for part in done.content.iter_any()]) == size

        yield "put", *await _repeat(put, seconds)
        yield "get", *await _repeat(get, seconds)


async def one_pass(client: Any) -> list[float]:
    """Return the rates of a short turn with small and with medium objects."""
    block = Random(0).randbytes(1 << 20)
    return [
        done / seconds
        for size in ("4 KiB", "1 MiB")
        async for _, done, seconds in puts_and_gets(client, block, SIZES[size], warm_up.ROW_SECONDS)
    ]


async def _repeat(call: Callable[[int], Awaitable[None]], seconds: float) -> tuple[int, float]:
    """Keep some calls in flight; return how many ended, and in how many seconds."""
    begin = time.perf_counter()
    done = 0

    async def work(number: int) -> None:
        nonlocal done
        while True:
            await call(number)
            done += 1
            if time.perf_counter() - begin > seconds:
                return

    await asyncio.gather(*map(work, range(AT_ONCE)))
    return done, time.perf_counter() - begin
