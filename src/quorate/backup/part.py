"""What each kind of data does for a backup."""

from __future__ import annotations

import asyncio
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import AbstractAsyncContextManager, nullcontext
from dataclasses import dataclass, field
from typing import ClassVar, Final, NamedTuple

from quorate.backup.blocks import BlockReader, BlockWriter
from quorate.backup.fence import Fence
from quorate.backup.manifest import Item
from quorate.backup.repository import NAMED_MAX, OnProgress
from quorate.backup.store_state import StoreState
from quorate.errors import (
    Alarmed,
    DiskFull,
    FileDamaged,
    InvalidRequest,
    OutcomeUnknown,
    QuotaExceeded,
    StatementFailed,
    Unavailable,
)
from quorate.store.types import KeyValue

UNREADABLE: Final = (Unavailable, OutcomeUnknown, FileDamaged, StatementFailed, InvalidRequest)
"""With these errors the cluster says that it can't give some data. A backup goes on without it."""
FULL: Final = (QuotaExceeded, DiskFull, Alarmed)
"""With these the store says that it takes no keys. A backup is needed then more than ever."""
TRIES: Final = 3


class MomentLostError(Unavailable):
    """The parts were not fixed at one moment: begin again."""


@dataclass
class Saving:
    """One try to save a backup."""

    blocks: BlockWriter
    state: StoreState
    on_progress: OnProgress
    missing: dict[str, str] = field(default_factory=dict)
    """Why something could not be saved, by its name."""
    missed: int = 0
    elsewhere: dict[str, str] = field(default_factory=dict)
    """The URL of the other system that has the data of a part, by the part's name."""

    def miss(self, what: str, reason: object) -> None:
        """Note that the backup lacks something."""
        self.missed += 1
        if len(self.missing) < NAMED_MAX - 1:
            self.missing[what] = str(reason)


@dataclass
class Restoring:
    """What a part restores from."""

    blocks: BlockReader
    items: Sequence[Item]
    on_progress: OnProgress
    warnings: list[str]
    fence: Fence
    """A whole restore has claimed it. That of one thing does so if it takes several steps."""


class Selection(NamedTuple):
    """One thing to restore into a cluster that is in use."""

    name: bytes
    target: bytes
    """The name that it gets."""
    replace: bool


class Part(ABC):
    """One kind of data in a backup. An object serves one try of a save, or one restore."""

    name: ClassVar[str]
    """Names the part in backups, so it never changes."""
    prefixes: ClassVar[tuple[bytes, ...]] = ()
    """The keys of the store that only this part saves."""
    has_whole_items: ClassVar[bool] = False
    """Whether an item lacks nothing, even if the part does."""

    async def prepare(self, saving: Saving) -> None:  # noqa: B027  most parts have nothing to do
        """Do what may take long before the moment."""

    def fixing(self, saving: Saving) -> AbstractAsyncContextManager[None]:  # noqa: ARG002  as above
        """Return a context, in whose body the moment is. Raises MomentLostError.

        The contexts are entered in the reverse order of the parts, and the store is fixed last.
        """
        return nullcontext()

    async def close(self) -> None:  # noqa: B027  most parts hold nothing
        """Release what was fixed."""

    @abstractmethod
    async def save(self, saving: Saving) -> list[Item]:
        """Save all data of this kind. What the cluster can't give is noted by `saving.miss`."""

    def saved_value(self, found: KeyValue) -> bytes | None:
        """Return what a backup has as the value of a key of the store; None leaves the key out."""
        return found.value

    @abstractmethod
    async def existing(self) -> str:
        """Name something of this kind in the cluster that a restore could harm; else ""."""

    @abstractmethod
    async def restore(self, restoring: Restoring) -> None:
        """Restore all items into a new cluster, which may have some from an interrupted try."""

    async def before_one(self, restoring: Restoring, part: Part) -> None:  # noqa: B027  most have nothing to do
        """Prepare a part for restoring one of its things without this part."""

    async def restore_one(self, restoring: Restoring, selection: Selection) -> None:
        """Restore one thing into a cluster that is in use. Raises InvalidRequest."""
        raise NotImplementedError


async def run_all[Each](
    function: Callable[[Each], Awaitable[object]], items: Iterable[Each], at_once: int
) -> None:
    """Call a function for each item, some at a time. The first error cancels the other calls."""
    waiting = iter(items)

    async def work() -> None:
        for each in waiting:
            await function(each)

    workers = [asyncio.ensure_future(work()) for _ in range(at_once)]
    try:
        await asyncio.gather(*workers)
    finally:
        for worker in workers:
            worker.cancel()
        await asyncio.gather(*workers, return_exceptions=True)


async def repeating[Each](call: Callable[[], Awaitable[Each]]) -> Each:
    """Repeat a call that may happen twice, if a failover takes longer than the client's timeout."""
    for _ in range(TRIES - 1):
        try:
            return await call()
        except Unavailable, OutcomeUnknown:
            continue
    return await call()


def shown(name: bytes) -> str:
    """Return a name for messages."""
    return repr(name.decode(errors="backslashreplace"))
