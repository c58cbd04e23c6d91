"""Lets requests that visit many keys take turns, so that all others are served between them.

Invariants: a step begins only while the running ones visit fewer than `RUNNING_VISITS` keys. The
clients take turns, and the jobs of one client run in the order in which they came.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Hashable, Iterator
from typing import Final, TypeAlias

FREE_VISITS: Final = 64
"""A request that visits no more keys costs little more than any other, and never waits."""
RUNNING_VISITS: Final = 50_000
JOBS_MAX: Final = 10_000
"""How many requests of one client may wait."""
JOBS_PER_TURN: Final = 256

Job: TypeAlias = Iterator[None]
"""Does one step of a request for each `next`, and tells the queue what that costs."""


class ScanQueue:
    """The requests that wait, by client."""

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._running = 0
        self._jobs: dict[Hashable, deque[Job]] = {}
        self._next_turn: asyncio.Handle | None = None

    def __contains__(self, client: Hashable) -> bool:
        return client in self._jobs

    def has_room(self, visits: int) -> bool:
        """Return whether a request may run at once, and in one piece."""
        return not self._jobs and self._running + visits <= RUNNING_VISITS

    def add(self, client: Hashable, job: Job) -> bool:
        """Let a job wait for its turn. Return False if too many of that client do."""
        jobs = self._jobs.setdefault(client, deque())
        if len(jobs) >= JOBS_MAX:
            return False
        jobs.append(job)
        self._plan()
        return True

    def begin(self, visits: int) -> Callable[[], None]:
        """Count a step as running until the returned function is called."""
        self._running += visits

        def end() -> None:
            self._running -= visits
            self._plan()

        return end

    def spend(self, visits: int) -> None:
        """Count a step as running until the next turn of the loop."""
        self._loop.call_soon(self.begin(visits))

    def forget(self, client: Hashable) -> None:
        """Drop the jobs of a client that is gone."""
        self._jobs.pop(client, None)

    def close(self) -> None:
        """Drop all jobs."""
        self._jobs.clear()

    def _plan(self) -> None:
        if self._jobs and self._next_turn is None and self._running < RUNNING_VISITS:
            self._next_turn = self._loop.call_soon(self._turn)

    def _turn(self) -> None:
        self._next_turn = None
        for _ in range(JOBS_PER_TURN):
            if not self._jobs or self._running >= RUNNING_VISITS:
                break
            client, jobs = next(iter(self._jobs.items()))
            try:
                next(jobs[0])
            except StopIteration:
                jobs.popleft()
            # The step may have ended its client's connection.
            if self._jobs.pop(client, None) is not None and jobs:
                self._jobs[client] = jobs
        self._plan()
