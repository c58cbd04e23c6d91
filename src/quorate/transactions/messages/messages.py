"""Messages of a transaction. They leave after its commit, and not at all if it is undone.

A message is a part that is only confirmed. If it has an order, it waits for its turn in a lane.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from typing import Final

from quorate.errors import InvalidRequest
from quorate.ledger.records import TOPIC, Part, PartKind, is_batch, lane_key, part_key, partition_in
from quorate.protocol.commit import PartState
from quorate.recipes.queues import Queue
from quorate.recipes.turns import LocalTurns
from quorate.runtime.concurrency.tasks import TaskScope
from quorate.store.compare import version
from quorate.store.optional import read_page
from quorate.store.port import Store
from quorate.store.transaction_keys import HOLD
from quorate.store.types import (
    Commit,
    Compare,
    CompareOperator,
    CompareTarget,
    Delete,
    Operation,
    Put,
    Range,
    prefix_end,
)
from quorate.transactions.call import Call, DetailedCall
from quorate.transactions.encoding import values
from quorate.transactions.messages.lanes import Lanes
from quorate.transactions.messages.topic_relay import TopicRelay
from quorate.transactions.steps.caller import Caller, check_timeout, target_of
from quorate.transactions.steps.functions import Function, check_calls, parameters_of
from quorate.transactions.steps.services import as_sent

QUEUE: Final = "queue:"
"""How the target of a message begins that is the place of new elements in a queue."""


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


class Messages:
    """Sends the messages of one client's transactions."""

    def __init__(self, store: Store, caller: Caller, topics: TopicRelay, scope: TaskScope) -> None:
        self.topics: TopicRelay = topics
        self._store = store
        self._caller = caller
        self._lanes = Lanes(store, scope)
        self._turns = LocalTurns()

    def permission_checks(self, parts: Collection[Part]) -> list[Operation]:
        """Return what makes the store refuse the decision unless the user may send them.

        After the decision a refusal would be too late. A store checks the permissions for both
        branches of a commit, so this is a branch that never runs.
        """
        places = dict.fromkeys(
            part.confirm.removeprefix(QUEUE).encode()
            for part in parts
            if part.kind is PartKind.MESSAGE and part.confirm.startswith(QUEUE)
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
        if part.confirm.startswith(QUEUE):
            await self._enqueue(part.confirm.removeprefix(QUEUE).encode(), call, part)
        elif is_batch(part):
            await self.topics.send(call, part)
        else:
            await self._caller.end(DetailedCall.of(call, is_message=True), part)
        if part.order:
            await self._store.delete(key)

    async def _enqueue(self, place: bytes, call: Call, part: Part) -> None:
        """Put an element into a queue and delete the part in one step, so that it happens once."""
        (value,) = values.decode(part.arguments)
        text = value.encode() if isinstance(value, str) else value
        if not self._store.capabilities.range_compare:  # ZooKeeper: after a crash it may do so
            await self._store.enqueue(place, text)
            return
        end, record = prefix_end(place), part_key(call.transaction, call.part)

        async def attempt() -> bool | None:
            if await self._store.get(record) is None:
                return True
            order = (await read_page(self._store, Range(place, end, 1))).revision + 1
            key = place + b"%016x" % order
            # Only newer elements have keys from this one on, so the others are not visited.
            operator, target = CompareOperator.LESS, CompareTarget.CREATE_REVISION
            none_newer = Compare(key, target, operator, order, end=end)
            result = await self._store.commit(
                when=[none_newer, version(record) > 0],
                then=[Put(key, text), Delete(record)],
            )
            return result.succeeded or None

        await self._turns.win(place, attempt)
