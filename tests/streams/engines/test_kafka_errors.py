"""What our client of Kafka says about a server that it can't use."""

from __future__ import annotations

import asyncio

import pytest

from quorate import AsyncClient, Unavailable

pytestmark = [pytest.mark.system, pytest.mark.slow]


def test_a_last_try_that_runs_out_of_time_does_not_hide_the_cause() -> None:
    async def main() -> None:
        accepted = []

        def hang_up_once(_: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            accepted.append(writer)
            accepted[0].close()

        async with await asyncio.start_server(hang_up_once, "127.0.0.1", 0) as server:
            url = f"kafka://127.0.0.1:{server.sockets[0].getsockname()[1]}"
            try:
                async with AsyncClient("memory:", streams=url, timeout=2) as client:
                    with pytest.raises(Unavailable, match=r"closed|reset"):
                        await client.topics()
            finally:
                for each in accepted:
                    each.close()

    asyncio.run(main())
