"""Requests leave nothing to the garbage collector, neither in the client nor in the node.

It comes rarely, and until then each request would stay in memory, with all its values.
"""

from __future__ import annotations

import asyncio
import gc
import subprocess
import sys
from pathlib import Path

import pytest

from quorate import AsyncClient

pytestmark = pytest.mark.slow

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


def test_requests_leave_no_garbage(tmp_path: Path) -> None:
    # The collector counts for a whole process, in which threads of other tests may be ending.
    left = subprocess.check_output([sys.executable, __file__, str(tmp_path)], timeout=120)
    assert int(left) < REQUESTS


if __name__ == "__main__":
    sys.stdout.write(str(asyncio.run(left_by_requests(sys.argv[1]))))
