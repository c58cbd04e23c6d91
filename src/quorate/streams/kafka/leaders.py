"""Takes a request about partitions to their leaders, and follows them through failovers."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Any, Final, TypeAlias

from quorate.errors import OutcomeUnknown, QuorateError
from quorate.streams.kafka import codes
from quorate.streams.kafka.connections import Connections, RetryError
from quorate.streams.kafka.requests import ByTopic
from quorate.streams.topics import Partition

TRIES_OF_ONE_VIEW: Final = 6
"""Then another broker is asked who leads: one that is cut off from the controllers never learns."""

Answer: TypeAlias = tuple[int, Sequence[Any]]
"""Kafka's code for a partition, and the other fields of its response."""
Ask: TypeAlias = Callable[[int, ByTopic, float], Awaitable[ByTopic]]
"""Sends the fields of partitions to a broker before a deadline, and returns those of its answer."""


class LeaderCall:
    """One request, with the `fields` of each partition."""

    def __init__(
        self, connections: Connections, fields: Mapping[Partition, tuple[Any, ...]], ask: Ask
    ) -> None:
        self._connections = connections
        self._fields = fields
        self._ask = ask
        self._answers: dict[tuple[str, int], Answer] = {}
        self._reason = ""
        """Why the last partition has no answer yet."""
        self.is_unsure = False
        """Whether a write without an answer may have taken effect."""
        self._appends = False
        self.on_answer: Callable[[int, Answer], None] | None = None
        """Gets each final answer at once, with its partition's place. Errors concern the rest."""
        self._unreported = {(each.topic, each.index): place for place, each in enumerate(fields)}

    async def read(self, wait: float = 0.0) -> list[Answer]:
        """Return a final answer for each partition, in their order. Raises Unavailable."""
        return await self._run(self._connections.timeout + wait, retries=True)

    async def write(self, *, appends: bool, retries: bool) -> list[Answer]:
        """Like `read`, but raises OutcomeUnknown if some of it may have happened."""
        self._appends = appends
        try:
            return await self._run(self._connections.timeout, retries=retries)
        except QuorateError as failure:
            unreported = (each for at, each in self._answers.items() if at in self._unreported)
            if self.is_unsure or any(not code for code, _ in unreported):
                raise OutcomeUnknown(str(failure)) from failure
            raise

    async def _run(self, seconds: float, *, retries: bool) -> list[Answer]:
        tries = 0
        async for deadline in self._connections.tries(seconds):
            if (tries := tries + 1) % TRIES_OF_ONE_VIEW == 0:
                self._connections.ask_another()
            try:
                routes = await self._route(deadline, is_stale=tries > 1)
            except RetryError as error:
                self._reason = str(error)
                continue
            asked = (self._ask(broker, wanted, deadline) for broker, wanted in routes.items())
            responses = await asyncio.gather(*asked, return_exceptions=True)
            # All are noted first, since one refusal says nothing about the other brokers.
            failures = [self._note(response) for response in responses]
            self._report()
            for failure in failures:
                if failure is not None:
                    raise failure
            if len(self._answers) == len(self._fields):
                return [self._answers[each.topic, each.index] for each in self._fields]
            if self.is_unsure and not retries:
                break
        raise self._connections.unavailable(self._reason)

    def _report(self) -> None:
        if self.on_answer is not None:
            for at in [each for each in self._unreported if each in self._answers]:
                self.on_answer(self._unreported.pop(at), self._answers[at])

    def _note(self, response: ByTopic | BaseException) -> BaseException | None:
        """Note a leader's response. Return an error that no retry can help."""
        if isinstance(response, RetryError):
            self._reason = str(response)
            self.is_unsure |= response.was_sent
            return None
        if isinstance(response, BaseException):
            return response
        refusal = None
        for name, partitions in response:
            for index, code, *rest in partitions:
                if code in codes.DENIED:
                    refusal = codes.refusal(code, name)
                elif code in codes.PASSING or code in codes.UNKNOWN_HERE:
                    self._reason = codes.text_of(code)
                    self.is_unsure |= code in codes.MAY_HAVE_HAPPENED
                else:
                    self._answers[name, index] = code, rest
        return refusal

    async def _route(self, deadline: float, *, is_stale: bool) -> dict[int, ByTopic]:
        """Group the open partitions by their leaders, and answer for those of deleted topics."""
        left = [each for each in self._fields if (each.topic, each.index) not in self._answers]
        states = self._connections.topics
        if is_stale or not all(map(self._is_known, left)):
            states = await self._connections.refresh(sorted({e.topic for e in left}), deadline)
        routes: dict[int, dict[str, list[tuple[Any, ...]]]] = {}
        for partition in left:
            name, index, state = partition.topic, partition.index, states[partition.topic]
            if state.code in codes.DENIED:
                raise codes.refusal(state.code, name)
            exists = index < len(state.leaders)
            # Kafka appends by name. So a later topic may have the batch, and only a repetition
            # with the same sequence keeps it from being there twice.
            is_repeated = self._appends and self.is_unsure and exists
            is_replaced = not state.code and state.id != partition.topic_id and not is_repeated
            if state.code == codes.NO_TOPIC or is_replaced:
                self._answers[name, index] = codes.NO_TOPIC, ()
            else:
                own = routes.setdefault(state.leaders[index] if exists else -1, {})
                own.setdefault(name, []).append((index, *self._fields[partition]))
        return {leader: list(wanted.items()) for leader, wanted in routes.items()}

    def _is_known(self, partition: Partition) -> bool:
        state = self._connections.topics.get(partition.topic)
        if state is None:
            return False
        return state.id == partition.topic_id and partition.index < len(state.leaders)
