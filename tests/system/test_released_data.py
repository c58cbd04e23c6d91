"""Today's code finds all that the code of a release has stored, and goes on from there."""

from __future__ import annotations

import asyncio
import json
import os
import subprocess
import sys
from collections.abc import Iterable
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any

import pytest
from tests.dht.engines.places import Places
from tests.files.objects.places import collect, new_place, objects_of
from tests.files.objects.servers import ENVIRONMENT
from tests.shared_servers import SharedServers
from tests.system.released_data import DAY, KINDS, TIMEOUT_SECONDS, Files
from tests.system.releases import ROOT, WITH_ENGINES, source_of

from quorate import AsyncClient, LeaseNotFound
from quorate.files.entries import INDEXED
from quorate.local_cluster import LocalCluster

pytestmark = [pytest.mark.system, pytest.mark.slow]
WRITER = "from tests.system.released_data import main; main()"


@pytest.fixture(scope="module", params=[WITH_ENGINES])
def release(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> str:
    """Where the release's package is."""
    return source_of(request.param, tmp_path_factory.mktemp("release") / "code")


def write(release: str, kinds: Iterable[str], **client: str) -> dict[str, Any]:
    """Let a program on the release write some kinds of data. Return what it noted of each."""
    done = subprocess.run(
        [sys.executable, "-c", WRITER, json.dumps({"kinds": list(kinds), "client": client})],
        cwd=ROOT,
        env={**os.environ, "PYTHONPATH": release},
        stdout=subprocess.PIPE,
        check=True,
    )
    answer = json.loads(done.stdout)
    assert answer["package"].startswith(release)
    return answer["noted"]


async def check(client: AsyncClient, noted: dict[str, Any]) -> None:
    await end_short_leases(client)
    if "files" in noted:
        found = await client.files.tree.find(tuple(Files.INDEXED.split("/")))
        assert any(part.extent >= INDEXED for part in found.entry.layout)
    for name, notes in noted.items():
        await KINDS[name].check(client, notes)


async def end_short_leases(client: AsyncClient) -> None:
    """End the leases of the dead writer, as time would."""
    for lease in {each.lease async for each in client.kv.items()} - {0}:
        with suppress(LeaseNotFound):
            if await client.kv.keep_alive(lease) < DAY:
                await client.kv.revoke(lease)


def test_a_node_goes_on_with_every_kind_of_data(release: str, tmp_path: Path) -> None:
    cluster = LocalCluster(tmp_path, 1, 0)
    (node,) = cluster.nodes

    async def body() -> None:
        await cluster.ready()
        async with AsyncClient(cluster.url, timeout=TIMEOUT_SECONDS) as client:
            await check(client, noted)

    try:
        with pytest.MonkeyPatch.context() as patch:
            patch.setenv("PYTHONPATH", release)
            node.start("--snapshot-entries", "20")
        asyncio.run(cluster.ready())
        noted = write(release, KINDS, url=cluster.url)
        node.stop()
        node.start()
        asyncio.run(body())
    finally:
        cluster.stop()


def test_a_store_in_postgresql_goes_on_with_its_files_in_an_object_store(
    release: str, shared_servers: SharedServers, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in [each for each in os.environ if each.startswith("AWS_")]:
        monkeypatch.delenv(name)
    for name, value in ENVIRONMENT.items():
        monkeypatch.setenv(name, value)
    places = {
        "url": shared_servers.postgresql_store(),
        "files": new_place("s3", shared_servers, tmp_path),
    }
    noted = write(release, ["keys", "recipes", "files", "transactions"], **places)

    async def body() -> None:
        async with AsyncClient(timeout=TIMEOUT_SECONDS, **places) as client:
            released = set(await objects_of(client))
            await check(client, noted)
            # Of the two files that were removed, one shares its objects with a copy.
            await collect(client)
            assert len(released - set(await objects_of(client))) == 1
            assert (await client.files.check(read=True)).problems == []

    asyncio.run(body())


@pytest.mark.parametrize("engine", ["mongodb", "cassandra"])
def test_maps_go_on_in_their_database(release: str, engine: str, tmp_path: Path) -> None:
    async def body() -> None:
        async with AsyncClient(timeout=TIMEOUT_SECONDS, **places) as client:
            await check(client, noted)

    with ExitStack() as stack:
        places = {"url": f"file:{tmp_path}/store", "maps": Places(tmp_path, stack).new(engine)}
        noted = write(release, ["maps"], **places)
        asyncio.run(body())
