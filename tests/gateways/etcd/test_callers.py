"""Each login has a connection of its own, for as long as it has calls."""

from __future__ import annotations

import asyncio
from contextlib import ExitStack
from types import SimpleNamespace
from typing import Any, cast

import pytest

from quorate.gateways.etcd.callers import CALLERS_KEPT, Callers, Identity
from quorate.gateways.grpc.methods import Peer
from quorate.runtime.concurrency.tasks import TaskScope

pytestmark = pytest.mark.slow


class Services:
    """The services of one caller, which count how many of them are open."""

    opened = 0

    def __init__(self, _: Identity | None) -> None:
        Services.opened += 1

    async def close(self) -> None:
        Services.opened -= 1


def call_by(token: int) -> Any:
    return cast("Any", SimpleNamespace(metadata={"token": str(token)}, peer=Peer("", "")))


def test_any_number_of_logins_may_have_open_streams() -> None:
    async def main() -> None:
        callers = Callers(Services, lambda: True, TaskScope(lambda *_: None))
        with ExitStack() as streams:
            for token in range(CALLERS_KEPT + 500):
                streams.enter_context(callers.visit(call_by(token)))
            busy = Services.opened
        for token in range(500):
            with callers.visit(call_by(-1 - token)):
                pass
        await asyncio.sleep(0)
        # Without streams, each new login takes the place of an old one.
        assert Services.opened == busy == CALLERS_KEPT + 500 + 1
        await callers.close()
        assert Services.opened == 0

    asyncio.run(main())
