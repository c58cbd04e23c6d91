"""Connects the key-value machine to its Raft group: packs commands into log entries."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence

from quorate.kv.commands import (
    BATCH_FORMAT,
    RULED_BATCH_FORMAT,
    SCOPED_BATCH_FORMAT,
    Batch,
    Envelope,
    Outcome,
    encode_batch,
)
from quorate.kv.machine import KeyValueMachine


class HostedMachine:
    """The replicated machine that a `RaftGroup` drives.

    `knows_scopes` returns False while a member runs a release without scoped rights.
    `lock_time` returns the time by which object locks end, or None while a member can't enforce
    the rules of buckets.
    """

    def __init__(
        self,
        machine: KeyValueMachine,
        knows_scopes: Callable[[], bool] = lambda: True,
        lock_time: Callable[[], int | None] = lambda: None,
    ) -> None:
        self._machine = machine
        self._knows_scopes = knows_scopes
        self._lock_time = lock_time

    def pack(self, submissions: Sequence[Envelope], wall_ms: int) -> bytes:
        """Encode envelopes as one log entry."""
        time_ms = max(wall_ms, self._machine.time_ms)
        is_scoped = self._machine.accounts.has_scopes and self._knows_scopes()
        version = SCOPED_BATCH_FORMAT if is_scoped else BATCH_FORMAT
        if self._machine.has_bucket_rules and (agreed_ms := self._lock_time()) is not None:
            version, time_ms = RULED_BATCH_FORMAT, agreed_ms
        encoded = encode_batch(Batch(version, time_ms, tuple(submissions)))
        # The log keeps the entry. The encoder's bytes have a third of unused memory behind them,
        # a copy has none.
        return bytes(memoryview(encoded))

    def apply(self, index: int, data: bytes) -> Sequence[list[Outcome]]:
        """Apply one entry; return each envelope's outcomes."""
        return [outcome for _, outcome in self._machine.apply(index, data)]

    def capture(self) -> Iterator[bytes]:
        """Return the current state, in chunks."""
        return self._machine.capture()

    def restore(self, chunks: Iterable[bytes]) -> Iterator[None]:
        """Replace the state with a captured one, in short steps."""
        return self._machine.restore_in_steps(chunks)
