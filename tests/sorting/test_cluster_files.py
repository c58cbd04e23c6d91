"""The nodes of a cluster read and write its own files themselves when they sort."""

from __future__ import annotations

import os
from collections.abc import Iterator
from pathlib import Path

import fsspec
import pytest
from tests.shared_servers import SharedServers

import quorate
from quorate.client.generated.sync_files import SyncFiles
from quorate.errors import InvalidRequest
from quorate.sorting import Csv, Lines, Records, generate_records
from quorate.sorting.formats import Format

pytestmark = [pytest.mark.slow, pytest.mark.system]
SMALL = 256 << 20
"""Makes several runs and buckets of few records."""
HOME = f"sort-{os.getpid()}"
"""Other processes test on the same cluster."""


@pytest.fixture
def cluster(shared_servers: SharedServers, monkeypatch: pytest.MonkeyPatch) -> str:
    url = shared_servers.cluster()
    monkeypatch.setenv("QUORATE_URL", url)
    return url


@pytest.fixture
def files(cluster: str) -> Iterator[SyncFiles]:
    with quorate.Client(cluster) as client:
        yield client.files
        client.files.remove(HOME, recursive=True)


def phases_of(cluster: str, source: str, target: str, kind: Format) -> set[str]:
    """Sort, and return what was done. Without "unpack" and "deliver", nodes read and write."""
    phases: set[str] = set()
    quorate.sort(
        source,
        target,
        format=kind,
        engine=cluster,
        memory=SMALL,
        on_progress=lambda phase, _, __: phases.add(phase),
    )
    return phases


@pytest.mark.parametrize(
    ("name", "kind"),
    [
        ("records", Records()),
        pytest.param("lines", Lines(), marks=pytest.mark.soak),
        ("people.csv", Csv.by("age", "name")),
    ],
)
def test_the_output_is_that_of_one_machine(
    cluster: str, files: SyncFiles, tmp_path: Path, name: str, kind: Format
) -> None:
    local = tmp_path / name
    if name == "records":
        generate_records(local, 300_000)
    elif name == "lines":
        local.write_text("\n".join(str(each * 7919 % 100_003) for each in range(100_000)))
    else:
        local.write_text("name,age\nZoe,36\nAda,36\nBob,7")
    with files.open(f"{HOME}/{name}", "wb") as file:
        file.write(local.read_bytes())
    quorate.sort(local, tmp_path / "out", format=kind)

    phases = phases_of(cluster, f"quorate://{HOME}/{name}", f"quorate://{HOME}/out/{name}", kind)
    assert phases == {"runs", "buckets"}
    assert files.read(f"{HOME}/out/{name}") == (tmp_path / "out").read_bytes()
    manifest = (tmp_path / "out.manifest.json").read_bytes()
    assert len(files.read(f"{HOME}/out/{name}.manifest.json")) > len(manifest) // 2
    left = [info.path for info in files.list(f"{HOME}/out")]
    assert left == [f"{HOME}/out/{name}", f"{HOME}/out/{name}.manifest.json"]


def test_a_fault_in_the_input_is_told_with_its_address(cluster: str, files: SyncFiles) -> None:
    files.write(f"{HOME}/bad.csv", b'name,age\nAda,36\n"Bob"x,7\nZoe,1\n')
    with pytest.raises(InvalidRequest, match=rf"^quorate://{HOME}/bad.csv, line 3"):
        phases_of(cluster, f"quorate://{HOME}/bad.csv", f"quorate://{HOME}/out", Csv.by("name"))
    assert [info.path for info in files.list(HOME)] == [f"{HOME}/bad.csv"]


def test_an_output_on_another_cluster_goes_through_the_caller(
    cluster: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("QUORATE_URL", f"file:{tmp_path}/other")
    (tmp_path / "in").write_text("b\na\n")
    phases = phases_of(cluster, str(tmp_path / "in"), "quorate://a/out", Lines())
    assert "deliver" in phases
    fsspec.filesystem("quorate").close()
    with quorate.Client(f"file:{tmp_path}/other") as client:
        assert client.files.read("a/out") == b"a\nb\n"
        left = [info.path for info in client.files.list("a")]
        assert left == ["a/out", "a/out.manifest.json"]
