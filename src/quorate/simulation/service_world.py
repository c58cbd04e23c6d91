"""A simulation whose clients run a user's services. It fails unless these run to their end."""

from __future__ import annotations

import asyncio
import weakref
from collections.abc import Awaitable, Callable, Iterator, Sequence
from dataclasses import dataclass, field
from functools import partial
from random import Random
from types import FrameType
from typing import Any, Final, TypeAlias

from quorate.client.async_client import AsyncClient
from quorate.simulation.plan import Plan
from quorate.simulation.process import Process
from quorate.simulation.scheduler import SECOND
from quorate.simulation.workloads import Mix, WorkloadContext
from quorate.simulation.world import World

Service: TypeAlias = Callable[[AsyncClient], Awaitable[None]]

ERROR: Final = "no unforeseen error"
LIBRARIES: Final = ("quorate", "asyncio", "contextlib")
"""The packages whose lines don't tell users where their service waits."""


@dataclass
class _Life:
    """One process of a service, from its start until a fault kills it."""

    process: Process
    task: asyncio.Task[Any]
    spawned: list[weakref.ref[asyncio.Task[Any]]] = field(default_factory=list)
    """Weak, since asyncio reports the error of a task when its last reference goes."""


class ServiceWorld(World):
    """Runs `services`, which must return, and `background` ones, which need not.

    After the plan, the run goes on without faults until the services have returned, for at most
    `overtime` seconds.
    """

    def __init__(
        self,
        plan: Plan,
        services: Sequence[Service],
        background: Sequence[Service],
        overtime: float,
    ) -> None:
        everyone = (*services, *background)
        super().__init__(plan, Mix([partial(self._serve, each) for each in everyone]))
        self._names = {f"c{number}": _name_of(each) for number, each in enumerate(everyone)}
        self._awaited = list(self._names)[: len(services)]
        self._lives: dict[str, list[_Life]] = {name: [] for name in self._names}
        self._deadline = plan.duration + int(overtime * SECOND)
        self.context.until = self._deadline

    def start_client(self, name: str) -> None:
        """Start a new process for a service, and keep the earlier ones for their errors."""
        before = self.clients.get(name)
        super().start_client(name)
        if (process := self.clients.get(name)) is not None and process is not before:
            life = _Life(process, process.tasks[0])
            process.loop.on_task = lambda task: life.spawned.append(weakref.ref(task))
            life.task.add_done_callback(partial(self._ended, name))
            self._lives[name].append(life)

    async def _serve(
        self, service: Service, _: WorkloadContext, client: AsyncClient, __: str, ___: Random
    ) -> None:
        await service(client)

    def _ended(self, name: str, task: asyncio.Task[Any]) -> None:
        if task.cancelled():
            self.observer.fail(ERROR, f"{self._title(name)} ended with CancelledError")
        elif (error := task.exception()) is not None:
            self.observer.fail(ERROR, f"{self._title(name)}: {error!r}")

    def _check_recovery(self) -> None:
        if not self._have_returned():
            self.nemesis.correct_clocks()
            self._run_until(self._deadline, self._have_returned)
        if self.history.violations:
            return
        if unfinished := [self._state(e) for e in self._awaited if not self._has_returned(e)]:
            advice = (
                "If it needs more time, raise overtime=; "
                "if it is meant to run for ever, pass it in background="
            )
            # A task that has failed is the likely cause if a service waits in vain.
            findings = "; ".join((*unfinished, *self._lost_errors()))
            self.observer.fail("services finish", f"{findings}. {advice}")
            return
        super()._check_recovery()

    def _check(self) -> None:
        for text in self._lost_errors():
            self.observer.fail(ERROR, text)
        super()._check()

    def _have_returned(self) -> bool:
        return all(map(self._has_returned, self._awaited))

    def _has_returned(self, name: str) -> bool:
        """Whether the last process of a service has run it to its end."""
        return any(life.process.alive and life.task.done() for life in self._lives[name][-1:])

    def _lost_errors(self) -> Iterator[str]:
        """Yield the errors of tasks and callbacks that no code has handled."""
        for name, lives in self._lives.items():
            for life in lives:
                yield from (f"{self._title(name)}: {each}" for each in life.process.loop.failures)
                if not life.process.alive and not life.task.done():
                    continue  # it might still have awaited its tasks
                for task in (each() for each in life.spawned):
                    # asyncio has no public way to ask whether an error was retrieved.
                    if task is not None and task._log_traceback:  # noqa: SLF001
                        error = task.exception()
                        yield f"{self._title(name)}: a task that nobody awaited raised {error!r}"

    def _title(self, name: str) -> str:
        return f"{self._names[name]} ({name})"

    def _state(self, name: str) -> str:
        lives = self._lives[name]
        text = f"{self._title(name)} did not finish"
        if len(lives) > 1:
            text += " after a fault restarted it"
        frames = [frame for life in lives[-1:] for frame in _frames(life.task.get_coro())]
        for frame in reversed(frames):
            if frame.f_globals.get("__name__", "").partition(".")[0] not in LIBRARIES:
                return f"{text}, and waits at {frame.f_code.co_filename}:{frame.f_lineno}"
        return text


def _name_of(service: Service) -> str:
    function = service.func if isinstance(service, partial) else service
    return getattr(function, "__name__", type(function).__name__)


def _frames(coroutine: object) -> Iterator[FrameType]:
    """Yield the frames of a suspended coroutine, and of those that it awaits."""
    while (frame := getattr(coroutine, "cr_frame", None)) is not None:
        yield frame
        coroutine = getattr(coroutine, "cr_await", None)
