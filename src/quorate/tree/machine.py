"""`TreeMachine`: the replicated state of the tree and its sessions. It only computes.

Invariants:

1. A session has one connection, known by its token. Writes of an earlier one have no effect.
2. A connection's writes take effect once, and in the order of their numbers.
3. The listener hears of a change before it hears the result of the write that made it.
4. Zxids only rise, also from one cluster to the next: they begin at the time of day.
5. Between the steps of a large entry, readers find the tree before or after a transaction, and
   captures the state before the entry.
"""

from __future__ import annotations

import hmac
from itertools import chain
from typing import Final, TypeAlias

from msgspec.structs import replace

from quorate.kv.commands import Refusal
from quorate.kv.refusals import CommandRefusedError, invalid
from quorate.kv.steps import Steps, at_once, in_order, is_large
from quorate.tree import administration
from quorate.tree.commands import (
    Administer,
    Close,
    Collect,
    Command,
    Connect,
    Entry,
    Expire,
    Multi,
    Write,
)
from quorate.tree.data_tree import DataTree, Event, Result
from quorate.tree.listener import Listener
from quorate.tree.requests import DeleteZnode, PublishZnodes, PutZnode, StageZnodes
from quorate.tree.state import Load, Session, TreeState
from quorate.tree.znodes import Znode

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
        self.leftovers: list[list[Event] | dict[str, Znode]] = []
        """What large entries have left behind. The owner takes it, and frees it in steps."""
        self._load = state.load
        self._before_steps: TreeState | None = None
        self._outcomes_of_steps: list[Outcome] | None = None
        self._without_ephemerals: DataTree | None = None
        """A draft for the end of a session, if the command that runs may end one."""

    def capture(self) -> TreeState:
        """Return a copy of the state, which another thread may read."""
        tree = self.tree
        now = TreeState(tree.zxid, tree.znodes, self.sessions, self._load)
        return (self._before_steps or now).copy()

    def apply(self, entry: Entry) -> list[Outcome]:
        """Apply a committed entry. Return the outcome of each `Administer`."""
        outcomes, before = self._outcomes_of_steps, self._before_steps
        if before is not None:
            self.leftovers += before.znodes, before.load.znodes
        self._before_steps = self._outcomes_of_steps = None
        if outcomes is None:
            outcomes = []
            self._begin(entry)
            for batch in entry.batches:
                for command in batch:
                    self._run(command, outcomes)
        return outcomes

    @property
    def may_need_steps(self) -> bool:
        """Whether it has so many znodes that an entry may need steps."""
        return is_large(len(self.tree.znodes) + len(self._load.znodes))

    def steps_before(self, entry: Entry) -> Steps[None] | None:
        """Return steps that leave nothing for `apply` to do, or None if the entry is not large."""
        if is_large(sum(map(self._changed_by, chain.from_iterable(entry.batches)))):
            return self._entry_steps(entry)
        return None

    def _begin(self, entry: Entry) -> None:
        tree = self.tree
        tree.time_ms = entry.time_ms
        tree.zxid = tree.zxid or entry.time_ms * ZXIDS_PER_MS
        if self._load.znodes and entry.time_ms - self._load.time_ms > LOAD_IDLE_MS:
            self._load = Load()

    def _run(self, command: Command, outcomes: list[Outcome]) -> None:
        if isinstance(command, Write):
            self._write(command)
        elif isinstance(command, Connect):
            self._connect(command)
        elif isinstance(command, Expire):
            self._expire(command)
        elif isinstance(command, Collect):
            self._collect(command)
        else:
            outcomes.append(at_once(self._administer(command, self.tree)))
            self._report()

    def _changed_by(self, command: Command) -> int:
        """Return about how many znodes a command changes at once. Not far beyond a large number."""
        if isinstance(command, Expire) or (
            isinstance(command, Write) and Close in map(type, command.operations[-1:])
        ):
            return len(self.tree.ephemerals.get(command.session, ()))
        request = command.request if isinstance(command, Administer) else None
        if not isinstance(request, DeleteZnode | PublishZnodes):
            return 0
        count = len(self._load.znodes) if isinstance(request, PublishZnodes) else 0
        for path in self.tree.walk(request.path):
            count += len(self.tree.children.get(path, ()))
            if is_large(count):
                break
        return count

    def _entry_steps(self, entry: Entry) -> Steps[None]:
        self._before_steps = self.capture()
        self._begin(entry)
        outcomes: list[Outcome] = []
        for command in chain.from_iterable(entry.batches):
            yield
            if not is_large(self._changed_by(command)):
                self._run(command, outcomes)
            elif isinstance(command, Administer):
                draft = yield from self.tree.draft()
                outcome = yield from self._administer(command, draft)
                outcomes.append(outcome)
                self.tree.adopt(draft)
                self._report()
            elif isinstance(command, Write | Expire):
                yield from self._ending_steps(command)
        self._outcomes_of_steps = outcomes

    def _ending_steps(self, command: Write | Expire) -> Steps[None]:
        if isinstance(command, Write):
            self._write(replace(command, operations=command.operations[:-1]))
        draft = yield from self.tree.draft()
        draft.zxid += 1
        paths = yield from in_order(draft.ephemerals.get(command.session, ()))
        yield from draft.remove_all(paths)
        self._without_ephemerals = draft
        self._run(command, [])
        self._without_ephemerals = None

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
        if self._without_ephemerals is not None:
            self.tree.adopt(self._without_ephemerals)
        else:
            at_once(self.tree.remove_all(sorted(self.tree.ephemerals.get(session, ()))))
        self._report()

    def _collect(self, collect: Collect) -> None:
        tree = self.tree
        if tree.is_garbage(collect.path, tree.time_ms):
            tree.zxid += 1
            tree.remove(collect.path)
            self._report()

    def _administer(self, command: Administer, tree: DataTree) -> Steps[Outcome]:
        tree.zxid += 1
        request = command.request
        try:
            if isinstance(request, PutZnode):
                return administration.put(tree, request)
            if isinstance(request, StageZnodes):
                return self._stage(request)
            if isinstance(request, DeleteZnode):
                return (yield from administration.delete(tree, request))
            return (yield from self._publish(request, tree))
        except CommandRefusedError as refused:
            return refused.refusal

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

    def _publish(self, request: PublishZnodes, tree: DataTree) -> Steps[int]:
        load = self._load
        if request.token != load.token or request.pages != load.pages:
            raise _lost_load()
        if load.published is None:
            is_watched = bool(self.sessions)
            load.published = yield from administration.publish(
                tree, request, load.znodes, is_watched=is_watched
            )
            load.znodes = {}
        return load.published

    def _report(self) -> None:
        events = self.tree.events
        if events:
            self.listener.changed(events, self.tree.zxid)
            if self._before_steps is None:
                events.clear()
            else:
                self.leftovers.append(events)
                self.tree.events = []


def _lost_load() -> CommandRefusedError:
    return invalid(
        "another restore or migration of znodes has begun, or this one was idle too long"
    )
