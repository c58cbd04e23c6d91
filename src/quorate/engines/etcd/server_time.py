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
_DATE: Final = re.compile(rb"\r\ndate: *([^\r]+)", re.IGNORECASE)


async def ask_time(addresses: Sequence[str], tls: TlsConfig | None) -> tuple[int, int] | None:
    """Return the medians of the servers' clocks; None if they serve only gRPC.

    Raises Unavailable if none can be reached.
    """
    answers = await asyncio.gather(*(_date_at(address, tls) for address in addresses))
    if all(each is None for each in answers):
        raise Unavailable(f"can't ask etcd at {', '.join(addresses)} for the time")
    times = [each for each in answers if each]
    return medians(times) if times else None


async def _date_at(address: str, tls: TlsConfig | None) -> int | None:
    """Return a server's time in Unix ms, 0 if it does not say, or None if it is not reached."""
    found = None
    with suppress(OSError, EOFError, ValueError, asyncio.LimitOverrunError):
        async with asyncio.timeout(ANSWER_SECONDS):
            reader, writer = await asyncio.open_connection(*split_address(address))
            with closing(writer):
                found = 0
                if tls is not None:
                    await writer.start_tls(
                        tls.client_context(), server_hostname=split_address(address)[0]
                    )
                writer.write(b"GET /version HTTP/1.0\r\nHost: %b\r\n\r\n" % address.encode())
                if date := _DATE.search(await reader.readuntil(b"\r\n\r\n")):
                    found = int(parsedate_to_datetime(date[1].decode()).timestamp() * 1000)
    return found
