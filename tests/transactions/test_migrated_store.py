"""Transactions go on in the store to which theirs was moved."""

from __future__ import annotations

import asyncio
import subprocess
import sys

import pytest

from quorate import AsyncClient
from quorate.ledger.records import lane_key, lane_prefix
from quorate.migration import Migration


@pytest.mark.system
def test_ordered_messages_keep_their_turns(tmp_path) -> None:
    async def main() -> None:
        async with AsyncClient(f"file:{tmp_path}") as source, AsyncClient("memory:") as target:
            keys = [lane_key("order", each, 1) for each in ("began-later", "began-earlier")]
            for key in keys:
                await source.kv.put(key, b"")
            (stopped := asyncio.Event()).set()
            report = await Migration(source.store, target.store, "", lambda *_: None).run(stopped)
            found = (await target.kv.range(prefix=lane_prefix("order"))).items
            assert report.equal
            assert [each.key for each in sorted(found, key=lambda x: x.create_revision)] == keys

    asyncio.run(main())


@pytest.mark.slow
@pytest.mark.system
def test_a_url_in_the_place_of_a_module_is_shown_without_its_password() -> None:
    line = "transaction", "work", "postgresql://app:s3cret@db/shop", "--url", "memory:"
    done = subprocess.run(
        [sys.executable, "-m", "quorate", *line], capture_output=True, text=True, check=False
    )
    assert "app@db" in done.stderr
    assert "s3cret" not in done.stderr
