"""A program that uses a cluster while its nodes are upgraded, and fails if it notices that.

    python -m tests.system.upgrade_load URL NAME KIND...

Each KIND of work goes on until the program's input ends. Meanwhile it prints how many rounds every
kind has done at least, and in the end what it did, as JSON. It runs with earlier versions of the
package, too, so it uses only what these have.
"""

from __future__ import annotations

import asyncio
import json
import sys
from collections.abc import Awaitable, Callable, Sequence
from typing import TYPE_CHECKING

import quorate

if TYPE_CHECKING:
    from quorate.sql.client.database import Transaction

TIMEOUT_SECONDS = 30.0
PAUSE_SECONDS = 0.01
"""Between two rounds, so that the machine has time for the nodes."""
ACCOUNTS = 4
MAP_KEYS = 100
FILES = 10


class Load:
    """The work of one program. Each method does one round of a kind."""

    def __init__(self, client: quorate.AsyncClient, name: str, kinds: Sequence[str]) -> None:
        self._client = client
        self._name = name
        self.rounds = dict.fromkeys(kinds, 0)
        self.written: list[int] = []
        """The revision of each write, in order."""
        self.seen: list[int] = []
        """The revisions that the watch saw."""

    async def write(self, number: int) -> None:
        key = f"written/{self._name}/{number}"
        self.written.append(await self._client.kv.put(key, str(number)))
        found = await self._client.kv.get(key)
        assert found is not None, f"{key} was acknowledged and is gone"
        assert found.value == str(number).encode()

    async def count(self, _: int) -> None:
        async with self._client.lock("count", ttl=20):
            found = await self._client.kv.get("count")
            await self._client.kv.put("count", str(int(found.value) + 1 if found else 1))

    async def map(self, number: int) -> None:
        numbers = self._client.map(f"numbers of {self._name}", values=int)
        await numbers.put(number % MAP_KEYS, number)
        assert await numbers.get(number % MAP_KEYS) == number

    async def database(self, number: int) -> None:
        source, target = number % ACCOUNTS, (number + 1) % ACCOUNTS
        move = "UPDATE account SET balance = balance + ? WHERE id = ?"

        async def transfer(transaction: Transaction) -> None:
            await transaction.executemany(move, [(-1, source), (1, target)])
            await transaction.execute("INSERT INTO transfer VALUES (?, ?)", (self._name, number))

        await self._client.database("bank").run(transfer)

    async def file(self, number: int) -> None:
        path, data = f"files/{self._name}/{number % FILES}", str(number).encode() * 10_000
        await self._client.files.write(path, data)
        assert await self._client.files.read(path) == data

    async def topic(self, number: int) -> None:
        await self._client.topic(self._name).send(str(number).encode())

    async def znode(self, number: int) -> None:
        path, data = f"/{self._name}", str(number).encode()
        try:
            await self._client.znodes.put(path, data)
        except quorate.OutcomeUnknown:  # as documented, the client does not repeat it
            await self._client.znodes.put(path, data)
        found = await self._client.znodes.get(path)
        assert found is not None
        assert found.data == data

    async def repeat(self, kind: str, ended: asyncio.Event) -> None:
        """Do rounds of one kind until the end."""
        work: Callable[[int], Awaitable[None]] = getattr(self, kind)
        while not ended.is_set():
            await work(self.rounds[kind])
            self.rounds[kind] += 1
            print(min(self.rounds.values()), flush=True)
            await asyncio.sleep(PAUSE_SECONDS)

    async def watch(self) -> None:
        """See every write of this program, once and in order."""
        prefix = f"written/{self._name}/"
        start = await self._client.kv.put(f"began/{self._name}", "")
        async with self._client.kv.watch(prefix=prefix, from_revision=start) as events:
            async for event in events:
                self.seen.append(event.kv.revision)

    async def saw_all(self) -> None:
        """Wait until the watch has seen the last write, and check that it missed none."""
        async with asyncio.timeout(TIMEOUT_SECONDS):
            while not self.seen or self.seen[-1] < self.written[-1]:  # noqa: ASYNC110  the watch runs on
                await asyncio.sleep(PAUSE_SECONDS)
        assert self.seen == self.written


async def main() -> None:
    """Work until the input ends."""
    url, name, *kinds = sys.argv[1:]
    ended = asyncio.Event()
    asyncio.get_running_loop().add_reader(sys.stdin, ended.set)
    async with quorate.AsyncClient(url, timeout=TIMEOUT_SECONDS) as client:
        load = Load(client, name, kinds)
        # Losing the lock would cancel the work, and end the program with an error.
        async with client.lock(f"kept by {name}", ttl=20), asyncio.TaskGroup() as group:
            watching = group.create_task(load.watch())
            work = [group.create_task(load.repeat(kind, ended)) for kind in load.rounds]
            await asyncio.wait(work)
            await load.saw_all()
            watching.cancel()
    print(json.dumps(load.rounds))


if __name__ == "__main__":
    asyncio.run(main())
