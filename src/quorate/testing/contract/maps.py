"""What maps do on every engine."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import AbstractAsyncContextManager, aclosing, contextmanager, nullcontext
from dataclasses import dataclass
from random import Random
from typing import Any, Final, TypeAlias
from uuid import uuid4

import pytest

from quorate.client.async_client import AsyncClient
from quorate.dht.client.changes import ChangesMissed, MapChange
from quorate.dht.client.listing import MapInfo
from quorate.dht.client.maps import Map
from quorate.dht.client.near_cache import NearCache
from quorate.dht.keys import KEY_BYTES_MAX, PLAIN, VALUE_BYTES_MAX, map_prefix
from quorate.dht.writes import MapWrites
from quorate.errors import (
    ChangeUnknown,
    InvalidRequest,
    LimitExceeded,
    Unavailable,
    UnsupportedByEngine,
)
from quorate.protocol.leaderless import MapConsistency
from quorate.protocol.placement import Key
from quorate.testing.contract.base import PATIENCE_SECONDS

SERIAL: Final = MapWrites.SERIAL
DAY: Final = 24 * 3_600
Body: TypeAlias = Callable[[AsyncClient, str], Awaitable[None]]
"""A test's body. It gets a client, and a name for maps of its own."""
both_kinds: Final = pytest.mark.parametrize("writes", MapWrites, ids=lambda each: each.value)


@dataclass
class _User:
    name: str
    visits: int = 0


class MapsContract:
    """All tests for maps. Subclasses override `open`.

    If `client.maps.capabilities` exclude a feature, its test expects `UnsupportedByEngine`.
    """

    def open(self) -> AbstractAsyncContextManager[AsyncClient]:
        """Return a new client. All of them share the maps, which may have been used before."""
        raise NotImplementedError("override `open` to return a client with the maps under test")

    def check(self, body: Body) -> None:
        """Open a client and run a test's body on it."""

        async def main() -> None:
            async with asyncio.timeout(8 * PATIENCE_SECONDS), self.open() as client:
                await body(client, f"contract-{uuid4().hex}")

        asyncio.run(main())

    @both_kinds
    def test_a_key_has_its_last_value_until_it_is_deleted(self, writes: MapWrites) -> None:
        async def body(client: AsyncClient, name: str) -> None:
            users = client.map(name, writes=writes)
            assert await users.get_entry("ann") is None
            versions = []
            for value in (b"2", b"1", b"1", b"", b"$value"):
                versions.append(await users.put("ann", value))
                assert await users.get_entry("ann") == (value, versions[-1])
            versions.append(await users.delete("ann"))
            assert await users.get_entry("ann") == (None, versions[-1])
            assert await users.get("ann", b"default") == b"default"
            versions.append(await users.put("ann", b"again"))
            assert await users.get("ann") == b"again"
            assert versions == sorted(set(versions))

        self.check(body)

    @both_kinds
    def test_a_write_replaces_that_of_another_client_just_before(self, writes: MapWrites) -> None:
        async def body(client: AsyncClient, name: str) -> None:
            async with self.open() as other:
                maps = [each.map(name, values=int, writes=writes) for each in (client, other)]
                versions = [await maps[turn % 2].put("turn", 99 - turn) for turn in range(100)]
                assert versions == sorted(set(versions))
                assert [await each.get("turn") for each in maps] == [0, 0]

        self.check(body)

    @both_kinds
    def test_concurrent_writes_of_one_client_to_a_key_keep_their_order(
        self, writes: MapWrites
    ) -> None:
        async def body(client: AsyncClient, name: str) -> None:
            users = client.map(name, values=int, writes=writes)
            for last in range(20):
                earlier = users.put("ann", -1), users.delete("ann"), users.put("ann", -2)
                await asyncio.gather(*earlier, users.put("ann", last))
                assert await users.get("ann") == last

        self.check(body)

    @both_kinds
    def test_a_cancelled_write_does_not_replace_a_later_one(self, writes: MapWrites) -> None:
        async def body(client: AsyncClient, name: str) -> None:
            users = client.map(name, writes=writes)
            await users.put("ann", b"")
            for turns in range(1, 30):
                slow = {"ann": bytes(200_000)} | {str(other): b"" for other in range(turns % 2 * 9)}
                call = users.put_many(slow) if len(slow) > 1 else users.put("ann", slow["ann"])
                cancelled = asyncio.ensure_future(call)
                for _ in range(turns):
                    await asyncio.sleep(0)
                cancelled.cancel()
                await users.put("ann", b"later")
                await users.put("bob", bytes(200_000))  # the cancelled one would be done by now
                assert await users.get("ann") == b"later"

        self.check(body)

    @both_kinds
    def test_keys_of_all_types_and_maps_of_all_names_stay_apart(self, writes: MapWrites) -> None:
        keys: list[Key] = ["1", b"1", 1, ("1", 1), ("1", b"1"), (), -1, 2**63, "", "\0", "é", "$a"]

        async def body(client: AsyncClient, name: str) -> None:
            names = (name, f"{name}:", name.upper(), f"{name}/é'\"\0")
            for each in names:
                values = {key: repr((each, key)).encode() for key in keys}
                await client.map(each, writes=writes).put_many(values)
            for each in names:
                users = client.map(each, writes=writes)
                values = {key: repr((each, key)).encode() for key in keys}
                assert await users.get_many([*keys, "absent", "1"]) == values
                assert await _content(users) == values
            (other_kind,) = set(MapWrites) - {writes}
            assert await _content(client.map(name, writes=other_kind)) == {}

        self.check(body)

    @both_kinds
    def test_values_have_the_type_of_their_map(self, writes: MapWrites) -> None:
        async def body(client: AsyncClient, name: str) -> None:
            users = client.map(name, values=_User, writes=writes)
            await users.put("ann", _User("Ann", 7))
            assert await users.get("ann") == _User("Ann", 7)
            assert await _content(users) == {"ann": _User("Ann", 7)}
            with pytest.raises(InvalidRequest, match="another type"):
                await client.map(name, values=int, writes=writes).get("ann")

        self.check(body)

    @both_kinds
    def test_the_largest_keys_and_values_fit_and_larger_ones_do_not(
        self, writes: MapWrites
    ) -> None:
        async def body(client: AsyncClient, name: str) -> None:
            users, chance = client.map(name, writes=writes), Random(1)  # noqa: S311  any bytes
            longest = KEY_BYTES_MAX - len(map_prefix(name, PLAIN)) - 3
            # Together, they are more than any engine takes in one message.
            values = {
                chance.randbytes(longest): chance.randbytes(VALUE_BYTES_MAX) for _ in range(18)
            }
            await users.put_many(values)
            assert await users.get_many(values) == values
            assert await _content(users) == values
            with pytest.raises(LimitExceeded):
                await users.put(bytes(longest + 1), b"")
            with pytest.raises(LimitExceeded):
                await users.put_many({"fits": b"", "large": bytes(VALUE_BYTES_MAX + 1)})
            assert await users.get("fits") is None
            await users.drop()

        self.check(body)

    @both_kinds
    def test_an_entry_expires_after_its_ttl_unless_it_is_replaced(self, writes: MapWrites) -> None:
        async def body(client: AsyncClient, name: str) -> None:
            users = client.map(name, values=int, writes=writes)
            await users.put("replaced", 0, ttl=0.05)
            await users.put("replaced", 1)
            lasting = {"day": DAY, "15 years": 15 * 365 * DAY, "ages": 1e15}
            for key, ttl in lasting.items():
                await users.put(key, 1, ttl=ttl)
            await users.put("short", 0)
            version = await users.put("short", 1, ttl=0.05)
            await users.put_many({"batch": 1}, ttl=0.05)
            await _until_gone(users, "batch")
            entry = await users.get_entry("short")
            assert entry is not None
            assert entry.value is None
            assert entry.version >= version
            assert await _content(users) == dict.fromkeys(("replaced", *lasting), 1)
            assert await users.count() == 4
            assert await users.setdefault("short", 2) == await users.get("short") == 2

        self.check(body)

    @both_kinds
    def test_a_scan_returns_each_lasting_key_once_while_others_write(
        self, writes: MapWrites
    ) -> None:
        async def body(client: AsyncClient, name: str) -> None:
            users = client.map(name, values=int, writes=writes)
            await users.put_many(dict.fromkeys(range(1_200), 0))
            assert await users.count() == 1_200
            seen: list[Key] = []
            async for page in users.pages():
                seen += [key for key, _ in page]
                await users.put_many({page[0][0]: 1, len(seen) % 1_000: 1, -len(seen): 1})
                await users.delete(1_000 + len(seen) % 200)
            assert len(seen) == len(set(seen))
            assert set(seen) >= set(range(1_000))

        self.check(body)

    @both_kinds
    def test_a_map_is_listed_while_it_has_entries(self, writes: MapWrites) -> None:
        async def body(client: AsyncClient, name: str) -> None:
            async def listed() -> list[MapInfo]:
                return [each for each in await client.list_maps() if each.name == name]

            users = client.map(name, writes=writes)
            await users.get("ann")
            await users.delete("bob")
            await users.put("eve", b"", ttl=0.05)
            await _until_gone(users, "eve")
            assert await listed() == []
            await users.put_many({"ann": b"", "bob": b""})
            assert await listed() == [MapInfo(name, writes.value)]
            await users.clear()
            assert await listed() == []

        self.check(body)

    @both_kinds
    def test_a_drop_deletes_one_map_and_a_write_creates_it_again(self, writes: MapWrites) -> None:
        async def body(client: AsyncClient, name: str) -> None:
            (other_kind,) = set(MapWrites) - {writes}
            users = client.map(name, writes=writes)
            others = client.map(name, writes=other_kind), client.map(f"{name}2", writes=writes)
            values = dict.fromkeys(range(30), b"1")
            for each in (users, *others):
                await each.put_many(values)
            assert await users.drop()
            assert await users.get_many(values) == await _content(users) == {}
            assert not await users.drop()
            await users.put(1, b"new")
            assert await _content(users) == {1: b"new"}
            assert [await _content(each) for each in others] == [values, values]
            assert await client.maps.drop(name)
            assert [await each.count() for each in (users, *others)] == [0, 0, 30]

        self.check(body)

    def test_a_read_at_one_can_ask_for_a_version(self) -> None:
        async def body(client: AsyncClient, name: str) -> None:
            users, one = client.map(name, values=int), MapConsistency.ONE
            for number in range(20):
                version = await users.put("ann", number)
                found = await users.get_entry("ann", after=version, consistency=one)
                assert found == (number, version)
            await users.put("bob", 1, consistency=one)
            async with asyncio.timeout(PATIENCE_SECONDS):
                while len([item async for item in users.items(consistency=one)]) < 2:  # noqa: ASYNC110  no event tells
                    await asyncio.sleep(0.05)

        self.check(body)

    @pytest.mark.parametrize("level", [MapConsistency.ALL, MapConsistency.SLOPPY])
    def test_a_write_has_its_consistency_or_is_refused(self, level: MapConsistency) -> None:
        async def body(client: AsyncClient, name: str) -> None:
            users, able = client.map(name), client.maps.capabilities
            is_offered = able.level_all if level is MapConsistency.ALL else able.level_sloppy
            with _works_if(is_offered, level.name):
                await users.put("ann", b"1", consistency=level)
            assert await users.get("ann") == (b"1" if is_offered else None)

        self.check(body)

    def test_calls_for_another_kind_of_map_are_refused(self) -> None:
        async def body(client: AsyncClient, name: str) -> None:
            plain, serial = client.map(name), client.map(name, writes=SERIAL)
            with pytest.raises(InvalidRequest, match="only serial maps"):
                await plain.compare_and_set("ann", None, b"1")
            with pytest.raises(InvalidRequest, match="SERIAL is for maps with serial writes"):
                await plain.put("ann", b"1", consistency=MapConsistency.SERIAL)
            with pytest.raises(InvalidRequest, match="read and written at SERIAL"):
                await serial.get("ann", consistency=MapConsistency.ONE)
            with pytest.raises(InvalidRequest, match="does not support max_idle"):
                await serial.put("ann", b"1", max_idle=1)
            assert (await plain.count(), await serial.count()) == (0, 0)

        self.check(body)

    def test_compare_and_set_writes_only_over_the_expected_value(self) -> None:
        async def body(client: AsyncClient, name: str) -> None:
            stock = client.map(name, writes=SERIAL)
            assert not await stock.compare_and_set("tea", b"", b"1")
            assert await stock.get_entry("tea") is None
            steps = (None, None, b"", b"1", b"1", None, b"2")
            for before, after in zip(steps, steps[1:], strict=False):  # noqa: RUF007  as a table
                for wrong in {None, b"", b"1", b"2"} - {before}:
                    assert not await stock.compare_and_set("tea", wrong, b"wrong")
                assert await stock.compare_and_set("tea", before, after)
                assert await stock.get("tea") == after

        self.check(body)

    def test_compare_and_set_takes_an_expired_value_for_none(self) -> None:
        async def body(client: AsyncClient, name: str) -> None:
            holders = client.map(name, writes=SERIAL)
            for key in ("renewed", "taken", "watched"):
                assert await holders.compare_and_set(key, None, b"ann", ttl=DAY)
                assert await holders.compare_and_set(key, b"ann", b"ann", ttl=0.05)
            await _until_gone(holders, "watched")
            assert not await holders.compare_and_set("renewed", b"ann", b"ann")
            assert await holders.compare_and_set("taken", None, b"bob")
            assert await _content(holders) == {"taken": b"bob"}

        self.check(body)

    def test_each_increment_of_competing_clients_counts_once(self) -> None:
        async def body(client: AsyncClient, name: str) -> None:
            async def add(times: int) -> None:
                async with self.open() as own:
                    counts = own.map(name, values=int, writes=SERIAL)
                    while times:
                        count = await counts.get("visits")
                        times -= await counts.compare_and_set("visits", count, (count or 0) + 1)

            await asyncio.gather(*(add(15) for _ in range(4)))
            assert await client.map(name, values=int, writes=SERIAL).get("visits") == 60

        self.check(body)

    def test_of_competing_clients_one_sets_a_default_and_one_pops_it(self) -> None:
        async def body(client: AsyncClient, name: str) -> None:
            async with self.open() as second, self.open() as third:
                maps = [
                    each.map(name, values=int, writes=SERIAL) for each in (client, second, third)
                ]
                for key in range(5):
                    setting = (each.setdefault(key, own) for own, each in enumerate(maps * 2))
                    (winner,) = set(await asyncio.gather(*setting))
                    popped = await asyncio.gather(*(each.pop(key, None) for each in maps * 2))
                    assert [each for each in popped if each is not None] == [winner]

        self.check(body)

    @both_kinds
    def test_changes_come_in_order_after_their_start(self, writes: MapWrites) -> None:
        async def body(client: AsyncClient, name: str) -> None:
            users = client.map(name, values=int, writes=writes)
            await users.put("before", 1)
            with _works_if(client.maps.capabilities.changes, "changes"):
                async with aclosing(users.watch()) as changes:
                    assert await anext(changes) == ChangesMissed()
                    await client.map(f"{name}2", values=int, writes=writes).put("ann", 7)
                    for value in (1, 1, None):
                        version = await (users.put("ann", value) if value else users.delete("ann"))
                        assert await _next_of(changes, "ann") == MapChange("ann", value, version)
                    for number in range(30):
                        await users.put("bob", number)
                    heard = [-1]
                    while heard[-1] != 29:
                        heard.append((await _next_of(changes, "bob")).value)
                    assert heard == sorted(set(heard))

        self.check(body)

    def test_who_follows_the_changes_learns_of_a_drop(self) -> None:
        async def body(client: AsyncClient, name: str) -> None:
            users = client.map(name)
            with _works_if(client.maps.capabilities.changes, "changes"):
                async with aclosing(users.watch()) as changes:
                    await anext(changes)
                    await users.put("ann", b"1")
                    await _next_of(changes, "ann")
                    await users.drop()
                    assert (await anext(changes))[:2] in ((), ("ann", None))

        self.check(body)

    def test_an_entry_expires_when_it_is_not_read(self) -> None:
        async def body(client: AsyncClient, name: str) -> None:
            users = client.map(name)
            with _works_if(client.maps.capabilities.max_idle, "max_idle"):
                await users.put("ann", b"1", max_idle=0.01)
            await _until_gone(users, "ann")

        self.check(body)

    def test_a_near_cache_has_the_own_writes(self) -> None:
        async def body(client: AsyncClient, name: str) -> None:
            with _works_if(client.maps.capabilities.near_cache, "near cache"):
                users = client.map(name, near_cache=NearCache())
                await users.put("ann", b"1")
                assert await users.get("ann") == b"1"

        self.check(body)

    def test_values_merge(self) -> None:
        async def body(client: AsyncClient, name: str) -> None:
            with _works_if(client.maps.capabilities.merging, "merging"):
                visits = client.merging_map(name).counter("visits")
                await asyncio.gather(visits.add(1), visits.add(2))
                assert await visits.get() == 3

        self.check(body)

    def test_the_servers_are_asked_for_functions(self) -> None:
        async def body(client: AsyncClient, name: str) -> None:
            users = client.map(name, values=int, writes=SERIAL)
            has_them = client.maps.capabilities.functions
            # No server has this function, and one that has functions says so.
            wanted = "quorate_contract:missing" if has_them else "functions"
            with pytest.raises(InvalidRequest, match=wanted) as update:
                await users.update("ann", "quorate_contract:missing")
            with pytest.raises(InvalidRequest, match=wanted) as find:
                await anext(users.find("quorate_contract:missing", 1))
            assert {each.type is UnsupportedByEngine for each in (update, find)} == {not has_them}

        self.check(body)

    def test_a_change_that_was_never_sent_is_resolved_as_not_made(self) -> None:
        async def body(client: AsyncClient, name: str) -> None:
            users = client.map(name, writes=SERIAL)
            key = map_prefix(name, b"s") + b"\x01"
            with _works_if(client.maps.capabilities.resolve, "resolve"):
                assert not await users.resolve(ChangeUnknown("lost", key, 1, 1 << 62))

        self.check(body)

    def test_the_nodes_tell_their_status(self) -> None:
        async def body(client: AsyncClient, name: str) -> None:
            await client.map(name).put("ann", b"1")
            with _works_if(client.maps.capabilities.nodes, "nodes"):
                assert await client.maps.statuses()

        self.check(body)

    def test_a_closed_client_refuses_calls(self) -> None:
        async def body(_: AsyncClient, name: str) -> None:
            async with self.open() as client:
                users = client.map(name)
                await users.put("ann", b"1")
            with pytest.raises(Unavailable, match="closed"):
                await users.get("ann")

        self.check(body)


@contextmanager
def _works_if(is_offered: bool, what: str) -> Iterator[None]:  # noqa: FBT001  a capability
    """Expect a block to work, or else to be refused with an error that names `what`."""
    with nullcontext() if is_offered else pytest.raises(UnsupportedByEngine, match=what):
        yield


async def _content(users: Map[Key, Any]) -> dict[Any, Any]:
    items = [item async for item in users.items()]
    assert len(dict(items)) == len(items), "a scan returns each key once"
    return dict(items)


async def _until_gone(users: Map[Key, Any], key: Key) -> None:
    async with asyncio.timeout(PATIENCE_SECONDS):
        while await users.get(key) is not None:  # noqa: ASYNC110  the engine's own clock counts
            await asyncio.sleep(0.1)


async def _next_of(changes: AsyncIterator[Any], key: Key) -> Any:
    """Return the next change of a key. A slow owner may still tell the write of "before"."""
    async with asyncio.timeout(PATIENCE_SECONDS):
        while (change := await anext(changes))[:1] == ("before",):
            pass
    assert change[:1] == (key,)
    return change
