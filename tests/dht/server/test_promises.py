"""An acceptor keeps its promises over a restart, also those that it has not written."""

from __future__ import annotations

import asyncio

import pytest
from tests.runtime.test_storage import TABLE, Life

from quorate.dht.messages import PaxosRequest
from quorate.dht.server.hybrid_clock import HybridClock
from quorate.dht.server.serial_replica import SerialReplica
from quorate.dht.server.tombstones import PurgeHorizons
from quorate.protocol.paxos.messages import Ballot, Done, Known, Prepare, Proposal, Propose, Refused
from quorate.simulation.disk import VirtualFiles
from quorate.simulation.network import VirtualNetwork
from quorate.simulation.process import Process
from quorate.simulation.scheduler import Scheduler
from quorate.simulation.table import VirtualTable

KEY = b"\0\0key"
EPOCH = 1


class Acceptor:
    """One life of an owner. Its wall clock stands still."""

    def __init__(self, files: VirtualFiles) -> None:
        self._files = files
        storage = Life(files, lambda: VirtualTable(files, TABLE)).storage
        ports = Process(VirtualNetwork(Scheduler(1)), "owner", 1, files).ports
        self._clock = HybridClock(1, storage, ports)
        self._replica = SerialReplica(storage, self._clock, PurgeHorizons(storage), storage.write)

    async def draw(self) -> Ballot:
        drawn = asyncio.get_running_loop().create_future()
        self._clock.draw(0, drawn.set_result)
        return await drawn

    async def prepare(self, ballot: Ballot) -> object:
        return await self._ask(Prepare(EPOCH, 1, ballot))

    async def propose(self, ballot: Ballot) -> object:
        return await self._ask(Propose(EPOCH, 1, Proposal(ballot, ballot, b"value")))

    def after_power_cut(self) -> Acceptor:
        self._replica.close()
        self._clock.close()
        return Acceptor(self._files.crash(lambda: False))

    async def _ask(self, request: Prepare | Propose) -> object:
        told = asyncio.get_running_loop().create_future()
        self._replica.answer(PaxosRequest(1, KEY, request), EPOCH, told.set_result)
        return (await told).reply


@pytest.mark.parametrize("key", ["new", "stored"])
def test_a_promise_outlasts_a_power_cut(key: str) -> None:
    async def main() -> None:
        acceptor = Acceptor(VirtualFiles())
        first, lower, promised = [await acceptor.draw() for _ in range(3)]
        if key == "stored":
            assert isinstance(await acceptor.propose(first), Done)
        assert isinstance(await acceptor.prepare(promised), Known)
        acceptor = acceptor.after_power_cut()
        assert isinstance(await acceptor.propose(lower), Refused)
        assert isinstance(await acceptor.propose(await acceptor.draw()), Done)

    asyncio.run(main())
