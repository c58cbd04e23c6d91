"""libSQL's own clients use the gateway, also while the leader of their database is killed."""

from __future__ import annotations

import asyncio
import shutil
import subprocess
import sys
from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest
from tests.gateways.libsql.hrana import cluster_in
from tests.waiting import until

import quorate
from quorate.local_cluster import LocalCluster

pytestmark = [pytest.mark.system, pytest.mark.slow]
HERE = Path(__file__).parent
MODULES = Path(sys.prefix, "node_modules")
BALANCES = """
    SELECT balance
        + (SELECT total(amount) FROM transfers WHERE source = accounts.id)
        - (SELECT total(amount) FROM transfers WHERE target = accounts.id)
    FROM accounts
"""


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[LocalCluster]:
    with cluster_in(tmp_path / "cluster", 3, "--console", "open") as started:
        yield started


@pytest.fixture
def scripts(tmp_path: Path) -> Path:
    """A directory in which the programs in JavaScript find their packages."""
    if not MODULES.is_dir() or not shutil.which("node"):
        pytest.skip("no @libsql/client here: make suites installs it")
    (tmp_path / "node_modules").symlink_to(MODULES)
    for script in HERE.glob("*.mjs"):
        shutil.copy(script, tmp_path)
    return tmp_path


def outcomes_in(log: Path) -> dict[str, str]:
    return dict(line.split() for line in log.read_text().split("\n")[:-1])


@pytest.mark.soak
@pytest.mark.parametrize("kills", [3, pytest.param(20, marks=pytest.mark.soak)])
def test_money_moves_while_leaders_are_killed(
    cluster: LocalCluster, scripts: Path, kills: int
) -> None:
    programs = {
        "js-http": ("http", "node", scripts / "transfers.mjs"),
        "js-websocket": ("ws", "node", scripts / "transfers.mjs"),
        "python": ("http", sys.executable, HERE / "transfers.py"),
    }
    running: dict[Path, subprocess.Popen[bytes]] = {}

    def wait_for_transfers() -> None:
        def done(log: Path) -> int:
            assert running[log].poll() is None
            return Counter(outcomes_in(log).values())["done"]

        before = {log: done(log) for log in running}
        until(lambda: all(done(log) >= count + 10 for log, count in before.items()))

    with quorate.Client(cluster.url) as client, ExitStack() as stack:
        bank = client.database("bank")
        bank.execute("CREATE TABLE accounts(id INTEGER PRIMARY KEY, balance INTEGER)")
        bank.execute("CREATE TABLE transfers(id TEXT PRIMARY KEY, source, target, amount)")
        bank.executemany("INSERT INTO accounts VALUES (?, 1000)", [(n,) for n in range(5)])
        for name, (scheme, *command) in programs.items():
            urls = [f"{scheme}://{node.http}/db/bank/" for node in cluster.nodes]
            with (log := scripts / f"{name}.log").open("wb") as output:
                program = subprocess.Popen(
                    [*command, name, *urls], stdin=subprocess.PIPE, stdout=output
                )
            running[log] = stack.enter_context(program)
            stack.callback(program.kill)
        wait_for_transfers()
        for _ in range(kills):
            about = bank.about()
            assert about is not None
            (leader,) = (node for node in cluster.nodes if node.address == about.leader)
            leader.kill()
            wait_for_transfers()
            leader.start()
            assert asyncio.run(leader.wait_until_up(60))
            wait_for_transfers()
        for program in running.values():
            program.communicate(timeout=120)
            assert program.returncode == 0
        made = {name for (name,) in bank.stream("SELECT id FROM transfers")}
        assert [total for (total,) in bank.execute(BALANCES)] == [1000] * 5
    outcomes = {name: told for log in running for name, told in outcomes_in(log).items()}
    assert {name for name, told in outcomes.items() if told == "done"} <= made
    assert made <= {name for name, told in outcomes.items() if told != "failed"}
    assert "failed" in outcomes.values()


def test_drizzle_migrates_queries_and_nests_transactions(
    cluster: LocalCluster, scripts: Path
) -> None:
    for scheme in ("http", "ws"):
        url = f"{scheme}://{cluster.nodes[0].http}/db/app/"
        subprocess.run(["node", scripts / "drizzle.mjs", url], check=True, timeout=120)
