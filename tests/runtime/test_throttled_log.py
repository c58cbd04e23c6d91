"""What others can cause without end fills neither the log nor the memory."""

from __future__ import annotations

import asyncio
import logging

import pytest
from tests.engines.virtual_time import VirtualClock, run

from quorate.runtime.monitoring.throttled_log import REPORT_SECONDS, TEXTS_MAX, ThrottledLog


def test_a_repeated_message_is_logged_once_and_later_counted(
    caplog: pytest.LogCaptureFixture,
) -> None:
    async def body(_: VirtualClock) -> None:
        log = ThrottledLog(logging.getLogger("quorate.test"))
        for _time in range(1000):
            log.warning("nonsense of a")
            log.warning("nonsense of b")
        assert caplog.messages == ["nonsense of a", "nonsense of b"]
        await asyncio.sleep(REPORT_SECONDS + 1)
        assert caplog.messages[2:] == [
            "nonsense of a (repeated 999 more times in a minute)",
            "nonsense of b (repeated 999 more times in a minute)",
        ]
        await asyncio.sleep(REPORT_SECONDS)
        log.warning("nonsense of a")
        assert caplog.messages[4:] == ["nonsense of a"]

    run(body)


def test_ever_new_messages_are_counted_together(caplog: pytest.LogCaptureFixture) -> None:
    async def body(_: VirtualClock) -> None:
        log = ThrottledLog(logging.getLogger("quorate.test"))
        for number in range(10 * TEXTS_MAX):
            log.error(str(number))
        assert len(caplog.messages) == TEXTS_MAX + 1

    run(body)
