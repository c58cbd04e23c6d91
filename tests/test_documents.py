"""The code in the documents runs as it stands, against a real cluster."""

from __future__ import annotations

import asyncio
import os
import re
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import msgspec
import pytest
from tests.documents.blocks import ROOT, block_with, blocks_of
from tests.documents.scripts import SCRIPTS, Script
from tests.gateways.etcd import patroni
from tests.shared_servers import SharedServers
from tests.system import ordinary_user

from quorate.local_cluster import LocalCluster, free_ports
from quorate.node.config import load_config

FIRST_PAGES = ["README.md", "docs/tutorial.md"]
DOCUMENTS = [
    *FIRST_PAGES,
    "docs/how-to/backup.md",
    "docs/how-to/simulate.md",
    "docs/how-to/engines.md",
    "docs/how-to/database.md",
    "docs/how-to/fencing.md",
    "docs/how-to/files.md",
    "docs/how-to/object-stores.md",
    "docs/how-to/libsql.md",
    "docs/how-to/maps.md",
    "docs/how-to/maps-changes.md",
    "docs/how-to/maps-functions.md",
    "docs/how-to/maps-merging.md",
    "docs/how-to/s3.md",
    "docs/how-to/s3-web.md",
    "docs/how-to/sort.md",
    "docs/how-to/sql-drivers.md",
    "docs/how-to/streams.md",
    "docs/how-to/undo.md",
    "docs/how-to/users.md",
    "docs/how-to/zookeeper.md",
    "docs/reference/recipes.md",
    "docs/internals/clients.md",
    "docs/internals/crdt.md",
    "docs/internals/gossip.md",
    "docs/internals/paxos.md",
    "docs/internals/placement.md",
]
ENDLESS = block_with("docs/how-to/streams.md", "async def record")
SNIPPETS = [
    pytest.param(code, id=f"{name}-{number}", marks=() if name in FIRST_PAGES else pytest.mark.slow)
    for name in DOCUMENTS
    for number, code in enumerate(
        block.code for block in blocks_of(name) if block.language == "python" and block != ENDLESS
    )
]


PATH = f"{Path(sys.executable).parent}:{os.environ['PATH']}:/usr/local/lib/aws/bin"


@contextmanager
def running(directory: Path, nodes: int) -> Iterator[LocalCluster]:
    started = LocalCluster(directory, nodes, 0, 0, 0, gateways={"kafka": 0, "zookeeper": 0})
    started.nodes[0].options = ("--console", "open")
    started.start()
    try:
        asyncio.run(started.ready())
        yield started
    finally:
        for node in started.nodes:
            node.kill()


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalCluster]:
    with running(tmp_path_factory.mktemp("cluster"), 3) as started:
        yield started


def environment_of(cluster: LocalCluster) -> dict[str, str]:
    first = cluster.nodes[0]
    return {
        **os.environ,
        "no_proxy": "127.0.0.1",
        **{f"ETCD{number}": node.etcd for number, node in enumerate(cluster.nodes, 1)},
        "PATH": PATH,
        "TREE": str(ROOT),
        "ENVIRONMENT": sys.prefix,
        "QUORATE_URL": cluster.url,
        "S3": first.s3,
        "KAFKA": first.gateways["kafka"],
        "LIBSQL_URL": f"http://{first.http}/db/libsql/",
        "AWS_ENDPOINT_URL": f"http://{first.s3}",
        "AWS_ACCESS_KEY_ID": "any",
        "AWS_SECRET_ACCESS_KEY": "any",
        "AWS_EC2_METADATA_DISABLED": "true",
    }


@pytest.mark.system
@pytest.mark.parametrize("code", SNIPPETS)
def test_a_snippet_runs(cluster: LocalCluster, code: str, tmp_path: Path) -> None:
    hosts = ",".join(node.gateways["zookeeper"] for node in cluster.nodes)
    (tmp_path / "snippet.py").write_text(re.sub(r"127.0.0.1:2181,[\d.:,]+", hosts, code))
    output_of("python snippet.py", tmp_path, environment_of(cluster))


@pytest.mark.slow
@pytest.mark.system
@pytest.mark.parametrize("name", ["members.md", "ring.md"])
def test_the_nodes_are_listed_as_the_page_says(
    cluster: LocalCluster, name: str, tmp_path: Path
) -> None:
    page = (ROOT / "docs/how-to" / name).read_text()
    (script,) = re.findall(r"```sh\n(.*?)```", page, re.DOTALL)
    shown = output_of(script, tmp_path, environment_of(cluster)).splitlines()
    # The heading of the example, and its first line but for the times.
    heading, first, *_ = re.findall(r"^    (.*)$", page, re.MULTILINE)
    assert shown[0] == heading
    assert shown[1].split()[0] == first.split()[0]


@pytest.mark.system
@pytest.mark.slow
def test_a_database_survives_its_leader_as_the_page_says() -> None:
    with ordinary_user.directory() as directory:
        output = first_script_of("docs/how-to/database.md", directory)
    assert "was killed" in output
    assert output.endswith("apples\t10\npears\t3\n")


@pytest.mark.system
@pytest.mark.slow
def test_a_topic_survives_a_node_as_the_page_says() -> None:
    with ordinary_user.directory() as directory:
        output = first_script_of("docs/how-to/streams.md", directory)
    assert "was killed" in output
    assert output.endswith("0 tea\n1 milk\n")


def test_the_page_of_streams_shows_the_example_that_is_tested() -> None:
    assert (ROOT / "examples/exactly_once.py").read_text().endswith(ENDLESS.code)


@pytest.mark.soak
@pytest.mark.system
@pytest.mark.root
def test_files_survive_a_node_as_the_page_says(tmp_path: Path) -> None:
    output = first_script_of("docs/how-to/files.md", tmp_path, after="umount cluster")
    assert "bytes via S3" in output
    assert "sales.parquet" in output
    assert output.endswith("0  apples     10\n1   pears      3\n")


def first_script_of(name: str, directory: Path, after: str = "") -> str:
    """Run the first script of a page, which begins with a cluster, and return its output."""
    page = (ROOT / name).read_text()
    first, script = re.findall(r"```sh\n(.*?)```", page, re.DOTALL)[0].split("\n", 1)
    assert first.startswith("quorate dev ")
    environment = {**os.environ, "PATH": PATH, "AWS_EC2_METADATA_DISABLED": "true"}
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


@pytest.mark.system
@pytest.mark.parametrize(
    "script",
    [
        pytest.param(
            each, id=Path(each.page).stem, marks=[getattr(pytest.mark, mark) for mark in each.marks]
        )
        for each in SCRIPTS
    ],
)
def test_the_commands_of_a_page_run(
    script: Script, request: pytest.FixtureRequest, shared_servers: SharedServers, tmp_path: Path
) -> None:
    for name in script.needs:
        if not (shutil.which(name, path=PATH) or Path(sys.prefix, name).exists()):
            pytest.skip(f"{name} is not installed")
    text = with_free_ports(script)
    with ExitStack() as stack:
        if script.nodes:
            cluster = stack.enter_context(running(tmp_path / "nodes", script.nodes))
        else:
            cluster = request.getfixturevalue("cluster")
        environment = environment_of(cluster)
        for name in re.findall(r"\$(ZOOKEEPER|POSTGRESQL)", text):
            environment[name] = getattr(shared_servers, name.lower())()
        output = output_of(text, tmp_path, environment)
    assert all(output.count(each) >= script.shows.count(each) for each in script.shows), output


def with_free_ports(script: Script) -> str:
    text = script.text()
    addresses = set(re.findall(r"\b\d+\.\d+\.\d+\.\d+\b(?::\d+)?|\w+\.example\.com", text))
    # Any other address would be somebody else's server.
    assert all(re.fullmatch(r"127.0.0.1:76\d\d", each) for each in addresses), addresses
    ports = dict(zip(addresses, free_ports(len(addresses)), strict=True))
    return re.sub(r"127.0.0.1:76\d\d", lambda found: f"127.0.0.1:{ports[found[0]]}", text)


def output_of(script: str, directory: Path, environment: dict[str, str]) -> str:
    """Run a script, end what it leaves running, and return its output."""
    output = directory / "output"
    # Commands read passwords in blocks. With 8 bytes in a line, each block begins with a line.
    with output.open("wb") as written:
        shell = subprocess.Popen(
            ["bash", "-euo", "pipefail", "-c", f"exec < <(yes letmein)\n{script}"],
            env=environment,
            cwd=directory,
            stdout=written,
            stderr=written,
            start_new_session=True,
        )
        try:
            with suppress(subprocess.TimeoutExpired):
                shell.wait(240)
        finally:
            with suppress(ProcessLookupError):
                os.killpg(shell.pid, signal.SIGKILL)
    shown = output.read_text()
    assert shell.wait() == 0, shown
    return shown


def test_the_example_of_a_configuration_is_valid(tmp_path: Path) -> None:
    (tmp_path / "a.toml").write_text(block_with("docs/reference/configuration.md", "[tls]").code)
    config = load_config(str(tmp_path / "a.toml"), {})
    assert (config.name, config.address) == ("a", "10.0.0.1:7400")


def test_the_settings_for_patroni_are_those_of_its_test() -> None:
    shown = block_with("docs/how-to/patroni.md", "scope: shop").code
    of_a_machine = r"name:|hosts:|listen:|connect_address:|_dir:|initdb:|- host"
    for_etcd = patroni.CONFIGURATION.replace("{store}", "etcd3")
    for_etcd = for_etcd.replace("{login}", patroni.LOGINS["etcd3"])
    tested = for_etcd.replace("{{", "{").replace("}}", "}").splitlines()
    lines = [
        line
        for line in shown.splitlines()
        if not re.match(rf" *\w*?(?<!user)({of_a_machine})", line)
    ]
    assert lines
    assert [line for line in lines if line not in tested] == []


def test_links_between_pages_lead_somewhere() -> None:
    pages = [*ROOT.glob("*.md"), *(ROOT / "docs").rglob("*.md")]
    assert not [
        f"{page.relative_to(ROOT)}: {target}"
        for page in pages
        for target in re.findall(r"\]\((?!https?:)([^)#\s]+)", page.read_text())
        if not (page.parent / target).exists()
    ]
