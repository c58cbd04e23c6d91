"""Lists, creates, changes and deletes the topics of a Kafka."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Final

from aiokafka.protocol import admin
from aiokafka.protocol.commit import OffsetFetchRequest
from aiokafka.protocol.coordination import FindCoordinatorRequest

from quorate.errors import OutcomeUnknown, PermissionDenied
from quorate.streams import topics
from quorate.streams.kafka import codes
from quorate.streams.kafka.configs import changed_configs, configs_of, settings_of
from quorate.streams.kafka.connections import Connections, RetryError
from quorate.streams.kafka.requests import TOPIC_RESOURCE, SetConfigs, TopicState
from quorate.streams.requests import TopicsDescribed
from quorate.streams.topics import SettingsChange, TopicRecord, TopicSettings

COPIES: Final = 3
IN_SYNC: Final = {"min.insync.replicas": "2"}
"""With Kafka's default, a leader that is left alone acknowledges what no other broker has."""
HIDDEN: Final = TopicSettings(batch_bytes=topics.BATCH_BYTES_MAX)
"""For a user who may not see a topic's configs. Kafka then says what is too large."""
OFFSETS_TOPIC: Final = "__consumer_offsets"


class Admin:
    """Its methods are those of `Broker`. Brokers learn of a change late, so each waits for that."""

    def __init__(self, connections: Connections, timeout: float) -> None:
        self._connections = connections
        self._timeout_ms = int(1000 * timeout)
        self._shards: dict[str, tuple[int, ...]] = {}
        """Each partition's first known leader. It stays, since senders keep their order by it."""

    async def retrying[Result](self, attempt: Callable[[float], Awaitable[Result]]) -> Result:
        """Call a function with the deadline until it raises no RetryError. Raises Unavailable."""
        reason = None
        async for deadline in self._connections.tries():
            try:
                return await attempt(deadline)
            except RetryError as error:
                reason = error
        raise self._connections.unavailable(reason)

    async def describe(self, names: Sequence[str] | None) -> TopicsDescribed:
        """Return those of the topics that exist."""
        if names is not None and not names:
            return TopicsDescribed(0)
        return await self.retrying(partial(self._describe, names))

    async def _describe(self, names: Sequence[str] | None, deadline: float) -> TopicsDescribed:
        found = await self._connections.refresh(names, deadline)
        for name, state in found.items():
            if state.code in (codes.NO_TOPIC, codes.BAD_NAME, codes.TOPIC_DENIED):
                self._shards.pop(name, None)
            else:
                _check(state.code, name)
        present = sorted(name for name, state in found.items() if not state.code)
        records = []
        for name, configs in (await self._configs(None, present, deadline)).items():
            state, first = found[name], self._shards.get(name, ())
            self._shards[name] = first + state.leaders[len(first) :]
            shards = self._shards[name][: len(state.leaders)]
            settings = settings_of(configs) if configs else HIDDEN
            records.append(TopicRecord(name, state.id, shards, settings))
        denied = (name for name, state in found.items() if state.code == codes.TOPIC_DENIED)
        return TopicsDescribed(0, tuple(records), tuple(denied))

    async def _configs(
        self, broker: int | None, names: Sequence[str], deadline: float
    ) -> dict[str, dict[str, str | None]]:
        """Return the configs of topics; none if the user may not see them."""
        found: dict[str, dict[str, str | None]] = {name: {} for name in names}
        if not names:
            return found
        request = admin.DescribeConfigsRequest([(TOPIC_RESOURCE, name, None) for name in names])
        response = await self._connections.ask(broker, request, deadline)
        for code, message, _, name, entries in response.resources:
            if code == codes.NO_TOPIC:
                raise RetryError(codes.text_of(code))
            _check(0 if code in codes.DENIED else code, name, message)
            found[name] = {entry[0]: entry[1] for entry in entries}
        return found

    async def create(
        self, name: str, partitions: int, settings: TopicSettings
    ) -> tuple[TopicRecord, bool]:
        """Return a topic, and whether it is new."""
        topics.check_name(name)

        async def attempt(deadline: float) -> bool:
            await self._state(name, deadline)
            # Metadata lacks the brokers that are away, but Kafka places copies on them too.
            for copies in range(COPIES, 0, -1):
                configs = configs_of(settings) | (IN_SYNC if copies == COPIES else {})
                wanted: Any = name, partitions, copies, [], list(configs.items())
                request = admin.CreateTopicsRequest([wanted], self._timeout_ms, validate_only=False)
                ((_, code, message),) = (await self._control(request, deadline)).topic_errors
                if code != codes.TOO_FEW_BROKERS:
                    break
            _check(0 if code == codes.EXISTS else code, name, message)
            return not code

        is_new = await self.retrying(attempt)
        await self._spread(name, lambda state, _: not state.code)
        return await self._once_shown(name, 1), is_new

    async def alter(self, name: str, partitions: int, change: SettingsChange | None) -> TopicRecord:
        """Add partitions, or change the settings."""

        async def attempt(deadline: float) -> None:
            if not (present := len((await self._state(name, deadline)).leaders)):
                raise topics.no_topic(name)
            if partitions not in (0, present):
                topics.check_partitions(partitions, present, present)
                more = [(name, (partitions, None))]
                request = admin.CreatePartitionsRequest(more, self._timeout_ms, validate_only=False)
                ((_, code, message),) = (await self._control(request, deadline)).topic_errors
                if code == codes.BAD_PARTITIONS:  # the controller knows of more than this broker
                    raise RetryError(codes.text_of(code, message))
                _check(code, name, message)
            if change is None:
                return
            if not (configs := (await self._configs(None, [name], deadline))[name]):
                raise codes.refusal(codes.TOPIC_DENIED, name)
            if changed := changed_configs(change, configs):
                response = await self._control(SetConfigs(name, changed), deadline)
                ((code, message, *_),) = response.resources
                _check(code, name, message)

        def fits(state: TopicState, settings: TopicSettings) -> bool:
            has_settings = change is None or change.applied_to(settings) == settings
            return has_settings and len(state.leaders) >= partitions

        await self.retrying(attempt)
        await self._spread(name, fits)
        return await self._once_shown(name, partitions)

    async def delete(self, name: str) -> bool:
        """Delete a topic, but no later one of its name. Return whether it existed."""
        doomed = await self.retrying(partial(self._state, name))
        if doomed.code == codes.NO_TOPIC:
            return False

        def is_gone(state: TopicState, _: object = None) -> bool:
            return state.code == codes.NO_TOPIC or state.id != doomed.id

        async def attempt(deadline: float) -> None:
            if not is_gone(await self._state(name, deadline)):
                request = admin.DeleteTopicsRequest([name], self._timeout_ms)
                ((_, code),) = (await self._control(request, deadline)).topic_error_codes
                _check(0 if code == codes.NO_TOPIC else code, name)

        await self.retrying(attempt)
        await self._spread(name, is_gone)
        return True

    async def group_offsets(self, group: str, topic: TopicRecord) -> dict[int, int]:
        """Return the offsets of Kafka's own group; none if the user may not see it."""
        ask, name = self._connections.ask, topic.name

        async def attempt(deadline: float) -> dict[int, int]:
            # Without this topic no group has offsets, and a search for a coordinator creates it.
            states = await self._connections.refresh([OFFSETS_TOPIC], deadline)
            if states[OFFSETS_TOPIC].code == codes.NO_TOPIC:
                return {}
            found = await ask(None, FindCoordinatorRequest(group, 0), deadline)
            _check(found.error_code, name)
            request = OffsetFetchRequest(group, [(name, list(range(len(topic.shards))))])
            response = await ask(found.coordinator_id, request, deadline)
            _check(response.error_code, name)
            return {e[0]: e[1] for _, own in response.topics for e in own if e[1] >= 0}

        with suppress(PermissionDenied):
            return await self.retrying(attempt)
        return {}

    async def _state(self, name: str, deadline: float) -> TopicState:
        state = (await self._connections.refresh([name], deadline))[name]
        _check(0 if state.code == codes.NO_TOPIC else state.code, name)
        return state

    async def _control(self, request: Any, deadline: float) -> Any:
        try:
            return await self._connections.ask(self._connections.controller, request, deadline)
        except RetryError as error:
            # Its late copy would go by the topic's name, and undo what was done after a retry.
            if error.was_sent and not isinstance(request, admin.CreateTopicsRequest):
                raise OutcomeUnknown(f"Kafka may still change the topic: {error}") from error
            raise

    async def _spread(self, name: str, fits: Callable[[TopicState, TopicSettings], bool]) -> None:
        """Wait until all brokers show a change, so that any client sees it after this call.

        It does not fail: a broker may be away, and another client may have undone the change.
        """

        async def wait_for(broker: int) -> None:
            async for deadline in self._connections.tries(self._connections.patience):
                try:
                    state = await self._connections.state_at(broker, name, deadline)
                except RetryError:
                    return
                with suppress(RetryError):
                    configs = await self._configs(broker, [] if state.code else [name], deadline)
                    if fits(state, settings_of(configs.get(name, {}))):
                        return

        await asyncio.gather(*map(wait_for, self._connections.brokers), return_exceptions=True)

    async def _once_shown(self, name: str, partitions: int) -> TopicRecord:
        async def attempt(deadline: float) -> TopicRecord:
            found = await self._describe([name], deadline)
            if found.denied:
                raise codes.refusal(codes.TOPIC_DENIED, name)
            if not found.topics or len(found.topics[0].shards) < partitions:
                raise RetryError(f"it does not show the change of the topic {name!r}")
            return found.topics[0]

        return await self.retrying(attempt)


def _check(code: int, name: str, message: str | None = None) -> None:
    if code in codes.PASSING:
        raise RetryError(codes.text_of(code, message))
    if code:
        raise codes.refusal(code, name, message)
