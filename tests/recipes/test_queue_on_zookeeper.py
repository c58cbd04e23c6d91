"""ZooKeeper numbers an emptied queue's elements from 0 again, and can't compare leased ones."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress

import pytest
from kazoo.client import KazooClient
from tests.engines.zookeeper_servers import HOW_TO_GET, installed
from tests.shared_servers import SharedServers

import quorate

pytestmark = [pytest.mark.peer, pytest.mark.skipif(not installed(), reason=HOW_TO_GET)]


@pytest.fixture
def url(shared_servers: SharedServers) -> str:
    return shared_servers.zookeeper()


@pytest.fixture
def client(url: str) -> Iterator[quorate.Client]:
    with quorate.Client(url) as opened:
        yield opened


@pytest.fixture
def restart_numbers(url: str, name: str):
    """Remove the empty directory of the elements, as the server does once a minute."""
    hosts, _, root = url.removeprefix("zookeeper://").partition("/")
    other = KazooClient(hosts)
    other.start()

    def remove() -> None:
        if other.exists(path := f"/{root}/{name}/elements/80"):
            other.delete(path)

    yield remove
    other.stop()
    other.close()


def drain(jobs, *, fail: bool = False) -> list[bytes]:
    taken = []
    with suppress(quorate.WaitTimeout):
        while True:
            with suppress(ConnectionError), jobs.take(timeout=0) as job:
                taken.append(job.value)
                if fail:
                    raise ConnectionError
    return taken


def test_a_dead_letter_replaces_no_earlier_one(client, name: str, restart_numbers) -> None:
    jobs = client.queue(name, tries=1)
    for day in ("monday", "tuesday", "wednesday"):
        jobs.put(day)
        drain(jobs, fail=True)
        restart_numbers()
    assert sorted(each.value for each in jobs.failed()) == [b"monday", b"tuesday", b"wednesday"]


@pytest.mark.parametrize("before", range(4))
def test_a_retry_neither_replaces_nor_blocks_new_elements(
    client, name: str, restart_numbers, before: int
) -> None:
    jobs, new = client.queue(name, tries=1), [b"a", b"b", b"c", b"d"]
    client.kv.put(f"{name}/failed/80/0000000002", "old")  # as version 0.1 named it
    restart_numbers()
    for number, value in enumerate(new):
        if number == before:
            assert jobs.retry("80/0000000002")
        jobs.put(value)
    assert sorted(drain(jobs)) == [*new, b"old"]


def test_a_worker_does_not_finish_a_later_element_with_the_same_number(
    client, name: str, restart_numbers
) -> None:
    jobs, lease = client.queue(name), client.kv.grant(60).id
    jobs.put("expires", lease=lease)
    with jobs.take(timeout=0):
        client.kv.revoke(lease)
        restart_numbers()
        jobs.put("later")
    assert drain(jobs) == [b"later"]


def test_elements_with_another_clients_lease_are_done_or_set_aside(
    client, url: str, name: str
) -> None:
    jobs = client.queue(name, tries=3, backoff=0.001)
    with quorate.Client(url) as producer:
        lease = producer.kv.grant(60).id
        producer.queue(name).put("leased", lease=lease)
        producer.queue(name).put("plain")
        assert drain(jobs) == [b"leased", b"plain"]
        producer.queue(name).put("fails", lease=lease)
        for _ in range(3):
            with suppress(ConnectionError), jobs.take(timeout=60):
                raise ConnectionError
        assert drain(jobs) == []
        assert [each.value for each in jobs.failed()] == [b"fails"]
