"""The end of a `take` block says truthfully whether its job is done."""

from __future__ import annotations

import asyncio
import sys

import pytest
from tests.engines.virtual_time import VirtualClock, run

import quorate
from quorate.errors import OutcomeUnknown
from quorate.recipes import Queue

from .virtual_clients import context_on


def test_a_finish_whose_answer_is_lost_is_not_reported_as_undone(monkeypatch) -> None:
    async def body(clock: VirtualClock) -> None:
        context = context_on(clock)
        queue, commit = Queue(context, "jobs"), context.store.commit
        await queue.put("job")

        async def unanswered(**named):
            await commit(**named)
            monkeypatch.setattr(context.store, "commit", after_the_lease)
            raise OutcomeUnknown("no answer")

        async def after_the_lease(**named):
            monkeypatch.undo()
            await context.store.revoke(job.lease.id)
            await asyncio.sleep(60)  # of virtual time
            return await commit(**named)

        with pytest.raises(OutcomeUnknown, match="is finished"):
            async with queue.take() as job:
                monkeypatch.setattr(context.store, "commit", unanswered)
        assert await queue.size() == 0

    run(body)


@pytest.mark.parametrize(("status", "tries"), [(None, 1), (0, 1), (1, 2), ("bad input", 2)])
def test_an_exit_with_an_error_counts_as_a_failure(status: object, tries: int) -> None:
    with quorate.Client("memory:") as client:
        jobs = client.queue("jobs")
        jobs.put("job")
        with pytest.raises(SystemExit), jobs.take():
            sys.exit(status)
        with jobs.take() as job:
            assert job.tries == tries
