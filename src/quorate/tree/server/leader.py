"""`TreeLeader`: what only the tree's leader does: it proposes, renews sessions and expires them."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final, TypeAlias

from quorate.hosting.groups.batcher import Batcher
from quorate.hosting.groups.replica import GroupLog
from quorate.hosting.host import Host
from quorate.kv.commands import Refusal
from quorate.runtime.host import ReadAnswer
from quorate.tree.commands import encode_batch, encode_entry
from quorate.tree.machine import Outcome, TreeMachine
from quorate.tree.server.expiry import Expiry
from quorate.tree.server.messages import Renew, Renewed

Answer: TypeAlias = Callable[[Sequence[Outcome] | Refusal], None]

SWEEP_SECONDS: Final = 0.2
SWEEPS_PER_COLLECTION: Final = 3
COLLECTED_MAX: Final = 2_000
"""In one sweep, so that a wave of TTL nodes does not hold up the node."""


class TreeLeader:
    """For one term. `outcomes()` returns those of the entry that was applied last."""

    def __init__(
        self,
        host: Host,
        log: GroupLog,
        machine: TreeMachine,
        outcomes: Callable[[], Sequence[Outcome]],
    ) -> None:
        self._clock = host.ports.clock
        self._time = host.time
        self._log = log
        self._term = log.term
        self.outcomes = outcomes
        self._expiry = Expiry(machine, self._clock.monotonic())
        self._loop = asyncio.get_running_loop()
        self.batcher: Batcher[bytes, Outcome] = Batcher(log, self)
        self._sweeps = 0
        self._is_closed = False
        self._timer = self._loop.call_later(0, self._sweep)

    @property
    def is_current(self) -> bool:
        """Whether its term still lasts."""
        return not self._is_closed and self._log.leads and self._log.term == self._term

    def submit(self, batch: bytes, answer: Answer | None = None) -> None:
        """Add a batch to the next entry. One with an `answer` is a single `Administer`.

        One without is dropped if too many wait. Its gateway sends it again.
        """
        self.batcher.submit(batch, answer or _ignore, size=len(batch), outcomes=int(bool(answer)))

    def may_propose(self, write: bytes) -> bool:  # noqa: ARG002  of `Entries`
        """Return True: the tree is in memory."""
        return True

    def pack(self, writes: Sequence[bytes]) -> bytes:
        """Return the entry for some batches."""
        return encode_entry(self._time.stamp_ms, writes)

    def renew(self, request: Renew, reply: Callable[[Renewed], None]) -> None:
        """Renew sessions, and reply once a quorum has confirmed that no later leader exists."""
        # At once too, so that a slow quorum round does not let them expire.
        self._expiry.renew(request.sessions, self._clock.monotonic())
        self._log.confirm_renewal(partial(self._confirmed, request, reply))

    def close(self) -> None:
        """Fail what is not in the log yet."""
        self._is_closed = True
        self._timer.cancel()
        self.batcher.close()

    def _confirmed(
        self, request: Renew, reply: Callable[[Renewed], None], answer: ReadAnswer
    ) -> None:
        if answer is ReadAnswer.READY and self.is_current:
            refused = self._expiry.renew(request.sessions, self._clock.monotonic())
            reply(Renewed(request.number, self._log.applied_index, refused))

    def _sweep(self) -> None:
        self._timer = self._loop.call_later(SWEEP_SECONDS, self._sweep)
        commands = self._expiry.expired(self._clock.monotonic())
        self._sweeps += 1
        if self._sweeps % SWEEPS_PER_COLLECTION == 0:
            commands += self._expiry.garbage(self._time.passed_ms)[:COLLECTED_MAX]
        if commands:
            batch = encode_batch(commands)
            self.batcher.submit(batch, _ignore, size=len(batch), outcomes=0, is_own=True)


def _ignore(_: object) -> None:
    """Do nothing with the outcome of a batch: gateways see it in their own copies."""
