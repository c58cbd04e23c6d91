"""Protects files, databases and HTTP services from clients that lost their lock.

A client that was paused for longer than its lease may still write when it wakes up. Only the
resource itself can refuse this. `held.token` increases with each holder of a lock, so the resource
refuses every token that is lower than the highest one it has seen. The guard for SQLAlchemy is in
`quorate.fencing.sqlalchemy`, since it needs that package.
"""

from quorate.fencing.fence import Fence, Held, MemoryFence, StoreFence
from quorate.fencing.files import fenced_write
from quorate.fencing.http import (
    FencingMiddleware,
    fencing_auth,
    fencing_client_middleware,
    fencing_headers,
)
from quorate.fencing.sql import SqlFence

__all__ = [
    "Fence",
    "FencingMiddleware",
    "Held",
    "MemoryFence",
    "SqlFence",
    "StoreFence",
    "fenced_write",
    "fencing_auth",
    "fencing_client_middleware",
    "fencing_headers",
]
