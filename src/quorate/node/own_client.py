"""Lets a node use the databases of its cluster as a client does."""

from __future__ import annotations

from contextlib import AbstractAsyncContextManager
from importlib import import_module
from typing import Any

from quorate.hosting.host import Host
from quorate.node.clients.auth import Tokens
from quorate.store.accounts import ROOT
from quorate.store.credentials import Credentials


def as_root(host: Host) -> AbstractAsyncContextManager[Any]:
    """Return `sql.client.standalone.connected` as root. Few nodes ever need that code."""
    accounts, credentials = host.machine.accounts, None
    if accounts.enabled and (root := accounts.user(ROOT)) is not None:
        token = Tokens(host.ports.clock).issue(accounts.secret, ROOT, root.since)
        credentials = Credentials(token=token)
    members = [each.address for each in host.store.raft.configuration.members]
    connected = import_module("quorate.sql.client.standalone").connected
    client: AbstractAsyncContextManager[Any] = connected(
        members, host.settings.tls, credentials, host.ports
    )
    return client
