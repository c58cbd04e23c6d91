"""Compares a copy of a database with the others, from time to time and on demand.

The leader appends a `Check`. Each copy computes the digests of its content at that entry, while
writes go on, and sends them to the leader as its vote. The leader appends the most frequent ones as
a `Digest`, and each copy compares.

Invariant: a comparison gives up a copy only if a majority of the voters has another content.
Otherwise the health check reports the difference. Followers that can't apply an entry never outvote
the leader, because only the leader has that acknowledged write.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import closing, suppress
from functools import partial
from typing import Final, Protocol, TypeAlias

import apsw

from quorate.protocol.quorum import quorum_size
from quorate.runtime.ports import Background, Ports
from quorate.sql.entry import Check, Digest
from quorate.sql.plain_file import find_damage
from quorate.sql.requests import CheckState
from quorate.sql.server.applying.replica import Replica
from quorate.sql.server.copies.checked_copy import CopyDamaged
from quorate.sql.server.copies.digests import SCHEMA, digests_of, pin
from quorate.sql.server.writing.log import Log

SECONDS_MIN: Final = 600
SECONDS_MAX: Final = 24 * 3_600
"""The time between two checks of a database that is not written to."""
BYTES_PER_SECOND: Final = 100_000
"""Between the two limits, the time between two checks grows with the file."""
NAMES_SHOWN: Final = 3
VOTE_SECONDS: Final = 1.0
"""How often a copy sends its vote, since it may get lost."""
PATIENCE_SECONDS_MIN: Final = 10.0
PATIENCE_SECONDS_MAX: Final = 240.0
"""How long the leader waits for a majority, from its own vote on, while all nodes are up.

It grows with the file. A copy that is being replaced never votes, although its node is up."""

Digests: TypeAlias = dict[str, bytes]


def is_due(replica: Replica, wall_ms: int) -> bool:
    """Return whether it is time to compare the copies. The file need not be open."""
    state, seconds = replica.state, float(SECONDS_MAX)
    since = (wall_ms - state.checked_ms) / 1000
    if since >= SECONDS_MIN and (state.written[1] >= state.checked_ms or state.dispute):
        seconds = min(SECONDS_MIN + replica.disk_bytes / BYTES_PER_SECOND, seconds)
    return replica.is_upgraded and since >= seconds


class Owner(Protocol):
    """The service of the copy."""

    def note(self, part: Check | Digest) -> None:
        """Append a part to the log, if this node leads."""

    def set_aside(self, reason: str) -> None:
        """Stop a copy that differs."""

    def checked(self, error: BaseException | None) -> None:
        """Take the result of a check of the file's pages and indexes."""


class Voters(Protocol):
    """The nodes of the copies."""

    @property
    def own(self) -> int:
        """This node."""

    @property
    def all(self) -> Sequence[int]:
        """The voters of the group."""

    def is_alive(self, node: int) -> bool:
        """Return whether a node is up."""

    def send(self, index: int, digests: Digests | None) -> None:
        """Send a vote to the leader. It may get lost."""


class Alone(Voters):
    """The only copy."""

    own = 0
    all = (0,)

    def is_alive(self, node: int) -> bool:  # noqa: ARG002  of the protocol
        """Return True."""
        return True

    def send(self, index: int, digests: Digests | None) -> None:
        """Do nothing: this copy leads."""


class Comparison:
    """The checks of one copy."""

    def __init__(
        self, replica: Replica, log: Log, voters: Voters, ports: Ports, owner: Owner
    ) -> None:
        self._replica = replica
        self._log = log
        self._voters = voters
        self._ports = ports
        self._owner = owner
        self._loop = asyncio.get_running_loop()
        self._arrived: deque[tuple[int, apsw.Connection | Digest | None]] = deque()
        """What the writing thread has met."""
        self._index = 0
        """The entry of the last check."""
        self._state = CheckState.UNKNOWN
        self._connection: apsw.Connection | None = None
        self._thread: Background | None = None
        """One for all checks: a thread for each would starve the event loop of a lagging copy."""
        self._computations = 0
        """How many the thread has yet to finish."""
        self._votes: dict[int, tuple[int, Digests | None]] = {}
        """The last vote of each node, with the entry of its check."""
        self._voted_at: float | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._own: Digests | None = None
        self._result: Digest | None = None
        self._is_published = False
        self.dispute = ""
        """Where this copy differs from others, if no majority says which is right."""
        self._waiting: list[Callable[[int], None]] = []
        self._closed = False
        replica.on_check = self._met

    @property
    def is_running(self) -> bool:
        """Whether this copy is computing its digests, or has to count the votes."""
        must_tell = self._log.leads and self._state is CheckState.RUNNING
        return self._connection is not None or must_tell or bool(self._waiting or self._arrived)

    @property
    def awaits_digest(self) -> bool:
        """Whether it has its own digests, and not the result."""
        return self._state is CheckState.RUNNING

    def count(self, node: int, index: int, digests: Digests | None) -> None:
        """Take the vote of another node."""
        self._votes[node] = index, digests
        self.update()

    def start(self, reply: Callable[[int], None]) -> None:
        """Begin a check. `reply` gets the index of its entry, or 0 if this node ceases to lead."""
        self._waiting.append(reply)
        if len(self._waiting) == 1:
            self._owner.note(Check())
        self.update()

    def state_of(self, index: int, applied: int) -> CheckState:
        """Return the result of the check in an entry, or of a later one."""
        if self._index >= index:
            return self._state
        return CheckState.RUNNING if applied < index else CheckState.UNKNOWN

    def update(self) -> None:
        """Go on. Call it after entries were applied, and after each change of role."""
        while self._arrived and not self._closed:
            index, what = self._arrived.popleft()
            if not isinstance(what, Digest):
                self._begin(index, what)
            elif what.index == self._index:
                self._result = what
                self._compare()
        if not self._log.leads or self._closed:
            self._is_published = False
            self._reply(0)
            return
        if self._result is None and not self._is_published and (result := self._tally()):
            self._is_published = True
            self._owner.note(result)

    def close(self) -> None:
        """End the check that runs."""
        self._closed = True
        self._interrupt()
        self._reply(0)

    def _tally(self) -> Digest | None:
        """Return the result of the votes, or None while it is worth waiting for more."""
        if self._voted_at is None:
            return None
        voters = self._voters.all
        votes = {n: d for n, (at, d) in self._votes.items() if at == self._index and n in voters}
        found = [each for each in votes.values() if each is not None]
        if not found:
            return None
        most = max(found, key=found.count)
        if found.count(most) >= quorum_size(len(voters)):
            return Digest(self._index, most, has_majority=True)
        is_awaited = any(node not in votes and self._voters.is_alive(node) for node in voters)
        patience = PATIENCE_SECONDS_MIN + self._replica.disk_bytes / BYTES_PER_SECOND
        if is_awaited and self._loop.time() < self._voted_at + min(patience, PATIENCE_SECONDS_MAX):
            return None
        differences = (_difference(most, each) for each in found if each != most)
        return Digest(self._index, most, dispute=next(differences, ""))

    def _vote(self) -> None:
        """Send this copy's vote, again and again until the result is in the log."""
        self._timer = None
        if self._closed or self._result is not None:
            return
        if self._voted_at is None:
            self._voted_at = self._loop.time()
        self._votes[self._voters.own] = self._index, self._own
        if not self._log.leads:
            self._voters.send(self._index, self._own)
        self._timer = self._loop.call_later(VOTE_SECONDS, self._vote)
        self.update()

    def _met(self, index: int, part: Check | Digest) -> None:
        connection = None
        with suppress(apsw.Error):  # then this copy takes no part in the check
            connection = pin(self._replica.path) if isinstance(part, Check) else None
        self._arrived.append((index, part if isinstance(part, Digest) else connection))

    def _begin(self, index: int, connection: apsw.Connection | None) -> None:
        self._interrupt()
        self._index, self._connection, self._is_published = index, connection, False
        self._own = self._result = self._voted_at = None
        self._state = CheckState.UNKNOWN if connection is None else CheckState.RUNNING
        self._reply(index)
        if connection is not None:
            self._thread = thread = self._thread or self._ports.background("quorate-sql-check")
            self._computations += 1
            thread.start(partial(self._computed, index, thread), self._compute, connection)
        else:
            self._timer = self._loop.call_later(0, self._vote)

    def _compute(self, connection: apsw.Connection) -> Digests | None:
        with closing(connection):
            if self._connection is not connection:  # a later check has replaced this one
                return None
            connection.set_progress_handler(lambda: self._connection is not connection, 100_000)
            try:
                digests = digests_of(connection)
            except (apsw.CorruptError, UnicodeError) as error:
                raise CopyDamaged(str(error)) from error
        if finding := find_damage(self._replica.path, indexes=True):
            raise CopyDamaged(finding)
        return digests

    def _computed(
        self,
        index: int,
        thread: Background,
        digests: dict[str, bytes] | None,
        error: BaseException | None,
    ) -> None:
        self._computations -= 1
        if not self._computations:
            self._thread = None
            thread.close()
        if index != self._index or self._closed:
            return
        self._connection, self._own = None, digests
        if digests is None:
            is_damaged = isinstance(error, CopyDamaged)
            self._state = CheckState.DAMAGED if is_damaged else CheckState.UNKNOWN
        if digests is not None or isinstance(error, CopyDamaged):
            self._owner.checked(error)
        self._compare()
        self._vote()

    def _compare(self) -> None:
        own, result = self._own, self._result
        if own is None or result is None:
            return
        difference = _difference(own, result.tables)
        self.dispute = "" if result.has_majority else result.dispute or difference
        self._state = CheckState.DIFFERS if difference or self.dispute else CheckState.EQUAL
        if difference and result.has_majority:
            self._owner.set_aside(f"from most other copies {difference}")

    def _interrupt(self) -> None:
        self._connection = None  # see the progress handler
        if self._timer is not None:
            self._timer.cancel()

    def _reply(self, index: int) -> None:
        waiting, self._waiting = self._waiting, []
        for reply in waiting:
            reply(index)


def _difference(one: Digests, other: Digests) -> str:
    """Return where two copies differ, or ""."""
    names = sorted(name for name in one | other if one.get(name) != other.get(name))
    if not names:
        return ""
    tables = ", ".join(map(repr, names[:NAMES_SHOWN]))
    return "in the schema" if SCHEMA in names else f"in the rows of {tables}"
