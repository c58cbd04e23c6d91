"""Kafka's idempotent producers for the batches of transactions.

A batch is recorded with its producer and sequence, so Kafka recognizes it whichever process sends
it again. Kafka remembers only a producer's last few batches. So a producer has one open batch in
each partition at most, and is used again only after its transaction has ended.
"""

from __future__ import annotations

import asyncio
from collections import Counter, deque
from dataclasses import dataclass, field
from typing import Final

from quorate.ledger.ledger import Ledger
from quorate.protocol.commit import Phase
from quorate.streams.client.broker import Broker
from quorate.streams.topics import Partition

USED_SECONDS: Final = 600.0
"""Far less than Kafka remembers a producer, and long enough that it has few to remember."""


@dataclass
class Producer:
    """An id, and the next sequence in each partition."""

    id: int
    usable_until: float
    sequences: Counter[Partition] = field(default_factory=Counter)


class Producers:
    """The producers of one client."""

    def __init__(self) -> None:
        self._taken: deque[tuple[Producer, Ledger]] = deque()

    async def take(self, broker: Broker, ledger: Ledger) -> Producer:
        """Return a producer that only this transaction uses. Raises QuorateError."""
        now, producer = asyncio.get_running_loop().time(), None
        for _ in range(len(self._taken)):
            found, user = self._taken.popleft()
            if found.usable_until < now:
                continue
            if not user.is_over:
                self._taken.append((found, user))
            # After any other end, its sequences may have a gap.
            elif user.has_ended and user.transaction.phase is Phase.COMMITTING:
                producer = found
                break
        producer = producer or Producer(await broker.new_producer(), now + USED_SECONDS)
        self._taken.append((producer, ledger))
        return producer
