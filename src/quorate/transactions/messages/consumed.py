"""The messages that one transaction consumes. The deciding commit moves their groups' offsets."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from typing import Any, Final

from quorate.errors import InvalidRequest, LimitExceeded, QuorateError, TransactionConflict
from quorate.store.port import Store
from quorate.store.types import Compare, Put
from quorate.streams.client.message import Assignment, Message

PARTITIONS_SAFE: Final = 300
"""So many fit into a commit: each takes up to three of its 1,024 conditions."""


class Consumed:
    """The first and the last offset in each partition."""

    def __init__(self) -> None:
        self._ranges: dict[Assignment, tuple[int, int]] = {}

    def add(self, messages: Message[Any] | Sequence[Message[Any]]) -> None:
        """Add messages. Raises InvalidRequest and TransactionConflict."""
        for each in messages if isinstance(messages, list | tuple) else [messages]:
            if not isinstance(each, Message):
                raise InvalidRequest(f"expected a message or a list of messages, not {each!r:.60}")
            if each.assignment.owner is not None and each.offset < each.assignment.done:
                raise TransactionConflict(
                    f"the group has already consumed offset {each.offset} of "
                    f"{each.assignment.partition}: a message counts as consumed once you ask for "
                    "the next one, so use batches() to take several"
                )
            first, last = self._ranges.get(each.assignment, (each.offset, each.offset))
            offsets = min(first, each.offset), max(last, each.offset)
            if each.assignment not in self._ranges:
                each.assignment.consume(*offsets)  # it raises before anything is noted
            self._ranges[each.assignment] = offsets
        self.commit()  # from now on they are delivered again, unless the transaction commits

    def commit(self) -> tuple[list[Compare], list[Put]]:
        """Return the conditions and the writes of the deciding commit."""
        found = [assignment.consume(*offsets) for assignment, offsets in self._ranges.items()]
        return [each for conditions, _ in found for each in conditions], [put for _, put in found]

    def explain(self, error: LimitExceeded) -> None:
        """Raise an error with the way out, if the partitions may be what has exceeded a limit."""
        if len(self._ranges) > PARTITIONS_SAFE:
            raise LimitExceeded(
                f"{error}. The transaction consumes from {len(self._ranges)} partitions: take "
                f"fewer messages at once, as with batches({PARTITIONS_SAFE})"
            ) from error

    async def conflict(self, store: Store) -> str:
        """Return why the messages can't be consumed, or an empty text."""
        with suppress(QuorateError):  # the conflict is certain, also without its cause
            return await self._find_conflict(store)
        return ""

    async def _find_conflict(self, store: Store) -> str:
        for assignment, (first, _) in self._ranges.items():
            assert assignment.owner is not None
            group, partition = assignment.owner.group, assignment.partition
            if not (await store.commit(when=[assignment.is_owned()])).succeeded:
                return f"this consumer of the group {group!r} has lost {partition}"
            if not (await store.commit(when=[assignment.is_before(first + 1)])).succeeded:
                return (
                    f"the group {group!r} has already consumed offset {first} of {partition}, or "
                    "the topic was deleted"
                )
            if not (await store.commit(when=assignment.leaves_no_gap(first))).succeeded:
                return f"the transaction for an earlier message of {partition} has not committed"
        return ""
