"""Compares a cluster with the ledger, and its health with what can be read."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Iterable
from contextlib import suppress
from typing import TypeAlias

from tests.operations.kinds import KINDS, ORDERS, THINGS, UNREADABLE, items_of, things_in, things_of
from tests.operations.ledger import ABSENT, Ledger, Mark, Thing
from tests.operations.programs import PASSING, Programs
from tests.operations.site import Site

from quorate import ReadConsistency
from quorate.engines.cluster import ClusterStore
from quorate.errors import QuorateError
from quorate.hosting.recovery import LOST
from quorate.store.health import STORE, ClusterHealth

Found: TypeAlias = dict[Thing, dict[str, int] | None]
"""The values of all things; None if one can't be read."""
COMMIT_BYTES = 32 * 1024
"""What SQLite may need for one small commit."""
WAIT_SECONDS = 90
WRITABLE = (STORE, "maps", "files")
PROBE = ("CREATE TABLE IF NOT EXISTS probe(a)", "INSERT INTO probe VALUES (1)")


def unavailable_in(health: ClusterHealth) -> list[tuple[str, str]]:
    """Return the services and names of what is unavailable, with things in the place of groups."""
    found = []
    for each in (each for each in health.problems if each.unavailable):
        things = things_in(each.service, each.text)
        found += [(each.service, name) for name in [e.name for e in things] or [each.name]]
    return found


class Audit:
    """Its methods need that no program writes."""

    def __init__(self, site: Site, ledger: Ledger, programs: Programs) -> None:
        self.site = site
        self._ledger = ledger
        self._programs = programs
        self._replicated = ledger.mark()
        """When all copies were last equal. No loss excuses an older value than one of then."""
        self._errors: dict[Thing, str] = {}

    @property
    def store(self) -> ClusterStore:
        store = self._programs.client.store
        assert isinstance(store, ClusterStore)
        return store

    async def attempts(self, goal: object) -> AsyncIterator[None]:
        """Yield again and again, with growing pauses. Fail if the loop is not left in time."""
        now, pause = asyncio.get_running_loop().time, 0.05
        deadline = now() + WAIT_SECONDS
        while now() < deadline:
            assert not self.site.failures(), self.site.failures()
            yield
            await asyncio.sleep(pause)
            pause = min(1.5 * pause, 2.0)
        problems = [each.text for each in (await self.store.health()).problems]
        raise AssertionError(f"waited in vain for {goal}; {problems=}; errors={self._errors}")

    async def health(self) -> ClusterHealth:
        async for _ in self.attempts("the health"):
            with suppress(*PASSING):
                return await self.store.health()
        raise AssertionError

    def excuse(self, things: Iterable[Thing], *, wholly: bool = False) -> None:
        """Accept a named loss: of the latest writes, or `wholly` of any item."""
        past = self._ledger.since(self._replicated)
        for item in items_of(*things):
            self._ledger.allow(item, past[item] | ABSENT if wholly else past[item])

    def excuse_any_age(self, things: Iterable[Thing]) -> None:
        """Accept any earlier state: it is that of a former copy, which was not deleted yet."""
        past = self._ledger.since(Ledger().mark())
        for item in items_of(*things):
            self._ledger.allow(item, past[item])

    def excuse_store(self) -> None:
        """Accept a loss of the store's latest writes, which also create and drop other data."""
        state = self._replicated.state
        listed = (*things_of("databases"), *things_of("streams"), *things_of("znodes"))
        new = [e for e in listed if all(None in state[i] for i in items_of(e))]
        self.excuse((*things_of(STORE), *things_of("files"), *new, *self._programs.dropped))

    async def check_damaged(self) -> tuple[ClusterHealth, Found]:
        """What can be read is right, and the health calls exactly the rest unavailable."""
        async for _ in self.attempts("a health that says what can't be used"):
            health, found = await self.health(), await self._read()
            failing = {KINDS[thing.kind].service for thing in self._errors}
            said = {each.name for each in health.services if each.unavailable}
            names = set(unavailable_in(health))
            own = [(KINDS[e.kind].service, e.name) for e in self._errors if "map" not in e.kind]
            if not failing <= said or not names.issuperset(own):
                continue
            if all([await self._is_impaired(each, names) for each in sorted(said - failing)]):
                return health, found
        raise AssertionError

    async def check_full(self, filled: Mark) -> None:
        """Reads go on. The health blames only full disks, and does so while writes are refused.

        It may call data unavailable whose writes still fit into the reserve of a full disk.
        Only what was written since `filled` may be unreadable, once a reserve is used up. Such a
        database still answers stale reads.
        """
        async for _ in self.attempts("reads, and a health that names the full disks"):
            await self._read()
            health = await self.health()
            texts = [each.text for each in health.problems if each.unavailable]
            unread = self._errors.keys() - (self._waiting_for_space(filled) if texts else set())
            if unread or not all("full" in e or "no space" in e for e in texts):
                continue
            if texts or not any([await self._is_impaired(e, set()) for e in WRITABLE]):
                break
        for thing in (each for each in self._errors if each.kind == "database"):
            database = self._programs.client.database(thing.name)
            await database.execute("SELECT * FROM sqlite_schema", consistency=ReadConsistency.STALE)

    def _waiting_for_space(self, filled: Mark) -> set[Thing]:
        """Return what can't be read before its last write ends, once a reserve is used up."""
        if min(map(self.site.free_bytes, self.site.members)) >= COMMIT_BYTES:
            return set()
        written = {thing for (thing, _), _ in self._ledger.writes[filled.position :]}
        return {thing for thing in written if thing.kind in ("database", "serial map")}

    async def check(self, *, whole: bool = True) -> None:
        """Everything can be read and is right, transactions are `whole`, and tokens have risen."""
        await self._end_transactions(may_skip=not whole)
        async for _ in self.attempts("a cluster that is available"):
            if (await self.health()).available:
                found = await self._read()
                if not self._errors:
                    break
        for thing, values in found.items():
            assert values is not None
            for item in items_of(thing):
                self._ledger.confirm(item, values.get(item[1]), keeps_doubts="map" in thing.kind)
        parts = [found[thing] for thing in ORDERS]
        assert not whole or parts[0] == parts[1] == parts[2], f"transactions are torn: {parts}"
        async for _ in self.attempts("the lock"):
            with suppress(*PASSING):
                await self._programs.lock()
                break

    async def wait_until_replicated(self) -> None:
        """All members are up, and all data has all its copies, which are equal."""
        async for _ in self.attempts("all copies"):
            health = await self.health()
            disks = (disk for node in health.nodes for disk in node.disks)
            if health.problems or any(disk.fault for disk in disks):
                continue
            up = {each.name: each.address for each in health.nodes if each.up}
            if up != {name: self.site.address(name) for name in self.site.members}:
                continue
            with suppress(*PASSING):
                *_, (count, agreed) = [each async for each in self._programs.client.maps.repair()]
                if agreed == count:
                    break
        await asyncio.sleep(0.1)  # for the slowest disk
        self._ledger.replicated()
        self._replicated = self._ledger.mark()
        self._programs.dropped.clear()

    async def _end_transactions(self, *, may_skip: bool) -> None:
        """Run a worker until it has ended what programs, a recovery or a restore have left."""
        with suppress(*PASSING):
            if not await self._is_transaction_open():
                return
        async with self.site.client(self.site.login) as client:
            working = asyncio.ensure_future(client.transactions.work())
            try:
                async for _ in self.attempts("the end of all transactions"):
                    with suppress(*PASSING):
                        if not await self._is_transaction_open():
                            return
                        for each in await client.transactions.unfinished():
                            if each.parked:
                                assert may_skip, f"nothing was lost, but {each}"
                                await client.transactions.skip(each.id, 1)
                                await client.transactions.retry(each.id)
            finally:
                working.cancel()
                await asyncio.gather(working, return_exceptions=True)

    async def _is_transaction_open(self) -> bool:
        client = self._programs.client
        return bool(
            await client.transactions.unfinished() or await client.database("orders").prepared()
        )

    async def _read(self) -> Found:
        """Read all things, and compare what can be read."""
        self._errors, client = {}, self._programs.client
        unfinished: set[Thing] = set()  # a worker may still have to commit what was acknowledged

        async def read(thing: Thing) -> dict[str, int] | None:
            try:
                if thing == ORDERS[1] and await client.database(thing.name).prepared():
                    unfinished.add(thing)
                return await KINDS[thing.kind].read(client, thing.name)
            except PASSING as error:
                self._errors[thing] = repr(error)
                return None

        found = dict(zip(THINGS, await asyncio.gather(*map(read, THINGS)), strict=True))
        for thing, values in found.items():
            if values is None or thing in unfinished:
                continue
            assert values.keys() <= set(KINDS[thing.kind].keys), f"{thing} has {values}"
            for item in items_of(thing):
                if values.get(item[1]) == UNREADABLE:
                    self._errors[thing] = f"{item[1]} can't be read"
                else:
                    self._ledger.compare(item, values.get(item[1]))
        return found

    async def _is_impaired(self, service: str, names: set[tuple[str, str]]) -> bool:
        """Return whether a readable service has a recorded loss, or refuses writes."""
        client = self._programs.client
        try:
            if service == STORE:
                await client.kv.put("probe", "")
            elif service == "databases":
                for name in sorted(name for each, name in names if each == service):
                    await client.database(name).batch(PROBE)
            elif service == "streams":
                for name in sorted(name for each, name in names if each == service):
                    await client.topic(name).send(None, key="probe")
            elif service in ("files", "znodes"):
                await KINDS[service].write(client, "probe", "a", 1)
            elif service == "maps":
                if (await client.kv.range(prefix=LOST)).count:
                    return True
                await client.map("probe").put_many(dict.fromkeys(range(64), b""))
        except QuorateError:
            return True
        return False
