"""New stores and places for the tests of files in object stores, and a look into them."""

from __future__ import annotations

import tempfile
from pathlib import Path
from uuid import uuid4

import pytest
from tests.engines.zookeeper_servers import HOW_TO_GET, installed
from tests.files.objects.servers import BUCKET
from tests.shared_servers import SharedServers

from quorate import AsyncClient
from quorate.files.objects.collector import Collector
from quorate.files.objects.keys import ROOT
from quorate.files.objects.layout import DATA
from quorate.recipes.changes import read_range
from quorate.store.types import prefix_range


def new_store(kind: str, servers: SharedServers, directory: Path) -> str:
    """Return the URL of a store. Only that of etcd has been used before."""
    if kind in ("postgresql", "pgbouncer"):
        return servers.postgresql_store(pooled=kind == "pgbouncer")
    if kind == "zookeeper":
        if not installed():
            pytest.skip(HOW_TO_GET)
        return f"{servers.zookeeper()}-{uuid4().hex}"
    return f"file:{directory}/store" if kind == "node" else f"memory:{uuid4().hex}"


def new_place(kind: str, servers: SharedServers, directory: Path) -> str:
    """Return the URL of an empty place."""
    if kind == "s3":
        return f"s3://{BUCKET}/{uuid4().hex}?endpoint={servers.minio()}"
    if kind == "hdfs":
        from hdfs_native import Client

        url, path = f"hdfs://{servers.hdfs()}", f"/{uuid4().hex}"
        Client(url).mkdirs(path)
        return url + path
    return f"file:{tempfile.mkdtemp(dir=directory)}"


def collector_of(client: AsyncClient) -> Collector:
    return client.files.collector


async def collect(client: AsyncClient) -> int:
    """Run one round of the collector, without its wait. Return how many objects it has deleted."""
    await client.files.exists("any")
    collector = collector_of(client)
    await collector.tidy_names()
    found = await collector.begin_round()
    return 0 if found is None else await collector.end_round(found)


async def objects_of(client: AsyncClient) -> list[str]:
    """Return the names of all objects with the bytes of files."""
    return [name async for page in client.files._binding.names(DATA) for name in page]


async def kinds_of_keys(client: AsyncClient) -> set[str]:
    """Return which kinds of keys about files the store has, but for the election's."""
    found, _ = await read_range(client.store, prefix_range(ROOT))
    kinds = {each.key.removeprefix(ROOT).partition(b"/")[0].decode() for each in found}
    return kinds - {"collector"}
