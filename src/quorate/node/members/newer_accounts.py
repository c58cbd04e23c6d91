"""Keeps the accounts of a node current while its disk is too full for the store's entries.

Such a node still serves maps, files and gateways, and judges logins and rights by itself. So it
asks the leader for newer accounts, and keeps them in memory until its log has caught up.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final

import msgspec

from quorate.hosting.host import Host
from quorate.kv.accounts import AccountsImage
from quorate.kv.machine import KeyValueMachine
from quorate.kv.versions import HOSTING, RECOVERY_VERSION

ASK_SECONDS: Final = 0.2
"""Less than a node waits for the store before it refuses a login or a request."""
IDLE_SECONDS: Final = 0.5


class WantsAccounts(msgspec.Struct, array_like=True, frozen=True, tag=96):
    """Asks the store's leader for its accounts, if they are newer than this version."""

    version: tuple[int, bool]


class AccountsSent(msgspec.Struct, array_like=True, frozen=True, tag=97):
    """The answer to `WantsAccounts`."""

    image: AccountsImage


class NewerAccounts:
    """Both sides of it on one node. `on_change` is called when newer accounts have come."""

    def __init__(self, host: Host, machine: KeyValueMachine, on_change: Callable[[], None]) -> None:
        self._host = host
        self._machine = machine
        self._on_change = on_change

    async def run(self) -> None:
        """Ask whenever the disk is full, until this is cancelled."""
        host = self._host
        while True:
            is_full, leader = (
                host.journal.is_short or host.journal.disk_full,
                host.store.leader,
            )
            version = host.peers.version(leader, HOSTING) or 0
            if is_full and leader != host.node_id and version >= RECOVERY_VERSION:
                host.post(leader, WantsAccounts(self._machine.accounts.version))
            await asyncio.sleep(ASK_SECONDS if is_full else IDLE_SECONDS)

    def received(self, sender: int, message: WantsAccounts | AccountsSent) -> None:
        """Handle a question, or an answer."""
        accounts = self._machine.accounts
        if isinstance(message, AccountsSent):
            self._machine.hear_of(message.image)
            self._on_change()
        elif accounts.version > message.version and (image := accounts.image()) is not None:
            self._host.post(sender, AccountsSent(image))
