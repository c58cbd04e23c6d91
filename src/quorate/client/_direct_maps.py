"""The reads and writes of a plain map that a blocking caller does in its own thread."""

from __future__ import annotations

from functools import partial

from quorate.client.direct import call_directly
from quorate.client.portal import Portal
from quorate.dht.client.batches import Write
from quorate.dht.client.bulk_order import BulkOrder
from quorate.dht.client.encoded_keys import PlainKeyClient, level_of
from quorate.dht.client.router import NodeRouter
from quorate.dht.requests import Found, GetKeys, KeysFound, Version
from quorate.engines.cluster.direct_call import read_directly
from quorate.engines.cluster.direct_line import REQUEST_BYTES_MAX
from quorate.protocol.leaderless import MapConsistency


class DirectKeys:
    """Has the methods of a key client that `SyncMap` calls by its twin. They block."""

    def __init__(
        self, portal: Portal, keys: PlainKeyClient, router: NodeRouter, order: BulkOrder
    ) -> None:
        self._portal = portal
        self._keys = keys
        self._router = router
        self._order = order

    async def get(self, encoded_key: bytes, level: MapConsistency | None) -> Found | None:
        """Return an encoded key's value."""
        level = level_of(level)
        if line := self._router.take_line(encoded_key):
            request = GetKeys(line.next_id(), level, (encoded_key,), takes_part=True)
            answer = read_directly(line, request)
            if type(answer) is KeysFound and answer.found:
                return answer.found[0]
        return self._portal.wait_for(partial(self._keys.get, encoded_key, level))

    async def put(self, write: Write, level: MapConsistency | None) -> Version:
        """Write an encoded key; return its version."""
        level, key, puts = level_of(level), write[0], self._keys.puts
        is_simple = len(write[1] or b"") < REQUEST_BYTES_MAX and key not in self._order.queues
        if is_simple and not puts.is_writing(key) and (line := self._router.take_line(key)):
            put = puts.direct(line, write, level, self._router.epoch)
            return call_directly(self._portal, put, goes_on=True)
        return self._portal.call(partial(self._put_on_loop, write, level), goes_on=True)

    async def _put_on_loop(self, write: Write, level: MapConsistency) -> Version:
        await self._order.wait(write[0])
        return await self._keys.put(write, level)
