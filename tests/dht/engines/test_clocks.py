"""The clocks of clients decide neither which write wins, nor when an entry expires."""

from __future__ import annotations

import asyncio
import subprocess
import sys
import time
from functools import partial
from unittest.mock import Mock

import pytest
from hypothesis import given
from hypothesis import strategies as st
from tests.dht.engines.places import Places
from tests.engines.cassandra_driver import need_driver

from quorate import AsyncClient, Client, MapWrites

need_driver()  # before the imports that need it

from quorate.engines.cassandra.clock import DRIFT, NEVER, NodeClock, Offset, median_of  # noqa: E402
from quorate.engines.cassandra.session import Session  # noqa: E402

HOUR = 3_600
LOGIN = """
import sys, quorate
with quorate.Client("memory:", maps=sys.argv[1], timeout=60) as client:
    client.map("users")["ann"] = b"logged in"
"""
WRITER = """
import sys, time
skew, true_ns = int(sys.argv[2]) * 10**9, time.time_ns
time.time_ns = lambda: true_ns() + skew
time.time = lambda: time.time_ns() / 1e9
import quorate
with quorate.Client("memory:", maps=sys.argv[1], timeout=60) as client:
    for writes in quorate.MapWrites:
        users = client.map("users", values=int, writes=writes)
        users.put("ann", int(sys.argv[2]), ttl=1800)
        assert users["ann"] == int(sys.argv[2])
"""


@pytest.mark.soak
def test_the_last_write_wins_although_its_clients_clock_is_behind(url: str) -> None:
    with Client("memory:", maps=url, timeout=60) as client:
        for skew in (HOUR, -HOUR):
            subprocess.run([sys.executable, "-c", WRITER, url, str(skew)], check=True)
            for writes in MapWrites:
                assert client.map("users", values=int, writes=writes)["ann"] == skew


@pytest.mark.soak
@pytest.mark.parametrize("fault", ["slewed", "suspended"])
def test_a_write_wins_although_its_clients_steady_clock_has_lost_time(
    places: Places, monkeypatch: pytest.MonkeyPatch, fault: str
) -> None:
    def losing(clock: int) -> int:
        return true_ns(clock) - (lost_ns if clock in affected else 0)

    if not hasattr(time, "CLOCK_BOOTTIME"):
        pytest.skip("these are the clocks of Linux")
    true_ns, url = time.clock_gettime_ns, places.new("cassandra")
    affected = {
        "slewed": (time.CLOCK_MONOTONIC, time.CLOCK_BOOTTIME),
        "suspended": (time.CLOCK_MONOTONIC, time.CLOCK_MONOTONIC_RAW),
    }[fault]
    with Client("memory:", maps=url, timeout=60) as client:
        users = client.map("users")
        users["bob"] = b""
        begun_ns = true_ns(time.CLOCK_BOOTTIME)
        subprocess.run([sys.executable, "-c", LOGIN, url], check=True)
        lost_ns = true_ns(time.CLOCK_BOOTTIME) - begun_ns
        monkeypatch.setattr(time, "clock_gettime_ns", losing)
        users.delete("ann")
        assert "ann" not in users


@pytest.mark.soak
@pytest.mark.parametrize("slow", ["requests", "answers"])
def test_a_client_that_has_measured_in_a_slow_spell_harms_nobody(
    places: Places, monkeypatch: pytest.MonkeyPatch, slow: str
) -> None:
    async def slowly(*arguments):
        await asyncio.sleep(0.7 * (slow == "requests"))
        row = await ask_node(*arguments)
        await asyncio.sleep(0.7 * (slow == "answers"))
        return row

    async def main() -> None:
        async with (
            AsyncClient("memory:", maps=url, timeout=60) as one,
            AsyncClient("memory:", maps=url, timeout=60) as other,
        ):
            spoiled, users = one.map("users"), other.map("users")
            await users.put("ann", b"")
            await spoiled.get("ann")
            clock = one.maps.engine.store._clock
            monkeypatch.setattr(
                clock,
                "_session",
                Mock(wraps=clock._session, ask_node=partial(slowly, clock._session)),
            )
            clock._offsets, clock._measured_at = {}, NEVER
            await spoiled.put("ann", b"first")
            await users.put("ann", b"second")
            assert await users.get("ann") == b"second"

            begun = time.monotonic()
            await spoiled.put("ann", b"brief", ttl=1)
            while await users.get("ann") and await spoiled.get("ann"):  # noqa: ASYNC110  it expires
                await asyncio.sleep(0.01)
            assert time.monotonic() - begun >= 1

    url, ask_node = places.new("cassandra"), Session.ask_node
    asyncio.run(main())


@pytest.mark.soak
def test_a_large_batch_does_not_replace_the_write_of_a_later_call(url: str) -> None:
    async def main() -> None:
        async with AsyncClient("memory:", maps=url, timeout=60) as client:
            for writes in MapWrites:
                users = client.map("users", values=int, writes=writes)
                await users.put(0, 0)
                await asyncio.gather(
                    users.put_many(dict.fromkeys(range(300), 1)), users.put(299, 2)
                )
                assert await users.get(299) == 2

    asyncio.run(main())


@pytest.mark.soak
def test_a_new_client_replaces_what_was_written_while_cassandra_was_ahead(
    places: Places, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def ahead(*arguments):
        found = await offset_of(*arguments)
        return found and Offset(found.least + HOUR * 10**6, found.most + HOUR * 10**6, found.at)

    url, offset_of = places.new("cassandra"), NodeClock._offset_of
    with monkeypatch.context() as patched:
        patched.setattr(NodeClock, "_offset_of", ahead)
        with Client("memory:", maps=url, timeout=60) as client:
            for name in ("overwritten", "dropped now", "dropped then"):
                client.map(name)["ann"] = b"old"
            client.map("dropped then").drop()
    for name in ("overwritten", "dropped now", "dropped then"):
        with Client("memory:", maps=url, timeout=60) as client:
            if name == "dropped now":
                client.map(name).drop()
                assert not dict(client.map(name))
            client.map(name)["ann"] = b"new"
            assert dict(client.map(name)) == {"ann": b"new"}
            assert name in [each.name for each in client.list_maps()]


ERRORS = st.integers(0, 5_000)


@given(
    clocks=st.lists(st.integers(-(10**9), 10**9), min_size=3, max_size=3),
    errors=st.lists(st.tuples(ERRORS, ERRORS), min_size=2, max_size=3),
)
def test_the_median_of_three_clocks_is_within_its_bounds_also_if_one_is_silent(
    clocks: list[int], errors: list[tuple[int, int]]
) -> None:
    samples = [Offset(x - below, x + above, 0) for x, (below, above) in zip(clocks, errors)]  # noqa: B905  one may be silent
    least, most, _ = median_of(samples, 0)
    assert least <= sorted(clocks)[1] <= most


def test_samples_narrow_the_bounds_and_time_widens_them() -> None:
    assert Offset(0, 900, 0).narrowed(Offset(500, 1_400, 0)) == Offset(500, 900, 0)
    assert Offset(0, 900, 0).later(7 * DRIFT) == Offset(-7, 907, 7 * DRIFT)


def test_timestamps_come_back_with_a_clock_that_is_repaired() -> None:
    clock, hour_us = NodeClock(Mock(), None), HOUR * 1_000_000
    clock._median = Offset(hour_us, hour_us, 0)
    ahead = clock.timestamp()
    assert not clock.has_future_writes
    clock._median = Offset(0, 0, 0)
    assert clock.timestamp() < ahead - hour_us // 2
    assert clock.has_future_writes


def test_a_clock_that_was_set_is_measured_anew() -> None:
    assert Offset(0, 900, 0).narrowed(Offset(5_000, 6_000, 1)) == Offset(5_000, 6_000, 1)


@pytest.mark.soak
@pytest.mark.parametrize("kind", ["mongodb", "sharded-mongodb"])
def test_a_write_replaces_one_from_a_mongodb_whose_clock_was_ahead(
    places: Places, kind: str
) -> None:
    async def main() -> None:
        async with AsyncClient("memory:", maps=url, timeout=60) as client:
            users = client.map("users", values=int)
            await users.put_many(dict.fromkeys(range(5), 0))
            with places.servers(kind).client() as driver:
                entries = driver[url.rpartition("/")[2]]["quorate_maps"]
                entries.update_many({}, {"$inc": {"time": HOUR * 10**6}})
            ahead = await users.get_entry(0)
            assert ahead is not None
            assert await users.put(0, 1) > ahead.version
            versions = await asyncio.gather(*(users.put(key, 2) for key in range(10)))
            for key, version in enumerate(versions):
                assert await users.get_entry(key) == (2, version)

    url = places.new(kind)
    asyncio.run(main())
