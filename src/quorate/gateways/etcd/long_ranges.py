"""Answers with more keys than a page of the store: encodes them in parts, and limits their memory.

Invariants: encoding a part takes a moment only, so that the node can do its other work in between.
What all clients of a gateway have not read yet is limited together. A connection's earlier answers
take no more than is left for the others.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any, Final

from quorate.codecs.etcd import error_codes
from quorate.codecs.etcd.messages import MESSAGES
from quorate.gateways.etcd.errors import refuse
from quorate.gateways.etcd.translation import write_key_value
from quorate.gateways.grpc.methods import LongMessage
from quorate.store.types import KeyValue

PART_BYTES: Final = 1024 * 1024
"""About the size of a part."""
UNREAD_BYTES_MAX: Final = 2 * 1024 * 1024 * 1024
"""The largest store."""
_ITEM_BYTES: Final = 100
"""What a key costs besides its name and value."""
_RangeResponse: Final = MESSAGES["RangeResponse"]


class AnswerMemory:
    """The memory for long answers, shared by all clients of a gateway."""

    def __init__(self) -> None:
        self._taken = 0
        self._taken_by: Counter[str] = Counter()

    @contextmanager
    def reserved(self, peer: str) -> Iterator[MemoryReservation]:
        """Give memory to one answer, which frees it later. It is freed here after an error."""
        memory = MemoryReservation(self, peer)
        try:
            yield memory
        except BaseException:
            memory.free()
            raise

    def change(self, answer: MemoryReservation, size: int) -> None:
        """Take `size` bytes for an answer, or give them back. Raises RpcError if it may not."""
        earlier = self._taken_by[answer.peer] - answer.size
        if size > 0 and self._taken + size + earlier > UNREAD_BYTES_MAX:
            raise refuse(error_codes.TOO_MANY_REQUESTS)
        self._taken += size
        self._taken_by[answer.peer] += size
        if not self._taken_by[answer.peer]:
            del self._taken_by[answer.peer]


class MemoryReservation:
    """The memory that one answer takes."""

    def __init__(self, memory: AnswerMemory, peer: str) -> None:
        self._memory = memory
        self.peer = peer
        self.size = 0

    def add(self, items: Sequence[KeyValue]) -> None:
        """Take the memory for these keys. Raises RpcError if there is too little."""
        size = sum(map(bytes_of, items))
        self._memory.change(self, size)
        self.size += size

    def free(self) -> None:
        """Give everything back."""
        self._memory.change(self, -self.size)
        self.size = 0


def bytes_of(item: KeyValue) -> int:
    """Return about how many bytes a key takes in an answer."""
    return len(item.key) + len(item.value) + _ITEM_BYTES


async def in_parts(
    answer: Any, items: Sequence[KeyValue], reserved: MemoryReservation
) -> LongMessage:
    """Encode a range's response, which has everything but its keys, and these keys."""
    # Encoded messages that follow each other are one message, with the repeated fields of all.
    parts = [answer.SerializeToString()]
    part, size = _RangeResponse(), 0
    for item in items:
        write_key_value(part.kvs.add(), item)
        size += bytes_of(item)
        if size >= PART_BYTES:
            parts.append(part.SerializeToString())
            part, size = _RangeResponse(), 0
            await asyncio.sleep(0)
    parts.append(part.SerializeToString())
    return LongMessage(parts, reserved.free)
