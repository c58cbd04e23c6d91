"""Asks all nodes how far their copies of a group are, and whether these reach a majority."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final

from quorate.hosting.groups.hosted_group import HostedGroup
from quorate.hosting.groups.messages import AskCopy, CopyState
from quorate.hosting.host import Host
from quorate.runtime.concurrency.tasks import result_of
from quorate.runtime.host import ReadAnswer

RETRY_SECONDS: Final = 0.1
ANSWER_SECONDS: Final = 1.0
"""How much longer than its own search for a majority a node may take to answer."""


async def state_of(copy: HostedGroup[Any] | None, asked: AskCopy) -> CopyState:
    """Return the state of this node's copy, once it has found a majority or the time is over."""
    has_majority = False
    with suppress(TimeoutError):
        async with asyncio.timeout(asked.seconds):
            # A copy that is being opened may be the best one, and an election may be under way.
            while copy is not None and not copy.is_broken:
                if copy.serves and await result_of(copy.group.read) is ReadAnswer.READY:
                    has_majority = True
                    break
                await asyncio.sleep(RETRY_SECONDS)
    if copy is None or not copy.serves:
        return CopyState(asked.group, asked.number)
    log, replica = copy.group.raft.core.log, copy.replica
    return CopyState(
        asked.group,
        asked.number,
        is_usable=True,
        has_majority=has_majority and not replica.differs,
        is_intact=not (replica.is_damaged or replica.differs),
        is_empty=copy.is_empty,
        term=log.last_term,
        index=log.last_index,
    )


class Surveys:
    """Both sides of it on one node. `copy_of` returns its copy of a group."""

    def __init__(self, host: Host, copy_of: Callable[[int], HostedGroup[Any] | None]) -> None:
        self._host = host
        self._copy_of = copy_of
        self._answers: dict[int, asyncio.Queue[tuple[int, CopyState]]] = {}

    async def run(self, group: int, nodes: list[int], seconds: float) -> dict[int, CopyState]:
        """Return the usable copies among those of `nodes`. It ends early if one has a majority."""
        asked = AskCopy(group, self._host.ports.randomness.bits(48), seconds)
        answers = self._answers[asked.number] = asyncio.Queue()
        states: dict[int, CopyState] = {}
        for node in nodes:
            self._send(node, asked)
        try:
            with suppress(TimeoutError):
                async with asyncio.timeout(seconds + ANSWER_SECONDS):
                    while len(states) < len(nodes):
                        node, state = await answers.get()
                        states[node] = state
                        if state.has_majority:
                            break
        finally:
            del self._answers[asked.number]
        return {node: state for node, state in states.items() if state.is_usable}

    def received(self, sender: int, message: AskCopy | CopyState) -> None:
        """Handle a question, or an answer."""
        if isinstance(message, AskCopy):
            self._host.scope.spawn(self._answer(sender, message), "survey-copy")
        elif message.number in self._answers:
            self._answers[message.number].put_nowait((sender, message))

    async def _answer(self, sender: int, asked: AskCopy) -> None:
        self._send(sender, await state_of(self._copy_of(asked.group), asked))

    def _send(self, node: int, message: AskCopy | CopyState) -> None:
        if node == self._host.node_id:
            self.received(node, message)
        else:
            self._host.post(node, message)
