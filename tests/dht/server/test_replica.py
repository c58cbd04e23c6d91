"""What an owner has promised or acknowledged outlasts a power cut, and a move of its keys."""

from __future__ import annotations

import asyncio

import pytest
from tests.runtime.test_storage import TABLE, AtOnce, Life

from quorate.dht.keys import PLAIN, SERIAL
from quorate.dht.messages import Copy, PaxosRequest
from quorate.dht.server.hybrid_clock import HybridClock
from quorate.dht.server.replica import Replica
from quorate.protocol.leaderless import Entry, Fetch, Store, Stored, encode_record
from quorate.protocol.paxos.messages import (
    Ballot,
    Done,
    Known,
    Look,
    Prepare,
    Proposal,
    Propose,
    Refused,
)
from quorate.simulation.disk import VirtualFiles
from quorate.simulation.network import VirtualNetwork
from quorate.simulation.process import Process
from quorate.simulation.scheduler import Scheduler
from quorate.simulation.table import VirtualTable

KEY = b"\0\0" + SERIAL + b"key"
PLAIN_KEY = b"\0\0" + PLAIN + b"key"
EPOCH = 1


class SlowDisk(AtOnce):
    """Takes some turns of the loop, so that a reply that does not wait for it arrives first."""

    def start(self, *work, turns: int = 5) -> None:
        if turns:
            asyncio.get_running_loop().call_soon(lambda: self.start(*work, turns=turns - 1))
        else:
            super().start(*work)


class Owner:
    """One life of an owner. Its wall clock stands still."""

    def __init__(self, files: VirtualFiles) -> None:
        self._files = files
        storage = Life(files, lambda: VirtualTable(files, TABLE), background=SlowDisk()).storage
        ports = Process(VirtualNetwork(Scheduler(1)), "owner", 1, files).ports
        self._clock = HybridClock(1, storage, ports)
        self._replica = Replica(storage, self._clock, lambda: EPOCH)

    async def draw(self) -> Ballot:
        drawn = asyncio.get_running_loop().create_future()
        self._clock.draw(0, drawn.set_result)
        return await drawn

    async def prepare(self, ballot: Ballot) -> object:
        return await self.vote(Prepare(EPOCH, 1, ballot))

    async def propose(self, ballot: Ballot) -> object:
        return await self.vote(Propose(EPOCH, 1, Proposal(ballot, ballot, b"value")))

    def after_power_cut(self) -> Owner:
        self._replica.close()
        self._clock.close()
        return Owner(self._files.crash(lambda: False))

    async def vote(self, request: Look | Prepare | Propose):
        return (await self.ask(PaxosRequest(1, KEY, request))).reply

    async def ask(self, request):
        told = asyncio.get_running_loop().create_future()
        self._replica.receive(request, told.set_result)
        return await told

    async def copy_from(self, other: Owner) -> None:
        copied = await other.ask(Copy(1, EPOCH, 0, b""))
        kept = asyncio.Event()
        self._replica.keep(copied.records, kept.set)
        await kept.wait()


@pytest.mark.parametrize("key", ["new", "stored"])
def test_a_promise_outlasts_a_power_cut(key: str) -> None:
    async def main() -> None:
        owner = Owner(VirtualFiles())
        first, lower, promised = [await owner.draw() for _ in range(3)]
        if key == "stored":
            assert isinstance(await owner.propose(first), Done)
        assert isinstance(await owner.prepare(promised), Known)
        owner = owner.after_power_cut()
        assert isinstance(await owner.propose(lower), Refused)
        assert isinstance(await owner.propose(await owner.draw()), Done)

    asyncio.run(main())


def test_an_acknowledged_proposal_outlasts_a_power_cut() -> None:
    async def main() -> None:
        owner = Owner(VirtualFiles())
        ballot = await owner.draw()
        assert isinstance(await owner.propose(ballot), Done)
        known = await owner.after_power_cut().vote(Look(EPOCH, 1))
        assert known.accepted == Proposal(ballot, ballot, b"value")

    asyncio.run(main())


def test_an_acknowledged_record_outlasts_a_power_cut() -> None:
    async def main() -> None:
        owner, record = Owner(VirtualFiles()), encode_record(Entry(1, 1, b"value"))
        assert await owner.ask(Store(1, EPOCH, ((PLAIN_KEY, record),))) == Stored(1)
        fetched = await owner.after_power_cut().ask(Fetch(1, EPOCH, (PLAIN_KEY,)))
        assert fetched.records == (record,)

    asyncio.run(main())


@pytest.mark.parametrize("order", [1, -1], ids=["older first", "newer first"])
def test_a_new_owner_has_the_latest_proposal_of_all_old_ones(order: int) -> None:
    async def main() -> None:
        behind, ahead, new = (Owner(VirtualFiles()) for _ in range(3))
        earlier, later = await ahead.draw(), await ahead.draw()
        await behind.propose(earlier)
        await ahead.propose(later)
        for old in (behind, ahead)[::order]:
            await new.copy_from(old)
        assert (await new.vote(Look(EPOCH, 1))).accepted.ballot == later

    asyncio.run(main())
