"""Members come and go by etcd's API, in a cluster of ours as in one of etcd's."""

from __future__ import annotations

import asyncio
import re
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path
from typing import Final, NamedTuple

import pytest
from tests.engines.etcd_servers import program
from tests.waiting import until

from quorate.local_cluster import LocalNode, Ports, free_ports

from .programs import Ctl, programs, without_figures

pytestmark = pytest.mark.system
PATIENCE_SECONDS = 60.0
WRITTEN = re.compile(r'[,\n"]')


class Newcomer(NamedTuple):
    """A server that is to join: where it is to listen, and where the first member does."""

    home: Path
    peer: int
    client: int
    first: str


Start = Callable[[Newcomer], AbstractContextManager[None]]


@contextmanager
def etcd(new: Newcomer) -> Iterator[None]:
    """Another etcd."""
    here, client = f"http://127.0.0.1:{new.peer}", f"http://127.0.0.1:{new.client}"
    with subprocess.Popen(
        [
            str(program()),
            *("--name", "new", "--data-dir", str(new.home), "--log-level", "fatal"),
            *("--listen-client-urls", client, "--advertise-client-urls", client),
            *("--listen-peer-urls", here, "--initial-advertise-peer-urls", here),
            *("--initial-cluster", f"n0={new.first},new={here}"),
            *("--initial-cluster-state", "existing"),
        ],
        stdout=subprocess.DEVNULL,
        stderr=subprocess.DEVNULL,
    ) as process:
        try:
            yield
        finally:
            process.kill()


@contextmanager
def node(new: Newcomer) -> Iterator[None]:
    """Another node of ours."""
    one = LocalNode("new", new.home, Ports(new.peer, free_ports(1)[0], new.client), "")
    one.start("--join", new.first.removeprefix("http://"))
    try:
        assert asyncio.run(one.wait_until_up(PATIENCE_SECONDS))
        yield
    finally:
        one.kill()


PASSING: Final[dict[Start, re.Pattern[str]]] = {
    etcd: re.compile("unhealthy|deadline exceeded"),
    node: re.compile("unhealthy"),
}
"""What is said for a while only: no cluster is changed whose members have not been in touch for
five seconds, and an etcd on a busy machine may lose its leader, and what it was asked with it."""


def lived(ctl: Ctl, start: Start, home: Path) -> Iterator[tuple[str, object]]:
    """Let a member join, vote and leave; yield each command and what it said."""

    def said(line: str) -> tuple[str, object]:
        while PASSING[start].search((seen := without_figures(ctl.seen(*line.split())))[2]):
            time.sleep(0.2)
        code, output, errors = seen
        # Members are told in the order of their ids, which are random, and not all as long.
        words = sorted(" ".join(each.split()) for each in WRITTEN.split(output))
        return line.split("=", maxsplit=1)[0], (code, words, errors)

    peer, client, elsewhere = free_ports(3)
    url, other = f"--peer-urls=http://127.0.0.1:{peer}", f"--peer-urls=http://127.0.0.1:{elsewhere}"
    first = ctl.run("member", "list").stdout.split(", ")
    yield said(f"member add new --learner {url}")
    yield said(f"member add another --learner --peer-urls={first[3]}")
    yield said(f"member add another --learner {other}")
    yield said("member list")
    unstarted = next(line for line in members(ctl) if "unstarted" in line)
    identifier = unstarted.split(",")[0]
    yield "promote too early", said(f"member promote {identifier}")[1]
    with start(Newcomer(home, peer, client, first[3])):
        until(lambda: ctl.run("member", "promote", identifier).returncode == 0)
        yield "promote again", said(f"member promote {identifier}")[1]
        until(lambda: not any("unstarted" in line for line in members(ctl)))
        yield said("member list")
        until(lambda: ctl.run("put", "k", "v").returncode == 0)
        at_the_new = Ctl(ctl.binary, f"127.0.0.1:{client}")
        yield "get", at_the_new.seen("get", "k")
        yield "remove", said(f"member remove {identifier}")[1]
        yield said("member list")
        yield "remove again", said(f"member remove {identifier}")[1]
        yield "promote", said(f"member promote {identifier}")[1]
        yield "update", said(f"member update {identifier} {other}")[1]
    yield "update the first", said(f"member update {first[0]} --peer-urls={first[3]}")[1]


def members(ctl: Ctl) -> list[str]:
    return ctl.run("member", "list").stdout.splitlines()


@pytest.mark.soak
def test_a_member_joins_votes_and_leaves(pair: tuple[Ctl, Ctl], tmp_path: Path) -> None:
    theirs, ours = pair
    expected = list(lived(theirs, etcd, tmp_path / "their new"))
    seen = list(lived(ours, node, tmp_path / "our new"))
    for one, other in zip(seen, expected, strict=True):
        assert one == other


@pytest.mark.soak
def test_a_second_member_votes_once_it_has_caught_up(single: str, tmp_path: Path) -> None:
    ctl = Ctl(programs()["3.5"], single)
    peer, client = free_ports(2)
    first = ctl.run("member", "list").stdout.split(", ")[3]
    added = ctl.run("member", "add", "new", f"--peer-urls=http://127.0.0.1:{peer}")
    assert added.returncode == 0, added.stderr
    # The first member still serves alone.
    assert ctl.run("put", "k", "v").returncode == 0
    with node(Newcomer(tmp_path, peer, client, first)):
        until(lambda: all(line.endswith("false") for line in members(ctl)))
        new = next(line for line in members(ctl) if str(peer) in line)
        until(lambda: ctl.run("member", "remove", new.split(",")[0]).returncode == 0)
