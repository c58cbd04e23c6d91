"""The reads of a plain map that a blocking caller does in its own thread.

Writes go to the loop. A repeated write gets a newer version, so it may only be repeated when its
node is lost, and a line can't tell that.
"""

from __future__ import annotations

from functools import partial

from quorate.client.portal import Portal
from quorate.dht.client.encoded_keys import PlainKeyClient, level_of
from quorate.dht.client.router import NodeRouter
from quorate.dht.requests import Found, GetKeys, KeysFound
from quorate.engines.cluster.direct_line import REQUEST, REQUEST_BYTES_MAX
from quorate.kv.requests import encode
from quorate.protocol.leaderless import MapConsistency


class DirectKeys:
    """Has the method of a key client that `SyncMap` calls by its twin. It blocks."""

    def __init__(self, portal: Portal, keys: PlainKeyClient, router: NodeRouter) -> None:
        self._portal = portal
        self._keys = keys
        self._router = router

    async def get(self, encoded_key: bytes, level: MapConsistency | None) -> Found | None:
        """Return an encoded key's value."""
        request = encode(GetKeys(REQUEST, level_of(level), (encoded_key,), takes_part=True))
        if len(request) <= REQUEST_BYTES_MAX and (line := self._router.take_line(encoded_key)):
            answer = line.ask(request, lambda answer: type(answer) is KeysFound)
            if type(answer) is KeysFound and answer.found:
                return answer.found[0]
        return self._portal.wait_for(partial(self._keys.get, encoded_key, level))
