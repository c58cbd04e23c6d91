"""The events that a Paxos proposer processes, and the `Output` that its host has to carry out.

Every event has its time in monotonic nanoseconds.
"""

from __future__ import annotations

import enum
from typing import TypeAlias

import msgspec

from quorate.protocol.paxos.messages import Ballot, Proposal, Reply, Request


class Receive(msgspec.Struct, frozen=True, gc=False):
    """A replica answered."""

    at: int
    sender: int
    reply: Reply


class TimerFired(msgspec.Struct, frozen=True, gc=False):
    """The deadline of the last output has come. The host also reports it once to start."""

    at: int
    patience_ns: int = 0
    """If a request is sent again now, the next retry waits at least so long."""


class Drawn(msgspec.Struct, frozen=True, gc=False):
    """A new ballot, above `Output.draw_above`."""

    at: int
    ballot: Ballot


class Write(msgspec.Struct, frozen=True, gc=False):
    """The answer to `Output.ask`: write this value; None deletes the key."""

    at: int
    value: bytes | None
    result: bytes = b""
    """Stored with the operation's outcome."""


class Keep(msgspec.Struct, frozen=True, gc=False):
    """The answer to `Output.ask`: write nothing, since a condition does not hold."""

    at: int


class Abandon(msgspec.Struct, frozen=True, gc=False):
    """The answer to `Output.ask`: make sure that the operation never happens.

    Used to find out the outcome of a lost operation: the answer then can't change later.
    """

    at: int


Event: TypeAlias = Receive | TimerFired | Drawn | Write | Keep | Abandon


class Purpose(enum.Enum):
    """The type of an operation."""

    READ = enum.auto()
    WRITE = enum.auto()
    REPAIR = enum.auto()
    """Send the last decision again, unchanged, to a quorum of every set of replicas."""


class Result(enum.Enum):
    """How an operation ended."""

    READ = enum.auto()
    """The end of a read or repair: `Ending.current` is the last decision."""
    APPLIED = enum.auto()
    KEPT = enum.auto()
    """Nothing was written, as the host answered `Keep`."""
    ABANDONED = enum.auto()
    FORGOTTEN = enum.auto()
    """The operation was repeated too late: it is no longer known whether it was applied."""
    MOVED = enum.auto()
    """The placement changed. Start the same operation again with the new one: it may be applied."""


class Ending(msgspec.Struct, frozen=True):
    """The result of an operation for its caller.

    `current` is the last decision; None if the key was never written or the placement changed.
    """

    result: Result
    current: Proposal | None = None
    epoch: int = 0
    """The epoch of the new placement, if it changed."""


class Ask(msgspec.Struct, frozen=True):
    """Asks the host what to do with the current value: it answers `Write`, `Keep` or `Abandon`.

    If another proposer was faster, the host is asked again, and only its last answer counts.
    """

    current: Proposal | None


class Output(msgspec.Struct):
    """What the host has to do after one step."""

    send: list[tuple[int, Request]] = []
    tell: list[tuple[int, Proposal]] = []
    """Decisions to send to replicas, which `note` them. There is no answer; a replica that misses
    one learns it later."""
    draw_above: Ballot | None = None
    """Report `Drawn` with a ballot above this one."""
    ask: Ask | None = None
    ending: Ending | None = None
    settled: bool = False
    """The operation is finished: the host may forget it."""
    deadline: int = 0
    """When to report `TimerFired`; 0: not before another event."""
