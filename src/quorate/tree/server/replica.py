"""`TreeReplica`: one node's copy of the tree, as `Groups` hosts it."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Iterator, Sequence

from quorate.errors import SnapshotDamaged, StorageError
from quorate.hosting.groups.replica import Base, GroupLog
from quorate.hosting.host import Host
from quorate.hosting.scrub import paced
from quorate.kv.steps import emptied
from quorate.runtime.disk.disk_errors import OutOfResources
from quorate.tree.commands import decode_entry
from quorate.tree.listener import Listener
from quorate.tree.machine import Outcome, TreeMachine
from quorate.tree.requests import SERVICE
from quorate.tree.server.leader import TreeLeader
from quorate.tree.server.state_files import STATE, StateFiles
from quorate.tree.state import TreeState, decode_state, encode_state


class ReplicaListener(Listener):
    """Also hears what happens to the node's copy."""

    def applied(self) -> None:
        """Handle the end of an entry."""

    def updated(self) -> None:
        """Handle what may be a new leader."""

    def skipped(self) -> None:
        """Handle a copy that has closed, or has taken a snapshot in the place of entries."""

    def renewed(self, number: int, index: int, refused: Sequence[int]) -> None:
        """Handle the leader's answer to a renewal."""


class TreeReplica:
    """A copy in `directory`. `listener()` returns who hears of it now."""

    fault = ""
    lacks_space = False
    wants_replacement = is_damaged = differs = False
    """It has all in memory, so a checkpoint heals its file."""
    needs_lead = False
    """Gateways send the next leader what this one has not done."""

    def __init__(self, host: Host, directory: str, listener: Callable[[], ReplicaListener]) -> None:
        self.base = Base()
        self.machine = TreeMachine(TreeState())
        self.applied = 0
        """The index of the last entry that has changed the machine."""
        self.leader: TreeLeader | None = None
        """While this node leads, and has all that earlier leaders committed."""
        self.log: GroupLog
        self._host = host
        self._directory = directory
        self._listener = listener
        self._files: StateFiles
        self._outcomes: Sequence[Outcome] = ()

    @property
    def size_bytes(self) -> int:
        """The size of its znodes."""
        return self.machine.tree.size_bytes

    @property
    def last_write_ms(self) -> int:
        """The time of the last entry in its log."""
        entry = self.log.last_proposal()
        return decode_entry(entry).time_ms if entry else 0

    async def open(self, founders: bytes) -> None:
        """Read the snapshot, or write the first one."""
        try:
            self.base, self.machine = await self._host.bulk.run(self._read, founders)
        except SnapshotDamaged as error:
            self._host.damage.found(SERVICE, "", STATE, str(error))
            raise
        self.applied = self.base.index

    async def scrub(self) -> str:
        """Read the file, and return what is damaged in it, or ""."""
        chunks = self._files.chunks()
        try:
            while await paced(self._host.bulk.run(next, chunks, None)) is not None:
                pass
        except OutOfResources:
            pass  # the next scrub does it
        except StorageError:
            return f"the file of the znodes in {self._directory} is damaged"
        return ""

    def _read(self, founders: bytes) -> tuple[Base, TreeMachine]:
        self._files = StateFiles(self._host.ports.files, self._directory)
        found = self._files.read()
        base, state = found or (Base(), TreeState())
        if found is None or (founders and not base.configuration):
            base = Base(base.index, base.term, founders)
            self._files.write(base, state)
        return base, TreeMachine(state)

    def start(self, log: GroupLog, on_broken: Callable[[BaseException], None]) -> None:  # noqa: ARG002  it has no work of its own that could fail
        """Begin to serve."""
        self.log = log
        log.apply_in_steps(self._steps_before)

    def _steps_before(self, index: int, entry: bytes) -> Iterator[None] | None:
        machine = self.machine
        if index <= self.applied or not machine.may_need_steps:
            return None
        steps = machine.steps_before(decode_entry(entry))
        return None if steps is None else self._while_current(machine, steps)

    def _while_current(self, machine: TreeMachine, steps: Iterator[None]) -> Iterator[None]:
        """Do steps, unless a snapshot replaces their machine."""
        while self.machine is machine:
            machine.listener = self._listener()
            if next(steps, "done"):
                return
            yield

    def apply(self, index: int, entry: bytes) -> None:
        """Apply a committed entry."""
        if index > self.applied:
            self.applied = index
            listener = self.machine.listener = self._listener()
            self._outcomes = self.machine.apply(decode_entry(entry))
            listener.applied()
            if leftovers := self.machine.leftovers:
                self.machine.leftovers = []
                _in_turns(emptied(leftovers))

    def update(self) -> None:
        """Begin or end to lead."""
        if self.leader is not None and not self.leader.is_current:
            self._step_down()
        if self.leader is None and self.log.may_write:
            self.leader = TreeLeader(self._host, self.log, self.machine, lambda: self._outcomes)
        if self.leader is not None:
            self.leader.batcher.update()
        self._listener().updated()

    async def checkpoint(self, base: Base) -> int:
        """Write a snapshot."""
        await self._host.bulk.run(self._files.write, base, self.machine.capture())
        self._advance(base)
        return self._files.size_bytes

    async def export[Result](self, write: Callable[[Iterable[bytes]], Result]) -> Result:
        """Export the state."""
        return await self._host.bulk.run(write, encode_state(self.machine.capture()))

    async def install(self, base: Base, parts: Iterable[bytes]) -> None:
        """Go on with another node's state."""

        def load() -> TreeMachine:
            state = decode_state(parts)
            self._files.write(base, state)
            return TreeMachine(state)

        machine = await self._host.bulk.run(load)
        self._advance(base)
        if self.applied > base.index:
            raise SnapshotDamaged("the log has overtaken the snapshot")
        self._step_down()
        self.machine, self.applied = machine, base.index
        self._host.damage.healed(SERVICE, "", STATE)
        self._listener().skipped()

    def close(self) -> None:
        """Fail what waits."""
        self._step_down()
        self._listener().skipped()

    def _advance(self, base: Base) -> None:
        self.base = max(self.base, base, key=lambda each: each.index)

    def _step_down(self) -> None:
        leader, self.leader = self.leader, None
        if leader is not None:
            leader.close()


def _in_turns(steps: Iterator[None]) -> None:
    """Do one step in each turn of the event loop."""
    if next(steps, "done") is None:
        asyncio.get_running_loop().call_soon(_in_turns, steps)
