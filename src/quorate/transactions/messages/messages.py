"""Messages of a transaction. They leave after its commit, and not at all if it is undone.

A message is a part that is only confirmed. If it has an order, it waits for its turn in a lane.

A queue's element is numbered by an earlier write of its sender, so it may appear just before the
newest elements.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Collection, Mapping, Sequence

from quorate.errors import InvalidRequest, OutcomeUnknown, Unavailable
from quorate.ledger.records import (
    QUEUE,
    TOPIC,
    Part,
    PartKind,
    encode,
    is_batch,
    is_for_queue,
    lane_key,
    part_key,
    partition_in,
)
from quorate.protocol.commit import PartState
from quorate.recipes.queues import Queue
from quorate.runtime.concurrency.tasks import TaskScope
from quorate.store.compare import version
from quorate.store.optional import enqueue_instead
from quorate.store.port import Store
from quorate.store.transaction_keys import HOLD
from quorate.store.types import (
    Commit,
    Compare,
    Delete,
    Operation,
    Put,
    Range,
    prefix_end,
    to_bytes,
)
from quorate.transactions.call import Call, DetailedCall
from quorate.transactions.encoding import values
from quorate.transactions.messages.lanes import RETRY_SECONDS, Lanes
from quorate.transactions.messages.topic_relay import TopicRelay
from quorate.transactions.steps.caller import Caller, check_timeout, target_of
from quorate.transactions.steps.functions import Function, check_calls, parameters_of
from quorate.transactions.steps.services import as_sent

logger: logging.Logger = logging.getLogger("quorate.transactions")


def message_to(
    target: Function | str | Queue, arguments: Sequence[object], order: str, timeout: float | None
) -> Part:
    """Return a message as a part. Raises InvalidRequest if the receiver does not take it."""
    if isinstance(target, Queue):
        if len(arguments) != 1 or not isinstance(arguments[0], str | bytes):
            given = ", ".join(type(each).__name__ for each in arguments) or "nothing"
            raise InvalidRequest(f"a queue takes a single str or bytes value, but got {given}")
        receiver = QUEUE + target.place().decode()
        arguments = [arguments[0].encode() if isinstance(arguments[0], str) else arguments[0]]
    else:
        receiver = target_of(target)
        check_calls(target, (), len(arguments))
    check_timeout(timeout)
    return Part(
        PartKind.MESSAGE,
        PartState.DONE,
        confirm=receiver,
        arguments=values.encode(list(as_sent([target], arguments)), "the content of a message"),
        order=order,
        exact=True,
        timeout=timeout,
        parameters=parameters_of((None, target, None), arguments) if callable(target) else (),
    )


def element_of(message: Part, revision: int) -> tuple[Compare, Put]:
    """Return the condition and the write that add a message to its queue.

    Elements are numbered by revision. One at which the caller has written something else is no
    other producer's, so there is no race to lose. Only etcd and earlier releases guess their
    numbers, and may have taken it.
    """
    place, value = _place_and_value(message)
    key = place + b"%016x" % revision
    return version(key) == 0, Put(key, value)


def _place_and_value(message: Part) -> tuple[bytes, bytes]:
    (value,) = values.decode(message.arguments)
    return message.confirm.removeprefix(QUEUE).encode(), to_bytes(value)


class Messages:
    """Sends the messages of one client's transactions."""

    def __init__(self, store: Store, caller: Caller, topics: TopicRelay, scope: TaskScope) -> None:
        self.topics: TopicRelay = topics
        self._store = store
        self._caller = caller
        self._lanes = Lanes(store, scope)

    def permission_checks(self, parts: Collection[Part]) -> list[Operation]:
        """Return what makes the store refuse the decision unless the user may send them.

        After the decision a refusal would be too late. A store checks the permissions for both
        branches of a commit, so this is a branch that never runs.
        """
        places = dict.fromkeys(
            part.confirm.removeprefix(QUEUE).encode() for part in parts if is_for_queue(part)
        )
        topics = dict.fromkeys(
            b"topics/%b/" % partition_in(part)[0].encode()
            for part in parts
            if part.confirm.startswith(TOPIC)
        )
        if not (places or topics) or not self._store.capabilities.nested_commits:
            return []
        # Sending to a topic needs no right to read it.
        never = version(next(iter(places), HOLD)) < 0
        reads = (Range(place, prefix_end(place), 1) for place in places)
        writes = (Put(place + b"%016x" % 0, b"") for place in (*places, *topics))
        return [Commit((never,), (*writes, *reads))]

    async def wait_for_turns(self, transaction: str, messages: Mapping[int, Part]) -> None:
        """Wait until no message of another transaction is before these, which have orders."""
        reached: set[str] = set()
        for number, part in sorted(messages.items()):
            key = lane_key(part.order, transaction, number)
            if part.order not in reached and await self._lanes.turn(part.order, key):
                reached.add(part.order)

    async def send(self, call: Call, part: Part) -> None:
        """Send a message when it is its turn, unless it was sent already."""
        key = lane_key(part.order, call.transaction, call.part)
        if part.order and not await self._lanes.turn(part.order, key):
            return
        if is_for_queue(part):
            await self._enqueue(call, part)
        elif is_batch(part):
            await self.topics.send(call, part)
        else:
            await self._caller.end(DetailedCall.of(call, is_message=True), part)
        if part.order:
            await self._store.delete(key)

    async def _enqueue(self, call: Call, part: Part) -> None:
        """Put an element into a queue and delete the part in one step, so that it happens once."""
        record = part_key(call.transaction, call.part)
        unsent = version(record) > 0
        while True:
            try:
                if (instead := enqueue_instead(self._store)) is not None:
                    await instead(record, *_place_and_value(part))
                    return
                reserved = await self._store.commit(when=[unsent], then=[Put(record, encode(part))])
                if not reserved.succeeded:
                    return
                free, put = element_of(part, reserved.revision)
                sent = await self._store.commit(when=[unsent, free], then=[put, Delete(record)])
                if sent.succeeded:
                    return
            except (OutcomeUnknown, Unavailable) as error:
                # The caller would note the error in the part, and so bring a sent one back.
                logger.warning("a message for a queue is waiting for the store: %s", error)
                await asyncio.sleep(RETRY_SECONDS)
