"""Backups and restores of keys, maps, files, topics and znodes."""

from __future__ import annotations

from random import Random

from tests.conformance.cluster import Cluster
from tests.growth.row import Run, alone, grows, stays
from tests.growth.rows import files, maps, store, topics, znodes

PACKAGES = ("backup",)


async def fill(run: Run) -> None:
    for part in (store, maps, files, znodes):
        await part.fill(run)
    await topics.fill(run, run.size, run.size // 10)


@grows(20, quick=True, cluster=alone)
async def saving_and_verifying(run: Run) -> None:
    await fill(run)
    with run.measured():
        await run.client.backups(run.directory).save()
        await run.client.backups(run.directory).verify()


@grows(50, cluster=alone)
async def restoring_each_kind(run: Run) -> None:
    backups = run.client.backups(run.directory)
    await fill(run)
    await backups.save()
    with run.measured():
        await backups.restore_prefix(b"key/", to=b"again/")
        await backups.restore_map("map", to="again")
        await backups.restore_path("top", to="again")
        await backups.restore_topic("t", to="again")
        await backups.restore_znode("/app", to="/again")


@grows(50)
def restoring_everything(run: Run) -> None:
    async def save(cluster: Cluster) -> None:
        async with cluster.client() as run.client:
            await fill(run)
            await run.client.backups(run.directory).save()

    async def restore(cluster: Cluster) -> None:
        async with cluster.client() as client:
            with run.measured():
                await client.backups(run.directory).restore()

    Cluster(1).run(save)
    Cluster(1, life=2).run(restore)


@stays(300_000, cluster=alone)
async def saving_again_beside_a_large_file(run: Run) -> None:
    backups = run.client.backups(run.directory)
    await run.client.files.write("top/large", Random(1).randbytes(run.size))
    await backups.save()
    with run.measured():
        await run.client.files.write("top/small", b"new")
        await backups.save(keep=1)


@grows(3, cluster=alone, flat=("left",))
async def saving_every_night(run: Run) -> None:
    with run.measured():
        for night in range(run.size):
            value = Random(night).randbytes(20_000)
            await run.client.store.compact(await run.client.store.put(b"key", value))
            await run.client.backups(run.directory).save(keep=2)
