"""A signal ends the command first, and then what was held for it."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from collections.abc import Callable

import pytest
from tests.shared_servers import SharedServers

import quorate
from quorate.errors import LockTimeout

from .commands import here

pytestmark = pytest.mark.system
SLOW_TO_END = """
import os, signal, sys

# A handler and pause() would lose a signal that comes just before pause().
ends = {signal.SIGTERM, signal.SIGHUP}
signal.pthread_sigmask(signal.SIG_BLOCK, ends)
print("runs", flush=True)
print("signal", int(signal.sigwait(ends)), flush=True)
sys.stdin.readline()
sys.exit(9)
"""
"""A command that needs a while, until the test lets it end."""


def queue_is_taken(client: quorate.Client) -> bool:
    try:
        with client.queue("signals/queue").take(timeout=0):
            return False
    except LockTimeout:
        return True


def is_held(lock: Callable[[quorate.Client], quorate.SyncClaim]) -> Callable[..., bool]:
    def look(client: quorate.Client) -> bool:
        claim = lock(client)
        if claim.try_acquire() is None:
            return True
        claim.release()
        return False

    return look


COMMANDS: dict[str, tuple[tuple[str, ...], Callable[[quorate.Client], bool]]] = {
    "lock": (("signals/lock",), is_held(lambda client: client.lock("signals/lock"))),
    "elect": (("signals/elect",), is_held(lambda client: client.lock("signals/elect"))),
    "semaphore": (
        ("signals/s", "-n", "1"),
        is_held(lambda client: client.semaphore("signals/s", 1)),
    ),
    "queue": (("take", "signals/queue"), queue_is_taken),
    "registry": (
        ("register", "signals/api", "127.0.0.1:80"),
        lambda client: bool(client.registry("signals/api").instances()),
    ),
}


@pytest.mark.slow
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGHUP])
@pytest.mark.parametrize("name", COMMANDS)
def test_it_stays_held_until_the_command_has_ended(
    name: str, number: signal.Signals, shared_servers: SharedServers
) -> None:
    url = shared_servers.cluster()
    arguments, is_claimed = COMMANDS[name]
    line = [sys.executable, "-m", "quorate", name, *arguments, "--url", url]
    # The command's own standard input is that of a queue's element.
    read, write = os.pipe()
    code = SLOW_TO_END.replace("sys.stdin", f"os.fdopen({read})")
    with quorate.Client(url) as client:
        if name == "queue":
            client.queue("signals/queue").put("job")
        with subprocess.Popen(
            [*line, "--", sys.executable, "-c", code],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            text=True,
            pass_fds=[read],
        ) as running:
            assert running.stdout is not None
            assert running.stdout.readline() == "runs\n"
            running.send_signal(number)
            assert running.stdout.readline() == f"signal {number.value}\n"
            assert is_claimed(client)
            os.write(write, b"\n")
            assert running.wait(30) == 9
        if name == "queue":
            with client.queue("signals/queue").take(timeout=0) as element:
                assert element.value == b"job"
        else:
            assert not is_claimed(client)
    os.close(read)
    os.close(write)


def test_the_locks_and_who_waits_for_them_are_listed(
    shared_servers: SharedServers, capfd: pytest.CaptureFixture[str]
) -> None:
    url = shared_servers.cluster()
    with quorate.Client(url) as client, client.lock("listed/orders") as held:
        done = here(capfd, "lock", "listed/", "--list", "--url", url)
        assert done.out.split()[0] == "listed/orders"
        assert f"token {held.token}" in done.out
        assert "0 waiting" in done.out
    assert here(capfd, "lock", "listed/", "--list", "--url", url).out == ""
