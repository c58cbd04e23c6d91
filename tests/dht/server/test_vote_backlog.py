"""Owners that are late with their votes get few retries, and work them off in short turns."""

from __future__ import annotations

import asyncio
from collections import Counter

import pytest
from tests.conformance.cluster import Cluster

from quorate import MapWrites
from quorate.dht import admission
from quorate.dht.messages import PaxosRequest
from quorate.dht.server import paced_votes
from quorate.dht.server.paced_votes import PacedVotes
from quorate.dht.server.peer_requests import PeerRequests
from quorate.dht.server.serial_replica import SerialReplica
from quorate.protocol.paxos.messages import Look
from quorate.runtime.concurrency.pacer import PER_TURN


def write_while_the_other_owners_are_frozen(count: int, seconds: float) -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client(first=cluster.nodes[0]) as client:
            stock = client.map("stock", values=int, writes=MapWrites.SERIAL)
            await stock.put("first", 0)
            cluster.freeze(*cluster.nodes[1:], seconds=seconds)
            await stock.put_many(dict.fromkeys(range(count), 1))

    Cluster().run(test)


@pytest.mark.slow
def test_many_waiting_writes_are_retried_less_often(monkeypatch: pytest.MonkeyPatch) -> None:
    sent, send = Counter(), PeerRequests.send

    def counting(requests: PeerRequests, node: int, request: object) -> None:
        if isinstance(request, PaxosRequest):
            sent[requests.node, node, request.operation, request.request.attempt] += 1
        send(requests, node, request)

    monkeypatch.setattr(PeerRequests, "send", counting)
    monkeypatch.setattr(admission, "RUNNING_MAX", 1_200)  # as when earlier ones are stuck
    write_while_the_other_owners_are_frozen(1_200, seconds=1)
    assert 1 < max(sent.values()) <= 4


@pytest.mark.slow
def test_an_owner_that_wakes_up_casts_a_bounded_number_of_votes_per_turn(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    votes, turns, answer = Counter(), [], SerialReplica.answer

    def counting(replica: SerialReplica, *arguments: object) -> None:
        if not votes[replica]:
            asyncio.get_running_loop().call_soon(lambda: turns.append(votes.pop(replica)))
        votes[replica] += 1
        answer(replica, *arguments)

    monkeypatch.setattr(SerialReplica, "answer", counting)
    monkeypatch.setattr(admission, "RUNNING_MAX", 300)
    write_while_the_other_owners_are_frozen(300, seconds=3)
    assert max(turns) <= 2 * PER_TURN


def look(operation: int, attempt: int = 1) -> PaxosRequest:
    return PaxosRequest(operation, b"key", Look(1, attempt))


async def votes_by_turn(*arrivals: list[tuple[int, PaxosRequest]]) -> list[list[tuple]]:
    """Let each list of requests arrive in a turn. Return the votes of each turn that has some."""
    turns = []
    votes = PacedVotes(lambda sender, request: turns[-1].append((sender, request)))
    for arrived in (*arrivals, *[[]] * 5):
        turns.append([])
        if len(turns) > 1:
            await asyncio.sleep(0)
        for sender, request in arrived:
            votes.add(sender, request)
    return [turn for turn in turns if turn]


def test_retries_that_arrive_together_get_one_vote_and_a_later_one_gets_another() -> None:
    different = [(1, look(1)), (2, look(1)), (1, look(2)), (1, look(1, attempt=2))]
    assert asyncio.run(votes_by_turn(different * 9, different)) == [different, different]


def test_a_backlog_keeps_its_order_and_loses_only_retries() -> None:
    backlog = [(1, look(number)) for number in range(2 * PER_TURN + 1)]
    turns = asyncio.run(votes_by_turn(backlog * 3))
    assert turns == [backlog[:PER_TURN], backlog[PER_TURN:-1], backlog[-1:]]


def test_a_full_backlog_drops_the_newest_requests(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(paced_votes, "WAITING_MAX", 2)
    backlog = [(1, look(number)) for number in range(PER_TURN + 3)]
    assert asyncio.run(votes_by_turn(backlog)) == [backlog[:PER_TURN], backlog[PER_TURN:-1]]


def test_no_vote_is_cast_after_the_close() -> None:
    async def test() -> None:
        cast = []
        votes = PacedVotes(lambda _, request: cast.append(request))
        for number in range(PER_TURN + 1):
            votes.add(1, look(number))
        votes.close()
        await asyncio.sleep(0)
        assert len(cast) == PER_TURN

    asyncio.run(test())
