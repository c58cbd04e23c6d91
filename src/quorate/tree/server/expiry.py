"""`Expiry`: the leader's deadlines of sessions, and its search for znodes to collect. No I/O.

Deadlines are not replicated. A new leader gives each session a full timeout, so a session lives at
least that long after a renewal that a quorum has confirmed.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from quorate.tree.commands import Collect, Command, Expire
from quorate.tree.machine import TreeMachine

MILLISECOND: Final = 1_000_000
STALL_NS: Final = 1_000 * MILLISECOND
"""A longer time between two sweeps does not count: the node could not hear its clients."""
SEARCHED_MAX: Final = 20_000
"""So many containers and TTL nodes are looked at in one search. The next one goes on from there."""


class Expiry:
    """For one term of one leader. Times are nanoseconds of a monotonic clock."""

    def __init__(self, machine: TreeMachine, now: int) -> None:
        self._machine = machine
        self._deadlines: dict[int, int] = {}
        """By token. A connection that is new here gets its deadline at the next sweep."""
        self._expiring: set[int] = set()
        self._garbage: dict[str, int] = {}
        """What the last sweep has found, each with its pzxid."""
        self._unsearched: list[str] = []
        self._swept_at = now

    def renew(self, sessions: Iterable[tuple[int, int]], now: int) -> list[int]:
        """Renew sessions, each given with its token. Return the tokens of those that can't be."""
        refused = []
        for number, token in sessions:
            session = self._machine.sessions.get(number)
            if session is None or session.token != token or token in self._expiring:
                refused.append(token)
            else:
                self._deadlines[token] = now + session.timeout_ms * MILLISECOND
        return refused

    def expired(self, now: int) -> list[Command]:
        """Return the commands that end the sessions whose deadlines have passed."""
        pause = now - self._swept_at
        stall = pause if pause > STALL_NS else 0
        self._swept_at = now
        known, deadlines = self._deadlines, {}
        commands: list[Command] = []
        for number, session in self._machine.sessions.items():
            token = session.token
            deadline = known[token] + stall if token in known else 0
            deadlines[token] = deadline or now + session.timeout_ms * MILLISECOND
            if deadlines[token] <= now:
                # Also again: the first command may have been refused by a full disk.
                commands.append(Expire(number, token))
                self._expiring.add(token)
        self._deadlines = deadlines
        self._expiring &= deadlines.keys()
        return commands

    def garbage(self, time_ms: int) -> list[Command]:
        """Return the commands that delete what was garbage at the last call, and still is.

        So a container stays while its children come and go.
        """
        tree, before = self._machine.tree, self._garbage
        self._unsearched = self._unsearched or list(reversed(tree.perishable))
        known = [path for path in before if path in tree.perishable][:SEARCHED_MAX]
        searched = known + self._unsearched[: -SEARCHED_MAX - 1 : -1]
        del self._unsearched[-SEARCHED_MAX:]
        found = (path for path in searched if tree.is_garbage(path, time_ms))
        self._garbage = {path: tree.znodes[path].pzxid for path in found}
        return [Collect(path) for path, zxid in self._garbage.items() if before.get(path) == zxid]
