"""`TreeMachine`: the replicated state of the tree and its sessions. It only computes.

Invariants:

1. A session has one connection, known by its token. Writes of an earlier one have no effect.
2. A connection's writes take effect once, and in the order of their numbers.
3. The listener hears of a change before it hears the result of the write that made it.
4. Zxids only rise, also from one cluster to the next: they begin at the time of day.
"""

from __future__ import annotations

import hmac
from typing import Final, TypeAlias

from quorate.kv.commands import Refusal
from quorate.kv.refusals import CommandRefusedError, invalid
from quorate.tree import administration
from quorate.tree.commands import (
    Administer,
    Close,
    Collect,
    Connect,
    Entry,
    Expire,
    Multi,
    Write,
)
from quorate.tree.data_tree import DataTree, Result
from quorate.tree.listener import Listener
from quorate.tree.requests import DeleteZnode, PublishZnodes, PutZnode, StageZnodes, WriteRequest
from quorate.tree.state import Load, Session, TreeState

Outcome: TypeAlias = int | Refusal
"""Of an `Administer`: how many znodes it has changed."""

ZXIDS_PER_MS: Final = 4096
"""No cluster is as fast. And until 2039, a zxid is exact as a number of JavaScript."""
LOAD_IDLE_MS: Final = 600_000
"""Staged znodes are dropped after so long without a page."""


class TreeMachine:
    """The tree and the sessions. It takes over `state`."""

    def __init__(self, state: TreeState) -> None:
        self.tree = DataTree(state.znodes, state.zxid)
        self.sessions = state.sessions
        """By id, which is the zxid that opened it."""
        self.listener = Listener()
        self._load = state.load

    def capture(self) -> TreeState:
        """Return a copy of the state, which another thread may read."""
        sessions = {number: each.copy() for number, each in self.sessions.items()}
        return TreeState(self.tree.zxid, self.tree.znodes.copy(), sessions, self._load.copy())

    def apply(self, entry: Entry) -> list[Outcome]:
        """Apply a committed entry. Return the outcome of each `Administer`."""
        tree, outcomes = self.tree, []
        tree.time_ms = entry.time_ms
        tree.zxid = tree.zxid or entry.time_ms * ZXIDS_PER_MS
        if self._load.znodes and entry.time_ms - self._load.time_ms > LOAD_IDLE_MS:
            self._load = Load()
        for batch in entry.batches:
            for command in batch:
                if isinstance(command, Write):
                    self._write(command)
                elif isinstance(command, Connect):
                    self._connect(command)
                elif isinstance(command, Expire):
                    self._expire(command)
                elif isinstance(command, Collect):
                    self._collect(command)
                else:
                    outcomes.append(self._administer(command))
        return outcomes

    def _write(self, write: Write) -> None:
        number, token, identities = write.session, write.token, write.identities
        session = self.sessions.get(number)
        if session is None or session.token != token or write.first > session.writes:
            return
        tree, listener = self.tree, self.listener
        for operation in write.operations[session.writes - write.first :]:
            session.writes += 1
            tree.zxid += 1
            if isinstance(operation, Close):
                self._end(number)
                listener.answered(token, 0)
                listener.disconnected(token)
                return
            result: Result | list[Result]
            if isinstance(operation, Multi):
                result = tree.multi(operation.steps, number, identities)
            else:
                result = tree.step(operation, number, identities)
            self._report()
            listener.answered(token, result)

    def _connect(self, connect: Connect) -> None:
        tree, old = self.tree, self.sessions.get(connect.session)
        if connect.session and not (old and hmac.compare_digest(old.password, connect.password)):
            self.listener.connected(connect.token, 0)
            return
        if old is not None and old.zxid > connect.zxid:
            self.listener.connected(connect.token, None)
            return
        if old is not None:
            self.listener.disconnected(old.token)
        tree.zxid += 1
        number = connect.session or tree.zxid
        self.sessions[number] = Session(
            connect.password, connect.timeout_ms, connect.token, tree.zxid
        )
        self.listener.connected(connect.token, number)

    def _expire(self, expire: Expire) -> None:
        session = self.sessions.get(expire.session)
        if session is not None and session.token == expire.token:
            self.listener.disconnected(expire.token)
            self.tree.zxid += 1
            self._end(expire.session)

    def _end(self, session: int) -> None:
        del self.sessions[session]
        self.tree.remove_all(sorted(self.tree.ephemerals.get(session, ())))
        self._report()

    def _collect(self, collect: Collect) -> None:
        tree = self.tree
        if tree.is_garbage(collect.path, tree.time_ms):
            tree.zxid += 1
            tree.remove(collect.path)
            self._report()

    def _administer(self, command: Administer) -> Outcome:
        self.tree.zxid += 1
        try:
            count = self._carry_out(command.request)
        except CommandRefusedError as refused:
            return refused.refusal
        self._report()
        return count

    def _carry_out(self, request: WriteRequest) -> int:
        if isinstance(request, PutZnode):
            return administration.put(self.tree, request)
        if isinstance(request, DeleteZnode):
            return administration.delete(self.tree, request)
        if isinstance(request, StageZnodes):
            return self._stage(request)
        return self._publish(request)

    def _stage(self, request: StageZnodes) -> int:
        if not request.number and request.token != self._load.token:
            self._load = Load(request.token)
        load = self._load
        if request.token != load.token or request.number > load.pages:
            raise _lost_load()
        if request.number == load.pages and load.published is None:
            load.znodes.update(request.znodes)
            load.pages += 1
            load.time_ms = self.tree.time_ms
        return len(request.znodes)

    def _publish(self, request: PublishZnodes) -> int:
        load = self._load
        if request.token != load.token or request.pages != load.pages:
            raise _lost_load()
        if load.published is None:
            is_watched = bool(self.sessions)
            load.published = administration.publish(
                self.tree, request, load.znodes, is_watched=is_watched
            )
            load.znodes = {}
        return load.published

    def _report(self) -> None:
        events = self.tree.events
        if events:
            self.listener.changed(events, self.tree.zxid)
            events.clear()


def _lost_load() -> CommandRefusedError:
    return invalid(
        "another restore or migration of znodes has begun, or this one was idle too long"
    )
