"""The code in the documents runs as it stands, against a real cluster."""

from __future__ import annotations

import asyncio
import importlib
import os
import re
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import msgspec
import pytest
from tests.system import ordinary_user

import quorate
from quorate.cli.local_cluster import LocalCluster, free_ports

ROOT = Path(__file__).parents[1]
FIRST_PAGES = ["README.md", "docs/tutorial.md"]
DOCUMENTS = [
    *FIRST_PAGES,
    "docs/how-to/simulate.md",
    "docs/how-to/engines.md",
    "docs/how-to/database.md",
    "docs/how-to/fencing.md",
    "docs/how-to/files.md",
    "docs/how-to/maps.md",
    "docs/how-to/maps-changes.md",
    "docs/how-to/maps-functions.md",
    "docs/how-to/maps-merging.md",
    "docs/how-to/s3.md",
    "docs/how-to/sort.md",
    "docs/how-to/sql-drivers.md",
    "docs/how-to/users.md",
    "docs/reference/recipes.md",
    "docs/internals/crdt.md",
    "docs/internals/gossip.md",
    "docs/internals/paxos.md",
    "docs/internals/placement.md",
]
SNIPPETS = [
    pytest.param(code, id=f"{name}-{number}", marks=() if name in FIRST_PAGES else pytest.mark.slow)
    for name in DOCUMENTS
    for number, code in enumerate(
        re.findall(r"```python\n(.*?)```", (ROOT / name).read_text(), re.DOTALL)
    )
]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalCluster]:
    started = LocalCluster(tmp_path_factory.mktemp("cluster"), 3, 0, None, 0)
    started.start()
    try:
        asyncio.run(started.ready())
        yield started
    finally:
        for node in started.nodes:
            node.kill()


@pytest.mark.system
@pytest.mark.parametrize("code", SNIPPETS)
def test_a_snippet_runs(cluster: LocalCluster, code: str, tmp_path: Path) -> None:
    script = tmp_path / "snippet.py"
    script.write_text(code)
    environment = {
        **os.environ,
        "QUORATE_URL": cluster.url,
        "AWS_ENDPOINT_URL": f"http://{cluster.nodes[0].s3}",
        "AWS_ACCESS_KEY_ID": "any",
        "AWS_SECRET_ACCESS_KEY": "any",
    }
    done = subprocess.run(
        [sys.executable, str(script)],
        env=environment,
        cwd=tmp_path,
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    assert done.returncode == 0, done.stderr


@pytest.mark.system
@pytest.mark.parametrize("name", ["members.md", "ring.md"])
def test_the_nodes_are_listed_as_the_page_says(cluster: LocalCluster, name: str) -> None:
    page = (ROOT / "docs/how-to" / name).read_text()
    (script,) = re.findall(r"```sh\n(.*?)```", page, re.DOTALL)
    path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
    done = subprocess.run(
        ["bash", "-euc", script],
        env={**os.environ, "QUORATE_URL": cluster.url, "PATH": path},
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    assert done.returncode == 0, done.stderr
    # The heading of the example, and its first line but for the times.
    heading, first, *_ = re.findall(r"^    (.*)$", page, re.MULTILINE)
    shown = done.stdout.splitlines()
    assert shown[0] == heading
    assert shown[1].split()[0] == first.split()[0]


@pytest.mark.system
@pytest.mark.slow
def test_a_database_survives_its_leader_as_the_page_says() -> None:
    with ordinary_user.directory() as directory:
        output = first_script_of("docs/how-to/database.md", directory)
    assert "was killed" in output
    assert output.endswith("apples\t10\npears\t3\n")


@pytest.mark.soak
@pytest.mark.system
@pytest.mark.root
def test_files_survive_a_node_as_the_page_says(tmp_path: Path) -> None:
    output = first_script_of("docs/how-to/files.md", tmp_path, after="umount cluster")
    assert "bytes by S3" in output
    assert "sales.parquet" in output
    assert output.endswith("0  apples     10\n1   pears      3\n")


def first_script_of(name: str, directory: Path, after: str = "") -> str:
    """Run the first script of a page, which begins with a cluster, and return its output."""
    page = (ROOT / name).read_text()
    first, script = re.findall(r"```sh\n(.*?)```", page, re.DOTALL)[0].split("\n", 1)
    assert first.startswith("quorate dev ")
    environment = {**os.environ, "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}"}
    with subprocess.Popen(
        [*ordinary_user.launcher(), "quorate", "dev", "--port", "0", "--json"],
        cwd=directory,
        env=environment,
        stdout=subprocess.PIPE,
    ) as running:
        assert running.stdout is not None
        try:
            started = msgspec.json.decode(running.stdout.readline())
            environment["QUORATE_URL"] = started["url"]
            done = subprocess.run(
                [
                    "bash",
                    "-euc",
                    script.replace("127.0.0.1:9000", started["nodes"][0]["s3"]) + after,
                ],
                env=environment,
                cwd=directory,
                capture_output=True,
                text=True,
                timeout=120,
                check=False,
            )
        finally:
            running.terminate()
    assert done.returncode == 0, done.stderr
    return done.stdout


@pytest.mark.soak
@pytest.mark.system
def test_the_way_from_a_backup_to_a_recovered_cluster_runs(
    cluster: LocalCluster, tmp_path: Path
) -> None:
    page = (ROOT / "docs/how-to/backup-and-recovery.md").read_text()
    script = "\n".join(re.findall(r"```sh\n(.*?)```", page, re.DOTALL))
    for port in free_ports(4):
        # Each address of the page becomes a free one, everywhere alike.
        script = script.replace(
            f"127.0.0.1:{min(re.findall(r'127.0.0.1:(76..)', script))}", f"127.0.0.1:{port}"
        )
    with quorate.Client(cluster.url) as client:
        client.kv.put("greeting", "hello")
    path = Path(sys.executable).parent
    output = tmp_path / "output"
    with output.open("wb") as written:
        shell = subprocess.Popen(
            ["bash", "-euo", "pipefail", "-c", script],
            env={**os.environ, "QUORATE_URL": cluster.url, "PATH": f"{path}:{os.environ['PATH']}"},
            cwd=tmp_path,
            stdout=written,
            stderr=written,
            start_new_session=True,
        )
        try:
            code = shell.wait(300)
        finally:
            os.killpg(shell.pid, signal.SIGKILL)
            shell.wait()
    shown = output.read_text()
    assert code == 0, shown
    assert shown.count("hello\n") == 2
    assert "before-recovery-1" in shown
    assert (tmp_path / "data/c/before-recovery-1/wal").is_dir()


@pytest.mark.parametrize(
    "room", ["protocol/raft", "protocol/gossip", "protocol/leaderless", "protocol/paxos", "dht"]
)
def test_every_message_between_nodes_has_a_row(room: str) -> None:
    page = (ROOT / "docs/internals/messages.md").read_text()
    module = importlib.import_module(f"quorate.{room.replace('/', '.')}.messages")
    sent = [
        kind.__name__
        for kind in vars(module).values()
        if isinstance(kind, type)
        and issubclass(kind, msgspec.Struct)
        and kind.__module__ == module.__name__
        and kind.__struct_config__.tag is not None
    ]
    assert sent
    assert not [name for name in sent if f"`{name}`" not in page]


def test_links_between_pages_lead_somewhere() -> None:
    pages = [*ROOT.glob("*.md"), *(ROOT / "docs").rglob("*.md")]
    assert not [
        f"{page.relative_to(ROOT)}: {target}"
        for page in pages
        for target in re.findall(r"\]\((?!https?:)([^)#\s]+)", page.read_text())
        if not (page.parent / target).exists()
    ]
