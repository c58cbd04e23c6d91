"""A command prints all of its output, also with PYTHONUNBUFFERED."""

from __future__ import annotations

import os
import select
import signal
import subprocess
import sys

import pytest

from quorate import Client


@pytest.mark.slow
@pytest.mark.skipif(sys.platform == "win32", reason="it suspends a process")
def test_a_signal_during_a_write_drops_nothing(tmp_path) -> None:
    url, value = f"file:{tmp_path}", b"x" * 500_000
    with Client(url) as client:
        client.kv.put("large", value)
    with subprocess.Popen(
        [sys.executable, "-m", "quorate", "kv", "get", "large", "--url", url],
        stdout=subprocess.PIPE,
        env={**os.environ, "PYTHONUNBUFFERED": "1"},
    ) as command:
        select.select([command.stdout], [], [])
        command.send_signal(signal.SIGSTOP)
        os.waitid(os.P_PID, command.pid, os.WSTOPPED)
        command.send_signal(signal.SIGCONT)
        assert len(command.stdout.read()) == len(value) + 1
