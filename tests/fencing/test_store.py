"""The fence in the store is shared by all processes, and is right despite all faults."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from random import Random

import pytest
from tests.seeds import rest_in_soak

import quorate
from quorate import OutcomeUnknown, QuorateError, StaleToken
from quorate.engines.memory import MemoryStore
from quorate.fencing import StoreFence
from quorate.store.types import CommitResult, Compare, Operation
from quorate.testing import FaultKind, simulate

ROUNDS = 40


class Troubled(MemoryStore):
    """A store whose commits meet another's commit, or lose their answers."""

    def __init__(self) -> None:
        super().__init__()
        self.first: tuple[str, int] | None = None
        self.lose_answers = False

    async def commit(
        self,
        *,
        when: Sequence[Compare] = (),
        then: Sequence[Operation] = (),
        otherwise: Sequence[Operation] = (),
    ) -> CommitResult:
        if self.first is not None:
            meanwhile, self.first = self.first, None
            await StoreFence(self).admit(*meanwhile)
        result = await super().commit(when=when, then=then, otherwise=otherwise)
        if self.lose_answers:
            raise OutcomeUnknown("the answer was lost")
        return result


def test_processes_share_the_fence_and_it_outlives_them() -> None:
    async def body() -> None:
        store = MemoryStore()
        await StoreFence(store).admit("ledger", 8)
        with pytest.raises(StaleToken, match="it has already seen 8"):
            await StoreFence(store).admit("ledger", 5)
        await StoreFence(store, "others").admit("ledger", 5)

    asyncio.run(body())


def test_a_token_overtaken_by_a_newer_one_is_refused() -> None:
    async def body() -> None:
        store = Troubled()
        for resource, before in (("new", 0), ("known", 3)):
            if before:
                await StoreFence(store).admit(resource, before)
            store.first = (resource, 8)
            with pytest.raises(StaleToken, match="it has already seen 8"):
                await StoreFence(store).admit(resource, 5)
            store.first = (resource, 9)
            await StoreFence(store).admit(resource, 10)

    asyncio.run(body())


def test_after_a_lost_answer_the_token_is_not_accepted() -> None:
    async def body() -> None:
        store = Troubled()
        fence = StoreFence(store)
        store.lose_answers = True
        with pytest.raises(OutcomeUnknown):
            await fence.admit("ledger", 8)
        store.lose_answers = False
        with pytest.raises(StaleToken):
            await fence.admit("ledger", 5)
        await fence.admit("ledger", 8)

    asyncio.run(body())


@pytest.mark.slow
@pytest.mark.parametrize("seed", rest_in_soak(range(5), 2))
def test_no_token_is_accepted_after_a_newer_one_despite_faults(
    seed: int,
) -> None:
    """Holders write with tokens of today and of long ago, as those do who slept."""
    admitted: list[int] = []
    refused: list[int] = []
    known = [1]

    async def hold(client: quorate.AsyncClient) -> None:
        chance = Random(seed)
        fence = StoreFence(client.store)
        for _ in range(ROUNDS):
            # What goes wrong goes on for seconds.
            await asyncio.sleep(chance.random())
            try:
                async with client.lock("ledger", ttl=2) as held:
                    known.append(held.token)
                for token in (held.token, chance.choice(known[-4:])):
                    highest = max(admitted, default=0)
                    await fence.admit("ledger", token)
                    assert token >= highest, f"{token} was let in after {highest}"
                    admitted.append(token)
            except StaleToken as error:
                refused.append(error.token)
            except QuorateError:
                continue

    faults = (FaultKind.POWER, FaultKind.PARTITION, FaultKind.LOSS, FaultKind.CLIENT_PAUSE)
    simulate(hold, hold, seeds=[seed], faults=faults)
    assert admitted
    assert refused
