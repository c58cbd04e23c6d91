"""What ends its process is parked, and what only ran beside it is finished."""

from __future__ import annotations

import asyncio
import subprocess
import sys
import threading
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
from tests.transactions.working import eventually, left_by_the_dead, worker
from tests.waiting import until

from quorate import AsyncClient, Client
from quorate.errors import TransactionUndone
from quorate.ledger.ledger import Ledger
from quorate.ledger.records import Part, PartKind
from quorate.protocol.commit import PartState, Phase
from quorate.transactions import Plan, Retry
from quorate.transactions.encoding import values
from quorate.transactions.takeover import suspects

NO_ARGUMENTS = values.encode([], "none")
KILLS, NOTES = f"{__name__}:kills", f"{__name__}:notes"


class Supervised:
    """A worker that is started again whenever it dies. Its process is a client in this one."""

    def __init__(self, url: str) -> None:
        self.url = url
        self.deaths = 0
        self.running = 0
        self.noted: list[object] = []
        self.may_end = asyncio.Event()
        self.dies = asyncio.Event()
        self.client = AsyncClient(url)

    async def run(self) -> None:
        while True:
            async with AsyncClient(self.url) as dying, worker(dying):
                await self.dies.wait()
                self.deaths += 1
                self.dies.clear()
                dying._scope.cancel()
                dying._transactions = None  # it has no time for last words

    async def parked(self) -> list[str]:
        return [each.parked for each in await self.client.transactions.unfinished() if each.parked]

    async def only_parked_are_left(self) -> bool:
        return all(each.parked for each in await self.client.transactions.unfinished())

    async def start(self, *functions: Callable[[], object], name: str = "") -> str:
        plan, before = Plan(), []
        for function in functions:
            before = [plan.step(function, after=before)]
        return await self.client.transactions.start(plan, name, here=False)


world: Supervised


@asynccontextmanager
async def supervised(path: Path) -> AsyncIterator[Supervised]:
    global world  # noqa: PLW0603  steps reach it by their module
    world = Supervised(f"memory:{path}")
    async with world.client:
        running = asyncio.create_task(world.run())
        yield world
        running.cancel()
        await asyncio.gather(running, return_exceptions=True)


async def kills() -> None:
    for _ in range(20):  # the plans beside it begin
        await asyncio.sleep(0)
    world.dies.set()
    await asyncio.Event().wait()


async def notes(what: object = None) -> None:
    world.noted.append(what)


async def takes_a_moment() -> None:
    """It is still running when a killer beside it strikes."""
    for _ in range(100):
        await asyncio.sleep(0)


async def waits() -> None:
    world.running += 1
    try:
        await world.may_end.wait()
    finally:
        world.running -= 1


@pytest.mark.slow
@pytest.mark.parametrize(("killers", "innocents"), [(1, 1), (3, 50)])
def test_killers_are_parked_and_the_plans_beside_them_finish(
    tmp_path: Path, killers: int, innocents: int
) -> None:
    async def main() -> None:
        async with supervised(tmp_path) as world:
            for function in [kills] * killers + [takes_a_moment] * innocents:
                await world.start(function)
            await eventually(world.only_parked_are_left)
            reasons = await world.parked()
            assert len(reasons) == killers
            assert all(f"part 1 ({KILLS}) ends or freezes its process" in x for x in reasons)
            outcomes = [each.phase for each in await world.client.transactions.finished()]
            assert outcomes == ["committed"] * innocents
            assert world.deaths <= 4 * killers

    asyncio.run(main())


def message(target: str, *arguments: object) -> Part:
    encoded = values.encode(list(arguments), "it")
    return Part(PartKind.MESSAGE, PartState.DONE, confirm=target, arguments=encoded, order="a")


@pytest.mark.parametrize(
    ("phase", "part"),
    [
        (Phase.OPEN, Part(PartKind.CALL, PartState.DONE, (), NOTES, "", KILLS, NO_ARGUMENTS)),
        (Phase.COMMITTING, Part(PartKind.CALL, PartState.DONE, (), NOTES, KILLS, "", NO_ARGUMENTS)),
        (Phase.COMMITTING, message(KILLS)),
    ],
    ids=["undo", "confirm", "message"],
)
def test_an_end_that_kills_is_parked(tmp_path: Path, phase: Phase, part: Part) -> None:
    async def main() -> None:
        async with supervised(tmp_path) as world:
            await left_by_the_dead(world.client, phase, part)
            (reason,) = await eventually(world.parked)
            assert f"({KILLS}) ends or freezes its process: 4 processes" in reason

    asyncio.run(main())


def test_messages_behind_a_killer_are_not_blamed(tmp_path: Path) -> None:
    async def main() -> None:
        async with supervised(tmp_path) as world:
            killer = await left_by_the_dead(world.client, Phase.COMMITTING, message(KILLS))
            for number in range(5):
                await left_by_the_dead(world.client, Phase.COMMITTING, message(NOTES, number))
            await eventually(world.parked)
            await world.client.transactions.forget(killer)
            await eventually(lambda: len(world.noted) == 5)
            assert (world.noted, await world.parked()) == ([0, 1, 2, 3, 4], [])

    asyncio.run(main())


def test_a_killer_that_is_retried_costs_one_more_process(tmp_path: Path) -> None:
    async def main() -> None:
        async with supervised(tmp_path) as world:
            killer = await world.start(kills)
            await eventually(world.parked)
            await world.client.transactions.retry(killer)
            await eventually(world.parked)
            assert world.deaths == 5

    asyncio.run(main())


async def kills_at_first() -> None:
    """It survives its third try."""
    world.noted.append(None)
    if len(world.noted) % 3:
        await kills()


def test_deaths_in_different_steps_do_not_add_up(tmp_path: Path) -> None:
    async def main() -> None:
        async with supervised(tmp_path) as world:
            await world.client.transactions.result(await world.start(*[kills_at_first] * 4))
            assert world.deaths == 8

    asyncio.run(main())


def test_a_slow_suspect_does_not_stop_the_worker_and_is_not_blamed_for_others(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(suspects, "ALONE_SECONDS", 0.01)

    async def main() -> None:
        async with supervised(tmp_path) as world:
            slow = await world.start(waits)
            for deaths in range(1, 4):
                await eventually(lambda: world.running)
                world.dies.set()
                await eventually(lambda deaths=deaths: world.deaths == deaths)
            await eventually(lambda: world.running)
            await world.client.transactions.result(await world.start(notes))
            await world.start(kills_at_first)
            await eventually(lambda: world.deaths == 4)
            world.may_end.set()
            await world.client.transactions.result(slow)

    asyncio.run(main())


def test_workers_that_are_stopped_count_against_nobody(tmp_path: Path) -> None:
    async def main() -> None:
        global world  # noqa: PLW0603  as above
        world = Supervised(f"memory:{tmp_path}")
        async with world.client:
            slow = await world.start(waits)
            for _ in range(6):
                async with AsyncClient(world.url) as deployed, worker(deployed):
                    await eventually(lambda: world.running)
            ledger = await Ledger.read(world.client.store, slow)
            assert ledger is not None
            assert (suspects.count_death(ledger), suspects.deaths_of(ledger)) == ("", 0)

    asyncio.run(main())


began, may_end = threading.Event(), threading.Event()


def blocks() -> None:
    began.set()
    may_end.wait()


def test_that_is_on_record_before_a_worker_waits_for_its_threads(tmp_path: Path) -> None:
    async def main() -> None:
        async with AsyncClient(f"memory:{tmp_path}") as client:
            plan = Plan()
            plan.step(blocks)
            slow = await client.transactions.start(plan, here=False)

            async def is_excused() -> bool:
                ledger = await Ledger.read(client.store, slow)
                assert ledger is not None
                suspects.count_death(ledger)
                return not suspects.deaths_of(ledger)

            stopped = AsyncClient(f"memory:{tmp_path}")
            async with worker(stopped):
                await eventually(began.is_set)
            assert not await is_excused()
            closing = asyncio.create_task(stopped.close())
            await eventually(is_excused)
            may_end.set()
            await closing

    asyncio.run(main())


class Panic(BaseException):
    """As PyO3 raises it."""


def raises(name: str) -> None:
    raise {each.__name__: each for each in (Panic, KeyboardInterrupt, GeneratorExit)}[name]


@pytest.mark.parametrize("name", ["Panic", "KeyboardInterrupt", "GeneratorExit"])
def test_whatever_a_step_raises_fails_its_plan_and_nothing_else(name: str) -> None:
    with Client("memory:") as client:
        plan = Plan()
        plan.step(raises, name, retry=Retry())
        with pytest.raises(TransactionUndone, match=name):
            client.transactions.result(client.transactions.start(plan))


JOBS = """
import os, time
from quorate.ledger import owner

owner.TTL_SECONDS = 1.0 if "WORKER" in os.environ else owner.TTL_SECONDS

def crashes():
    time.sleep(0.05)
    os.kill(os.getpid(), 9)

def healthy():
    time.sleep(0.5)
"""


@pytest.mark.slow
@pytest.mark.system
def test_real_workers_outlive_a_step_that_crashes(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "crashing_jobs.py").write_text(JOBS)
    monkeypatch.syspath_prepend(tmp_path)
    jobs, url = __import__("crashing_jobs"), f"file:{tmp_path}/store"
    monkeypatch.setenv("WORKER", "1")
    line = [sys.executable, "-m", "quorate", "transaction", "work", "crashing_jobs", "--url", url]
    line += ["--processes", "0"]
    with Client(url) as client:
        for function in (jobs.crashes, jobs.healthy):
            plan = Plan()
            plan.step(function)
            client.transactions.start(plan, function.__name__, here=False)
        for _ in range(4):
            assert subprocess.run(line, cwd=tmp_path, check=False, timeout=60).returncode == -9
        with subprocess.Popen(line, cwd=tmp_path) as last:
            try:
                client.transactions.result("healthy", timeout=60)
                until(lambda: "crashing_jobs:crashes" in client.transactions.info("crashes").parked)
            finally:
                last.terminate()
