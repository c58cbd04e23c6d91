"""The programs that use the cluster: they draw writes, and record them in the ledger."""

from __future__ import annotations

import asyncio
import itertools
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from functools import partial
from random import Random

from tests.operations.kinds import (
    KINDS,
    NAMES,
    ORDERS,
    TABLE,
    attributes,
    content,
    items_of,
    statement,
    things_of,
)
from tests.operations.ledger import COUNTER, ELEMENTS, Ledger, Thing, Value

from quorate import AsyncClient
from quorate.errors import (
    DiskFull,
    InvalidRequest,
    LockError,
    OutcomeUnknown,
    PathMissing,
    StatementFailed,
    TransactionError,
    Unavailable,
)
from quorate.transactions import Plan

PASSING = (Unavailable, OutcomeUnknown, DiskFull, StatementFailed, TransactionError, LockError)
"""What programs may get while nodes are down or full."""
ORDER_KEYS = "ab"
DEAD_CONNECTIONS_MAX = 5
CHARGES: Counter[str] = Counter()
"""How often the service that the cluster's plans call was called, for each order."""


async def charge(order: str) -> None:
    CHARGES[order] += 1


class Programs:
    """One program for each kind of data, one for transactions, and one that takes a lock."""

    client: AsyncClient

    def __init__(self, ledger: Ledger, chance: Random) -> None:
        self.is_clock_ahead = False
        """Serial maps refuse the changes of a program whose clock is over an hour ahead."""
        self.dropped: set[Thing] = set()
        self._ledger = ledger
        self._chance = chance
        self._numbers = itertools.count(1)
        self._token = 0
        steps: list[Callable[[], Awaitable[None]]] = [
            *(partial(self._change, kind) for kind in KINDS),
            lambda: self.order(chance.choice(ORDER_KEYS)),
            self.lock,
        ]
        self._steps = [partial(_alone, asyncio.Lock(), step) for step in steps]

    async def fill(self) -> None:
        """Write most keys of everything."""

        async def fill(thing: Thing) -> None:
            for key in KINDS[thing.kind].keys:
                if self._chance.random() < 0.7:
                    await self.write(thing, key, next(self._numbers))

        await together(*(fill(Thing(kind, name)) for kind in KINDS for name in NAMES))
        await self.order_all()

    async def write_some(self, rounds: int = 1, *, may_fail: bool = False) -> None:
        """Let each program write. A dead connection shows only by use, even in a sound cluster."""

        async def repeat(step: Callable[[], Awaitable[None]]) -> None:
            for _ in range(0 if may_fail else DEAD_CONNECTIONS_MAX):
                with suppress(OutcomeUnknown):
                    return await step()
            with suppress(*(PASSING if may_fail else ())):
                for _ in range(rounds):
                    await step()
            return None

        await together(*map(repeat, self._steps))

    @asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        """Write during the body: often at first, and more rarely the longer it lasts."""
        ended = asyncio.Event()

        async def repeat(step: Callable[[], Awaitable[None]]) -> None:
            pause = 0.02
            while not ended.is_set():
                with suppress(*PASSING):
                    await step()
                with suppress(TimeoutError):
                    async with asyncio.timeout(self._chance.random() * pause):
                        await ended.wait()
                pause = min(4 * pause, 5.0)

        writing = asyncio.ensure_future(together(*map(repeat, self._steps)))
        try:
            await asyncio.sleep(self._chance.random() * 0.02)
            yield
            ended.set()
            await writing
        finally:
            writing.cancel()

    async def write(self, thing: Thing, key: str, value: Value) -> None:
        values = [value]
        if key == COUNTER:
            values = [(each or 0) + 1 for each in self._ledger.possible((thing, key))]
        elif key in ELEMENTS:
            values = [value and 1]
        with self._ledger.writing({(thing, key): values}):
            try:
                await KINDS[thing.kind].write(self.client, thing.name, key, value)
            except InvalidRequest as error:
                if self.is_clock_ahead and thing.kind == "serial map" and "skew" in str(error):
                    raise Unavailable(str(error)) from error  # it too must leave no trace
                raise

    async def drop(self, thing: Thing) -> None:
        self.dropped.add(thing)
        with self._ledger.writing({item: [None] for item in items_of(thing)}, atomic=False):
            await KINDS[thing.kind].drop(self.client, thing.name)

    async def give_up_znodes(self) -> None:
        things = things_of("znodes")
        self.dropped.update(things)
        with self._ledger.writing({item: [None] for item in items_of(*things)}):
            await self.client.znodes.delete("/", recursive=True)

    async def order(self, key: str) -> None:
        value = next(self._numbers)
        with self._ledger.writing({(thing, key): [value] for thing in ORDERS}):
            async with self.client.transaction() as transaction:
                branch = await transaction.enlist(self.client.database("orders"))
                await branch.execute(TABLE)
                await branch.execute(*statement(key, value))
                transaction.put(f"orders/{key}", str(value))
                path = f"orders/{key}"
                await transaction.files.write(path, content(value), attributes=attributes(value))

    async def order_all(self) -> None:
        for key in ORDER_KEYS:
            await self.order(key)

    async def queue_charge(self) -> str:
        """Leave a plan to the workers, and return its order."""
        order, plan = f"order {next(self._numbers)}", Plan()
        CHARGES[order] = 0
        plan.step(charge, order)
        await self.client.transactions.start(plan, here=False)
        return order

    async def lock(self) -> None:
        """Fail unless the fencing token is above all earlier ones."""
        lock = self.client.lock("lock", ttl=2.0)
        held = await lock.acquire(timeout=10)
        assert held.token > self._token, f"the token {held.token} follows {self._token}"
        self._token = held.token
        await lock.release()

    async def _change(self, kind: str) -> None:
        chance = self._chance
        thing, key = Thing(kind, chance.choice(NAMES)), chance.choice(KINDS[kind].keys)
        draw = chance.random()
        if draw < 0.03:
            await self.drop(thing)
        elif draw < 0.25:
            await self.write(thing, key, None)
        elif draw < 0.45 and kind == "files":
            await self._copy_file(thing, key, moves=draw < 0.35)
        else:
            await self.write(thing, key, next(self._numbers))

    async def _copy_file(self, thing: Thing, key: str, *, moves: bool) -> None:
        """Copies share their chunks, which must outlive the removal of either."""
        other = Thing(thing.kind, self._chance.choice(NAMES))
        source, target = (thing, key), (other, self._chance.choice("ab"))
        values = self._ledger.possible(source)
        if source == target or None in values:
            return
        files = self.client.files
        with suppress(PathMissing):
            await files.make_directory(other.name)
            with self._ledger.writing({target: values, **({source: [None]} if moves else {})}):
                call = files.rename if moves else files.copy
                await call(f"{thing.name}/{key}", f"{other.name}/{target[1]}")


async def _alone(turn: asyncio.Lock, step: Callable[[], Awaitable[None]]) -> None:
    async with turn:
        await step()


async def together(*calls: Awaitable[None]) -> None:
    """Run calls at the same time until all have ended, and raise the first error."""
    for outcome in await asyncio.gather(*calls, return_exceptions=True):
        if isinstance(outcome, BaseException):
            raise outcome
