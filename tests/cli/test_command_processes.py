"""No process of a command outlives its lock, however the command or `quorate` ends."""

from __future__ import annotations

import os
import pty
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from itertools import filterfalse
from typing import NamedTuple

import psutil
import pytest
from tests.platforms.imitation import imitate_macos
from tests.shared_servers import SharedServers
from tests.waiting import has_ended, until

import quorate

from .commands import quorate_command

pytestmark = [pytest.mark.slow, pytest.mark.system]
SLEEPER = "sh -c 'echo $$; exec sleep 200'"
FAMILY = f"{SLEEPER} & setsid {SLEEPER} & (setsid {SLEEPER} &); "
"""Starts a child, one in its own session, and a daemon. Each prints its process id."""


class Running(NamedTuple):
    quorate: subprocess.Popen[str]
    family: list[int]

    def all_ended(self) -> bool:
        return all(map(has_ended, self.family))


@pytest.fixture(params=["as it is", "like macOS"])
def url(
    request: pytest.FixtureRequest, shared_servers: SharedServers, monkeypatch: pytest.MonkeyPatch
) -> str:
    url = shared_servers.cluster()
    if request.param == "like macOS":
        imitate_macos(monkeypatch)
    return url


@pytest.fixture
def name(request: pytest.FixtureRequest) -> str:
    return f"processes/{request.node.name}"


@contextmanager
def running(
    url: str, *words: str, script: str = f"{FAMILY} wait", stdin: int = subprocess.DEVNULL
) -> Iterator[Running]:
    line = [sys.executable, "-m", "quorate", *words, "--url", url, "--", "sh", "-c", script]
    with subprocess.Popen(
        ["sh", "-c", 'ulimit -c 0; exec "$@"', "sh", *line],
        stdin=stdin,
        stdout=subprocess.PIPE,
        text=True,
        process_group=0,
    ) as process:
        assert process.stdout is not None
        family = [int(process.stdout.readline()) for _ in range(3)]
        try:
            yield Running(process, family)
        finally:
            process.kill()
            for each in filterfalse(has_ended, family):
                with suppress(ProcessLookupError):
                    os.kill(each, signal.SIGKILL)


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGHUP, signal.SIGQUIT])
def test_a_signal_ends_all_processes_before_the_release(url: str, name: str, number: int) -> None:
    with running(url, "lock", name) as run:
        run.quorate.send_signal(number)
        assert run.quorate.wait(60) == 128 + number
        assert run.all_ended()


def test_all_processes_end_when_the_process_group_of_quorate_is_killed(url: str, name: str) -> None:
    with running(url, "lock", name) as run:
        os.killpg(run.quorate.pid, signal.SIGKILL)
        until(run.all_ended)


def test_all_processes_end_when_the_supervisor_is_killed(url: str, name: str) -> None:
    with running(url, "lock", name) as run:
        (supervisor,) = psutil.Process(run.quorate.pid).children()
        supervisor.kill()
        assert run.quorate.wait(60) == 128 + signal.SIGKILL
        assert run.all_ended()


@pytest.mark.parametrize(
    "traps", ["", pytest.param("trap '' TERM; ", marks=pytest.mark.slow, id="TERM is ignored")]
)
def test_background_processes_end_with_the_command(url: str, name: str, traps: str) -> None:
    read, write = os.pipe()
    with running(url, "lock", name, script=f"{traps}{FAMILY} read _; exit 5", stdin=read) as run:
        os.close(read)
        os.close(write)
        assert run.quorate.wait(60) == 5
        assert run.all_ended()


@pytest.mark.slow
def test_all_processes_end_when_the_lock_is_lost_in_a_terminal(url: str, name: str) -> None:
    terminal, its_end = pty.openpty()
    with running(url, "lock", name, "--ttl", "3", stdin=its_end) as run:
        with quorate.Client(url) as client:
            client.kv.delete_range(prefix=name)
        assert run.quorate.wait(60) == 75
        assert run.all_ended()
    os.close(terminal)
    os.close(its_end)


@pytest.mark.slow
def test_all_processes_end_when_quorate_is_suspended_beyond_its_ttl(url: str, name: str) -> None:
    with running(url, "lock", name, "--ttl", "3") as run:
        run.quorate.send_signal(signal.SIGSTOP)
        until(run.all_ended)
        run.quorate.send_signal(signal.SIGCONT)
        assert run.quorate.wait(60) == 75


@pytest.mark.slow
def test_all_processes_end_when_the_element_of_a_queue_is_lost(url: str, name: str) -> None:
    with quorate.Client(url) as client:
        client.queue(name).put("job")
        with running(url, "queue", "take", name) as run:
            client.kv.delete_range(prefix=f"{name}/claims/")
            assert run.quorate.wait(60) == 75
            assert run.all_ended()


def test_a_command_reads_its_terminal_and_gets_ctrl_c(url: str, name: str) -> None:
    terminal, its_end = pty.openpty()
    script = "trap 'exit 6' INT; read line; echo got $line; read _"
    line = [sys.executable, "-m", "quorate", "lock", name, "--url", url, "--", "sh", "-c", script]
    with subprocess.Popen(
        ["setsid", "--ctty", *line], stdin=its_end, stdout=subprocess.PIPE, text=True
    ) as process:
        assert process.stdout is not None
        os.write(terminal, b"this\n")
        assert process.stdout.readline() == "got this\n"
        os.write(terminal, b"\x03\n")
        assert process.wait(60) == 6
    os.close(terminal)
    os.close(its_end)


def test_a_missing_command_has_the_exit_code_of_a_shell(url: str, name: str) -> None:
    done = quorate_command("lock", name, "--url", url, "--", "no-such-command")
    assert (done.returncode, "can't run no-such-command" in done.stderr) == (127, True)
