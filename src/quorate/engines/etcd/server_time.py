"""Asks the servers of etcd for the time.

etcd's API has none. But its client port also serves HTTP, and each response has a `Date`.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import Sequence
from contextlib import closing, suppress
from email.utils import parsedate_to_datetime
from typing import Final

from quorate.errors import Unavailable
from quorate.runtime.transport.address import split_address
from quorate.runtime.transport.tls import TlsConfig
from quorate.store.clock import medians

RESOLUTION_MS: Final = 1_000
ANSWER_SECONDS: Final = 2.0
RETRY_SECONDS: Final = 0.1
_DATE: Final = re.compile(rb"\r\ndate: *([^\r]+)", re.IGNORECASE)


async def ask_time(
    addresses: Sequence[str], tls: TlsConfig | None, seconds: float
) -> tuple[int, int] | None:
    """Return the medians of the servers' clocks; None if they serve only gRPC.

    Raises Unavailable if none answers within `seconds`.
    """
    now = asyncio.get_running_loop().time
    until = now() + seconds
    while now() < until:
        answers = await asyncio.gather(*(_date_at(address, tls) for address in addresses))
        if times := [each for each in answers if each]:
            return medians(times)
        if 0 in answers:
            return None
        await asyncio.sleep(RETRY_SECONDS)
    raise Unavailable(f"etcd at {', '.join(addresses)} did not tell its time in {seconds:g} s")


async def _date_at(address: str, tls: TlsConfig | None) -> int | None:
    """Return a server's time in Unix ms, 0 if it does not say, or None if it is not reached."""
    context = tls.client_context() if tls else None
    try:
        async with asyncio.timeout(ANSWER_SECONDS):
            reader, writer = await asyncio.open_connection(*split_address(address), ssl=context)
            with closing(writer):
                writer.write(b"GET /version HTTP/1.0\r\nHost: %b\r\n\r\n" % address.encode())
                with suppress(EOFError, ConnectionError, ValueError, asyncio.LimitOverrunError):
                    if date := _DATE.search(await reader.readuntil(b"\r\n\r\n")):
                        return int(parsedate_to_datetime(date[1].decode()).timestamp() * 1000)
                return 0
    except OSError:
        return None
