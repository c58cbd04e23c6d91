"""What an operator can do: with machines, and by the commands of the guides."""

from __future__ import annotations

import asyncio
import enum
from abc import ABC, abstractmethod
from collections.abc import Sequence
from contextlib import suppress

from quorate import AsyncClient, Credentials
from quorate.hosting.recovery import Loss

ROOT = Credentials(user="root", password="secret")


async def work_briefly(client: AsyncClient) -> None:
    """Run a worker on a rehearsal or a trial store, long enough to take what is queued."""
    with suppress(TimeoutError):
        async with asyncio.timeout(2):
            await client.transactions.work()


class Halt(enum.StrEnum):
    STOP = "SIGTERM"
    KILL = "SIGKILL"
    POWER = "power cut"


class Site(ABC):
    """Machines by the names of their nodes. Commands raise the errors of the client."""

    timeout: float
    """For the calls of programs."""
    can_fill_disks = False
    can_set_clocks = False
    file_disks: tuple[str, ...] = ()

    def __init__(self) -> None:
        self.members: list[str] = []
        self.login: Credentials | None = None
        """Set while accounts are on."""

    @property
    def url(self) -> str:
        return "quorate://" + ",".join(map(self.address, self.members))

    @property
    def environment(self) -> dict[str, str]:
        """For commands, and for nodes that join."""
        login = self.login
        return {"QUORATE_USER": login.user, "QUORATE_PASSWORD": login.password} if login else {}

    @abstractmethod
    def address(self, name: str) -> str: ...

    @abstractmethod
    def client(self, login: Credentials | None) -> AsyncClient: ...

    @abstractmethod
    def failures(self) -> list[str]:
        """Return why members have stopped by themselves, and their uncaught errors."""

    @abstractmethod
    def found(self, count: int) -> None:
        """Start a new cluster, whose nodes become the `members`."""

    @abstractmethod
    def beside(self) -> Site:
        """Return other machines, without a cluster yet, that reach these and their backups."""

    @abstractmethod
    async def join(self, name: str) -> None:
        """Start a node that was added, with an empty disk."""

    @abstractmethod
    def start(self, name: str) -> None: ...

    @abstractmethod
    async def halt(self, name: str, how: Halt) -> None: ...

    @abstractmethod
    async def start_without_data(self, name: str) -> None:
        """Start a stopped member with an empty disk, and let it end."""

    @abstractmethod
    def move(self, names: Sequence[str]) -> None:
        """Give stopped members new addresses, and all members all addresses as their peers."""

    def limit_disk(self, name: str, free_bytes: int | None) -> None:
        """Leave so much space on a disk; None: plenty."""
        raise NotImplementedError

    def free_bytes(self, name: str) -> int:
        """Return the space on a disk."""
        raise NotImplementedError

    def shift_clock(self, name: str, seconds: int) -> None:
        """Move the wall clock of a member, or with "" that of the programs and commands."""
        raise NotImplementedError

    def exchange_file_disk(self, name: str, disk: str) -> None:
        """Put an empty disk in the place of one of `file_disks`."""
        raise NotImplementedError

    @abstractmethod
    async def recover(self, name: str, others: Sequence[str], *, dry_run: bool) -> Sequence[Loss]:
        """`quorate recover`, with copies of the directories of other stopped nodes."""

    @abstractmethod
    async def add(self, name: str) -> None:
        """`quorate member add`, with a new address."""

    @abstractmethod
    async def promote(self, name: str) -> None: ...

    @abstractmethod
    async def drain(self, name: str) -> None: ...

    @abstractmethod
    async def remove(self, name: str, *, force: bool) -> None: ...

    @abstractmethod
    async def set_copies(self, copies: int) -> None: ...

    @abstractmethod
    async def recover_database(self, name: str) -> None: ...

    @abstractmethod
    async def enable_accounts(self) -> None: ...

    @abstractmethod
    async def save(self, keep: int) -> str:
        """Save a backup, verify it, and return its id."""

    @abstractmethod
    async def verify(self, backup: str) -> None: ...

    @abstractmethod
    async def restore(self, backup: str, *, handover: bool = False) -> None: ...

    @abstractmethod
    async def try_move(self) -> None:
        """Migrate to a trial store with the options of a real move, and use that store."""

    @abstractmethod
    async def restore_one(self, backup: str, option: str, name: str, to: str) -> None:
        """Restore with `--OPTION NAME --as TO --replace`."""
