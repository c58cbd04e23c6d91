"""Makes the first state of a recovered tree from a copy and the entries of its log.

The sessions end, with their ephemerals: the lost nodes may have expired them.
"""

from __future__ import annotations

from collections.abc import Sequence

from quorate.hosting.groups.recovery.offline import Copy, CopyFiles, EntriesAfter, Found, Taken
from quorate.hosting.groups.replica import Base
from quorate.hosting.recovery import StoppedNode
from quorate.runtime.ports import Ports
from quorate.tree.commands import Command, Entry, Expire, decode_entry
from quorate.tree.machine import ZXIDS_PER_MS, TreeMachine
from quorate.tree.server.state_files import STATE, StateFiles
from quorate.tree.state import TreeState, decode_state, encode_state


class TreeFiles(CopyFiles[TreeMachine]):
    """The copies of the tree on stopped nodes."""

    def read(
        self, node: StoppedNode, directory: str, entries_after: EntriesAfter
    ) -> Found[TreeMachine] | None:
        """Return a copy with all entries of its log applied."""
        files = node.ports.files
        found = (
            StateFiles(files, directory).read() if files.exists(f"{directory}/{STATE}") else None
        )
        if found is None:
            return None
        base, state = found
        machine = _caught_up(state, entries_after(base))
        return Found(base, machine, is_empty=not machine.tree.zxid)

    def take(self, name: str, copies: Sequence[Copy[TreeMachine]], relative: str) -> Taken:  # noqa: ARG002  there is one
        """Write the first copy into the staging directory."""
        ports, staging = self.survivors.ports, self.survivors.staging
        if staging:
            _write(ports, copies[0].content, f"{staging}/{relative}", Base())
        return Taken([relative])

    def title(self, name: str) -> str:  # noqa: ARG002  there is one
        """Return what messages call the tree."""
        return "the tree of znodes"


def write_seed(
    ports: Ports, state: TreeState, entries: Sequence[tuple[int, bytes]], directory: str, base: Base
) -> None:
    """Write the state of a running copy, which stays as it is. Raises StorageError."""
    _write(ports, _caught_up(decode_state(encode_state(state)), entries), directory, base)


def _caught_up(state: TreeState, entries: Sequence[tuple[int, bytes]]) -> TreeMachine:
    machine = TreeMachine(state)
    for _, entry in entries:
        machine.apply(decode_entry(entry))
    return machine


def _write(ports: Ports, machine: TreeMachine, directory: str, base: Base) -> None:
    """End the sessions, at a zxid above all that the lost nodes can have given out, and save."""
    time_ms = ports.clock.wall() // 1_000_000
    # Not ahead of the clock without need: a later restore begins at the time of day.
    now = time_ms * ZXIDS_PER_MS
    machine.tree.zxid = now if now > machine.tree.zxid else machine.tree.zxid + 2**32
    ends: list[Command] = [Expire(number, each.token) for number, each in machine.sessions.items()]
    machine.apply(Entry(time_ms, [ends]))
    StateFiles(ports.files, directory).write(base, machine.capture())
