"""The clients: `AsyncClient` for asyncio, and the blocking `Client`. Both have the same API."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from quorate.aliases import install_aliases
from quorate.client.async_client import AsyncClient
from quorate.client.kv import AsyncKV

if TYPE_CHECKING:
    from quorate.client.generated.sync_recipes import SyncClaim
    from quorate.client.sync_client import KV, Client

__all__ = ["KV", "AsyncClient", "AsyncKV", "Client", "SyncClaim"]

install_aliases()


def __getattr__(name: str) -> Any:
    """Import what only threads need once somebody asks for it; commands use asyncio."""
    if name not in __all__:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    from quorate.client.generated.sync_recipes import SyncClaim
    from quorate.client.sync_client import KV, Client

    globals().update(KV=KV, Client=Client, SyncClaim=SyncClaim)
    return globals()[name]
