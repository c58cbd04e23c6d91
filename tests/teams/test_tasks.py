"""A permission on a queue's prefix is all that its programs and workers need."""

from __future__ import annotations

import asyncio

import pytest
from tests.teams.teams import Team

import quorate
from quorate import Access, AsyncClient, Permission, PermissionDenied

pytestmark = [pytest.mark.slow, pytest.mark.system]


@quorate.task
async def echoes(value: int) -> int:
    return value


def test_a_team_uses_its_own_queue_and_no_other(
    red: Team, blue: Team, root: quorate.Client
) -> None:
    red.grant(Permission.on_prefix(f"quorate.tasks/{red.name}/", Access.READ_WRITE))
    theirs = root.tasks.start(echoes.using(queue=blue.name), 0)

    async def use(client: AsyncClient) -> None:
        own, working = (
            echoes.using(queue=red.name),
            asyncio.create_task(client.tasks.work(red.name)),
        )
        assert await (await client.tasks.start(own.using(delay=0.01, name="a"), 1)).result(60) == 1
        await client.tasks.schedule("nightly", own, cron="0 3 * * *", args=[2])
        assert [each.name for each in await client.tasks.queues()] == [red.name]
        for refused in (client.tasks.cancel(theirs.id), client.tasks.work(blue.name)):
            with pytest.raises(PermissionDenied):
                await refused
        working.cancel()

    red.run(use)
