"""A simulated process, with its event loop, clocks, disk and network connections.

Invariant: a process reaches the world only through its `Ports`. When it dies, they stop working;
only the disk remains.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Coroutine
from random import Random
from typing import Any

from quorate.runtime.ports import Background, Done, Ports
from quorate.simulation.disk import PowerLost, VirtualFiles
from quorate.simulation.loop import ProcessLoop
from quorate.simulation.network import Host, VirtualDatagrams, VirtualNetwork
from quorate.simulation.scheduler import MICROSECOND, SECOND, Scheduler
from quorate.simulation.table import VirtualTable

WALL_EPOCH_NS = 1_800_000_000 * SECOND


class DiskSpeed:
    """How long disk operations take. Faults raise the factor `slow` for a while."""

    def __init__(self) -> None:
        self.base_ns = 150 * MICROSECOND
        self.jitter_ns = 250 * MICROSECOND
        self.slow = 1.0

    def draw(self, rng: Random) -> int:
        """Draw how long one operation takes, in nanoseconds."""
        return int((self.base_ns + rng.random() * self.jitter_ns) * self.slow)


class VirtualClock:
    """A process's monotonic clock and wall clock; the `Clock` port.

    Faults let the wall clock jump: nothing may depend on it.
    """

    def __init__(self, loop: ProcessLoop) -> None:
        self.monotonic = loop.nanoseconds
        """Returns the time of the monotonic clock, in nanoseconds."""
        self.wall_offset_ns = 0

    def wall(self) -> int:
        """Return the Unix time that this machine shows, in nanoseconds."""
        return WALL_EPOCH_NS + self.monotonic() + self.wall_offset_ns


class VirtualRandomness:
    """Random numbers that follow from the seed; the `Randomness` port."""

    def __init__(self, rng: Random) -> None:
        self._rng = rng

    def bits(self, count: int) -> int:
        """Return a number of `count` random bits."""
        return self._rng.getrandbits(count)

    def uniform(self, low: float, high: float) -> float:
        """Return a number between `low` and `high`."""
        return low + (high - low) * self._rng.random()


class VirtualBackground(Background):
    """A simulated background thread, which does disk operations one after another."""

    def __init__(self, process: Process) -> None:
        self._process = process
        self._queue: deque[tuple[Callable[..., object], tuple[object, ...], Done]] = deque()
        self._busy = False

    def start(self, done: Done, function: Callable[..., object], *arguments: object) -> None:
        """Run `function(*arguments)` after the time it takes, then call `done(result, error)`."""
        self._queue.append((function, arguments, done))
        self._begin()

    def close(self) -> None:
        """Finish all operations at once."""
        while self._queue:
            self._perform()

    def power_cut(self) -> None:
        """Lose power in the middle of the current operation, if there is one."""
        if not self._queue:
            return
        function, arguments, _ = self._queue.popleft()
        self._queue.clear()
        process = self._process
        process.files.lose_power(process.disk_rng.randrange(6))
        try:
            function(*arguments)
        except PowerLost:
            pass
        except Exception:  # noqa: BLE001  the process that would get it is dead
            return

    def _begin(self) -> None:
        if self._queue and not self._busy:
            self._busy = True
            process = self._process
            delay = process.disk_speed.draw(process.disk_rng)
            process.scheduler.after(delay, self._finish)

    def _finish(self) -> None:
        self._busy = False
        if self._process.loop.alive:
            self._perform()
            self._begin()

    def _perform(self) -> None:
        if not self._queue:
            return
        function, arguments, done = self._queue.popleft()
        result: object = None
        failure: Exception | None = None
        try:
            result = function(*arguments)
        except Exception as error:  # noqa: BLE001  the caller gets it
            failure = error
        self._process.loop.enter(done, result, failure)


class Process:
    """One process, from its start to its death. `rate` is the speed of its clock (1.0: true)."""

    def __init__(
        self,
        network: VirtualNetwork,
        name: str,
        life: int,
        files: VirtualFiles,
        *,
        rate: float = 1.0,
    ) -> None:
        self.name = name
        self.scheduler: Scheduler = network.scheduler
        rng = self.scheduler.stream(f"{name}/{life}")
        self.disk_rng = self.scheduler.stream(f"{name}/{life}/disk")
        self.loop = ProcessLoop(self.scheduler, rng, rate)  # type: ignore[abstract]  # what is missing raises
        self.host: Host = network.host(name, self.loop)
        network.processes.append(self)
        self.files = files
        self.disk_speed = DiskSpeed()
        self.clock = VirtualClock(self.loop)
        self._backgrounds: list[VirtualBackground] = []
        self.tasks: list[asyncio.Task[Any]] = []
        self.ports = Ports(
            files=files,
            network=self.host,
            datagrams=VirtualDatagrams(self.host),
            clock=self.clock,
            randomness=VirtualRandomness(rng),
            background=self._background,
            tables=lambda directory: VirtualTable(files, directory),
            processor=lambda: 0,
            local=files.local,
        )

    @property
    def alive(self) -> bool:
        """Whether the process runs."""
        return self.loop.alive

    def start[Result](self, coroutine: Coroutine[Any, Any, Result]) -> asyncio.Task[Result]:
        """Start a task in the process."""
        task = self.loop.start(coroutine, self.name)
        self.tasks.append(task)
        return task

    def kill(self) -> None:
        """Kill the process, as SIGKILL does: its written data stays, its connections are reset."""
        if self.loop.alive:
            self.loop.kill()
            self.host.reset_all()
            for background in self._backgrounds:
                background.power_cut()
            self.files.revive()

    def cut_power(self) -> VirtualFiles:
        """Cut the power, and return the disk as it is afterwards.

        Each sector that was not synced survives with a probability that is drawn for this cut.
        """
        self.loop.kill()
        self.host.vanish()
        for background in self._backgrounds:
            background.power_cut()
        rng = self.disk_rng
        likelihood = rng.choice((0.0, 0.5, 0.9, 1.0))
        return self.files.crash(lambda: rng.random() < likelihood)

    def _background(self, _: str) -> VirtualBackground:
        background = VirtualBackground(self)
        self._backgrounds.append(background)
        return background
