"""Keeps a write from running again after a drop, which deletes all that the nodes knew of it.

Each write names an epoch of the placement from before it was first sent. Nodes reject it if its
map was dropped after that epoch. A client that still waits sends it again with the new epoch, but a
late copy keeps the old one.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import cast

from msgspec.structs import replace

from quorate.dht.client.routes import Make, retry_of
from quorate.dht.requests import DroppedSince, FencedWrite, MapResponse, PutKeys
from quorate.engines.cluster.pool import NodePool, OnDoubt, Route
from quorate.errors import OutcomeUnknown, QuorateError


class DropFence:
    """Sends the writes of one client."""

    def __init__(self, pool: NodePool) -> None:
        self._pool = pool
        self.epoch = 1
        """The last epoch that a node has reported. One that is too old costs a round trip."""

    def submit(
        self,
        route: Route,
        make: Make,
        done: Callable[[MapResponse | QuorateError], None],
        until: float,
        on_doubt: OnDoubt,
    ) -> None:
        """Send a `FencedWrite`, as `Router.submit` does."""
        request, epoch, in_doubt = make(0), self.epoch, False

        def fenced(number: int) -> FencedWrite:
            return replace(cast("FencedWrite", make(number)), epoch=epoch)

        def doubt() -> None:
            nonlocal in_doubt
            in_doubt = True
            if on_doubt is not None:
                on_doubt()

        def answered(answer: MapResponse | QuorateError) -> None:
            nonlocal epoch
            if isinstance(answer, DroppedSince):
                epoch = self.epoch = answer.epoch
                # A plain write outbids its earlier attempts. The others must take effect once.
                if not in_doubt or isinstance(request, PutKeys):
                    send()
                    return
                answer = OutcomeUnknown("the map was dropped, perhaps after this call took effect")
            elif in_doubt and isinstance(answer, QuorateError) and not answer.may_have_happened:
                answer = OutcomeUnknown(f"an earlier attempt may have succeeded: {answer}")
            done(answer)

        def send() -> None:
            retry = retry_of(request)
            self._pool.submit(route, fenced, answered, retry=retry, until=until, on_doubt=doubt)

        send()
