"""`SharedAnswers`: many pages that ask the same within a moment get the same answer.

So a hundred people who look at the locks cost the cluster as much as one.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable
from typing import Any, Final, NamedTuple

import msgspec

from quorate.runtime.concurrency.tasks import shielded

KEPT: Final = 1000


class _Answer(NamedTuple):
    task: asyncio.Task[msgspec.Raw]
    ends: float


class SharedAnswers:
    """Answers by who asks and what, for as long as they are fresh."""

    def __init__(self) -> None:
        self._answers: dict[object, _Answer] = {}

    def clear(self) -> None:
        """Forget all answers, so that a page sees what it has just changed."""
        self._answers = {}

    async def get(
        self, question: object, seconds: float, ask: Callable[[], Awaitable[Any]]
    ) -> msgspec.Raw:
        """Return the answer as JSON: one that is at most `seconds` old, or a new one."""
        now = time.monotonic()
        found = self._answers.get(question)
        if found is None or found.ends < now:
            if len(self._answers) >= KEPT:
                self._answers = {
                    key: each for key, each in self._answers.items() if each.ends > now
                }
            found = _Answer(asyncio.create_task(self._ask(ask)), now + seconds)
            self._answers[question] = found
        # A page that is closed must not end what others wait for.
        return await shielded(found.task)

    @staticmethod
    async def _ask(ask: Callable[[], Awaitable[Any]]) -> msgspec.Raw:
        return msgspec.Raw(msgspec.json.encode(await ask()))
