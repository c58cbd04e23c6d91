"""A program may end without closing its clients."""

from __future__ import annotations

import subprocess
import sys

import pytest

PROGRAM = """
import atexit, ctypes, sys

atexit.register(lambda: print(client.kv.get("key").value.decode()))  # before the package's own
import quorate

# The process lingers after Python has ended, as on a busy machine, and a timer is due then.
libc = ctypes.CDLL(None)
libc["__cxa_atexit"](libc.usleep, ctypes.c_void_p(1_500_000), None)
client = quorate.Client(sys.argv[1])
client.kv.put("key", "value")
client._portal.run(lambda: client._portal._loop.call_later(1, int))
"""


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="it needs the C library of Linux")
@pytest.mark.parametrize("url", ["memory:", "file:{}"])
def test_an_open_client_serves_atexit_handlers_and_does_not_crash_the_exit(tmp_path, url) -> None:
    command = [sys.executable, "-c", PROGRAM, url.format(tmp_path)]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert (done.returncode, done.stdout, done.stderr) == (0, "value\n", "")
