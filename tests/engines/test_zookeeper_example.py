"""The example for ZooKeeper in the documentation works with a real server, and with our gateway."""

from __future__ import annotations

import asyncio
import signal
import subprocess
import sys
from pathlib import Path

import pytest
from kazoo.client import KazooClient
from tests.shared_servers import SharedServers

import quorate

from .zookeeper_servers import HOW_TO_GET, installed

pytestmark = [pytest.mark.slow, pytest.mark.system, pytest.mark.timeout(180)]
PROGRAM = Path(__file__).parents[2] / "examples" / "zookeeper_lock.py"


@pytest.fixture(
    params=[
        pytest.param("zookeeper", marks=pytest.mark.skipif(not installed(), reason=HOW_TO_GET)),
        "zookeeper_gateway",
    ]
)
def url(request: pytest.FixtureRequest, shared_servers: SharedServers) -> str:
    """A directory of the test's own, since the program always takes the same lock."""
    return f"{getattr(shared_servers, request.param)()}/{request.node.originalname}"


def run(*arguments: str) -> subprocess.Popen[str]:
    return subprocess.Popen(
        [sys.executable, str(PROGRAM), *arguments, "2"], stdout=subprocess.PIPE, text=True
    )


def tokens(output: str) -> list[int]:
    return [int(line.rsplit(" ", 1)[1]) for line in output.splitlines() if "token" in line]


def test_two_programs_take_turns_under_rising_tokens(url: str) -> None:
    with run(url) as one, run(url) as two:
        outputs = [one.communicate(timeout=60)[0], two.communicate(timeout=60)[0]]
    assert one.returncode == two.returncode == 0
    first, second = sorted(tokens(output) for output in outputs)
    assert len(set(first)) == len(set(second)) == 1
    assert len(first) == len(second) == 3
    assert first < second


def test_after_a_lost_session_the_work_starts_again(url: str) -> None:
    """The program stands still for longer than its session lives, and another is let in."""
    with run(url) as program:
        assert program.stdout is not None
        lines: list[str] = []
        while "step 1" not in "".join(lines):
            lines.append(program.stdout.readline())
        program.send_signal(signal.SIGSTOP)
        asyncio.run(take_over(url))
        program.send_signal(signal.SIGCONT)
        rest, _ = program.communicate(timeout=120)
    output = "".join(lines) + rest
    assert program.returncode == 0
    assert "the session was lost" in output
    assert output.endswith("done, and released\n")
    assert len(set(tokens(output))) == 2


def test_the_classic_lock_is_free_once_the_session_of_its_holder_ends(url: str) -> None:
    hosts = url.removeprefix("zookeeper://")
    address, _, directory = hosts.partition("/")
    holder = KazooClient(address)
    holder.start()
    holder.create(f"/{directory}/my_lock", ephemeral=True, makepath=True)
    with run("--kazoo", hosts) as program:
        assert program.stdout is not None
        first = program.stdout.readline()
        holder.stop()
        holder.close()
        assert first == "waiting for /my_lock\n"
        assert program.stdout.read() == "working\ndone, and released\n"
    assert program.returncode == 0


async def take_over(url: str) -> None:
    async with quorate.AsyncClient(url) as client, client.lock("my_lock", ttl=2) as held:
        held.check()
