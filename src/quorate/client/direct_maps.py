"""The calls of a plain map that a blocking caller does in its own thread."""

from __future__ import annotations

from functools import partial

from quorate.client.direct import finish_on_loop
from quorate.client.portal import Portal
from quorate.dht.client.batches import Write
from quorate.dht.client.encoded_keys import PlainKeyClient, level_of
from quorate.dht.client.router import NodeRouter
from quorate.dht.requests import Found, GetKeys, KeysFound, KeysPut, Version
from quorate.engines.cluster.direct_line import REQUEST, REQUEST_BYTES_MAX
from quorate.kv.refusals import error_of
from quorate.kv.requests import Failed, encode
from quorate.protocol.leaderless import MapConsistency


class DirectKeys:
    """Has the methods of a key client that `SyncMap` calls by its twin. They block."""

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

    async def put(self, write: Write, level: MapConsistency | None) -> Version:
        """Write an encoded key; return its version."""
        if len(write[0]) + len(write[1] or b"") <= REQUEST_BYTES_MAX:
            put = self._keys.puts.prepare(write, level_of(level))
            request = encode(put.make(REQUEST))
            if line := self._router.take_line(write[0]):
                try:
                    answer = line.ask(request, lambda answer: type(answer) is KeysPut)
                    if type(answer) is KeysPut:
                        put.note(answer)
                        return answer.versions[0]
                    if type(answer) is not Failed or error_of(answer.refusal).may_have_happened:
                        return finish_on_loop(self._portal, partial(self._keys.puts.resend, put))
                except BaseException:
                    # It may be on its way. If the loop repeats it, later writes come after it.
                    self._portal.note_interruption()
                    self._portal.post(lambda: self._keys.puts.resend(put).cancel())
                    raise
        return self._portal.wait_for(partial(self._keys.put, write, level))
