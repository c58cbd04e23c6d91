"""Ends work that would otherwise run until it is cancelled, which a thread can't do."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager


@asynccontextmanager
async def stopping_after(seconds: float | None) -> AsyncIterator[None]:
    """Cancel the body of an `async with` after some time, and go on without an error."""
    limit = asyncio.timeout(seconds)
    try:
        async with limit:
            yield
    except TimeoutError:
        if not limit.expired():  # the body's own error
            raise
