"""A program that prints how many objects a request leaves in cycles. It needs only the package."""

from __future__ import annotations

import asyncio
import gc
import sys

from quorate import AsyncClient

REQUESTS = 200


async def left_by_requests(directory: str) -> int:
    """Send requests to a node in this process, and return how many objects are in cycles."""
    async with AsyncClient(f"file:{directory}") as client:
        await client.kv.put("key", "value")
        gc.disable()
        try:
            gc.collect()
            for _ in range(REQUESTS):
                await client.kv.put("key", "value")
                await client.kv.get("key")
            return gc.collect()
        finally:
            gc.enable()


if __name__ == "__main__":
    sys.stdout.write(str(asyncio.run(left_by_requests(sys.argv[1])) / REQUESTS))
