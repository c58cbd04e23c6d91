"""Files in other file systems are sorted like those of this machine."""

from __future__ import annotations

import asyncio
import functools
import gzip
import os
import re
import tempfile
import threading
from collections.abc import Callable, Iterator
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any, ClassVar

import fsspec
import pytest
from fsspec.implementations.memory import MemoryFileSystem

import quorate
from quorate.errors import ConfigurationError, InvalidRequest, SortFailed
from quorate.sorting import Csv
from quorate.sorting.files.sources import expand

from .inline import left_beside

pytestmark = pytest.mark.system
KIND = Csv.by("word")


class Archive(MemoryFileSystem):  # type: ignore[misc]  # fsspec has no types
    """Like FTP: its paths lack the host, and what it has listed once, it does not list again."""

    protocol = "archive"
    store: ClassVar[dict[str, Any]] = {}
    listed: ClassVar[dict[str, Any]] = {}
    askers: ClassVar[set[int]] = set()

    @classmethod
    def _strip_protocol(cls, path: str) -> str:
        return re.sub("^archive://[^/]*", "", path).rstrip("/")

    def glob(self, path: str, **options: Any) -> Any:
        self.askers.add(threading.get_ident())
        if path not in self.listed:
            self.listed[path] = super().glob(path, **options)
        return self.listed[path]

    def invalidate_cache(self, *_: object) -> None:
        self.listed.clear()


@pytest.fixture
def archive() -> Iterator[Archive]:
    """Know the addresses of an archive, in this process."""
    fsspec.register_implementation("archive", Archive, clobber=True)
    yield Archive()
    Archive.store.clear()
    Archive.listed.clear()
    Archive.askers.clear()


class Quiet(SimpleHTTPRequestHandler):
    def log_message(self, *_: object) -> None:
        pass


@pytest.fixture
def website(tmp_path: Path) -> Iterator[str]:
    """Serve a directory with a plain and a compressed file."""
    directory = tmp_path / "website"
    directory.mkdir()
    (directory / "plain.csv").write_text("word,number\npear,1\nfig,2\n")
    (directory / "packed.csv.gz").write_bytes(gzip.compress(b"word,number\nplum,3\napple,4\n"))
    handler = functools.partial(Quiet, directory=str(directory))
    with ThreadingHTTPServer(("127.0.0.1", 0), handler) as server:
        threading.Thread(target=server.serve_forever).start()
        yield f"http://127.0.0.1:{server.server_port}"
        server.shutdown()


@pytest.mark.slow
def test_inputs_are_downloaded_and_unpacked(website: str, tmp_path: Path) -> None:
    output = tmp_path / "out"
    quorate.sort([f"{website}/plain.csv", f"{website}/packed.csv.gz"], output, format=KIND)
    assert output.read_text() == "word,number\napple,4\nfig,2\npear,1\nplum,3\n"
    assert not left_beside(output)
    with pytest.raises(InvalidRequest, match=f"{website}/missing.csv"):
        quorate.sort(f"{website}/missing.csv", output, format=KIND)


@pytest.mark.slow
def test_the_output_is_uploaded_to_its_address(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    scratch = tmp_path / "scratch"
    scratch.mkdir()
    monkeypatch.setattr(tempfile, "tempdir", str(scratch))
    for name, rows in (("a1", "pear,1\n"), ("a2", "fig,2\n"), ("b", "not,this\n")):
        (tmp_path / name).write_text(f"word,number\n{rows}")
    report = quorate.sort(f"file://{tmp_path}/a*", "memory://shelf/fruit.csv", format=KIND)
    memory = fsspec.filesystem("memory")
    assert memory.cat("/shelf/fruit.csv") == b"word,number\nfig,2\npear,1\n"
    assert memory.exists("/shelf/fruit.csv.manifest.json")
    assert report.output == "memory://shelf/fruit.csv"
    assert not list(scratch.iterdir())
    quorate.sort(f"file://{tmp_path}/a*", "memory://shelf/parts", format=KIND, files=2)
    assert b"fig" in memory.cat("/shelf/parts/part-00000.csv")


def test_a_failed_delivery_keeps_the_sorted_output(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    (tmp_path / "in").write_text("word\nfig\napple\n")
    blocked, phases = tmp_path / "blocked", set[str]()
    blocked.write_text("no directory")

    def sort(*, resume: bool) -> None:
        quorate.sort(
            tmp_path / "in",
            f"file://{blocked}/out",
            format=KIND,
            resume=resume,
            on_progress=lambda phase, *_: phases.add(phase),
        )

    with pytest.raises(SortFailed, match=r"the sorted output is kept as (\S+):") as failed:
        sort(resume=False)
    kept = re.search(r"kept as (\S+):", str(failed.value))
    assert kept is not None
    assert Path(kept[1]).read_text() == "word\napple\nfig\n"
    blocked.unlink()
    phases.clear()
    sort(resume=True)
    assert (blocked / "out").read_text() == "word\napple\nfig\n"
    assert "runs" not in phases
    assert not Path(kept[1]).parent.exists()


def test_a_second_sort_to_an_address_leaves_the_first_alone(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    (tmp_path / "in").write_text("word\nfig\napple\n")
    refused: list[str] = []

    def sort(told: Callable[[str, int, int], None]) -> None:
        address = "memory://shelf/contested.csv"
        quorate.sort(tmp_path / "in", address, format=KIND, on_progress=told)

    def start_another(*_: object) -> None:
        with pytest.raises(ConfigurationError, match="another sort is writing") as error:
            sort(lambda *_: None)
        refused.append(str(error.value))

    sort(start_another)
    assert refused
    assert fsspec.filesystem("memory").cat("/shelf/contested.csv") == b"word\napple\nfig\n"


def test_a_directory_at_an_address_has_no_parts_of_an_earlier_output(tmp_path: Path) -> None:
    (tmp_path / "in").write_text("".join(f"{number}\n" for number in range(50_000)))
    output = tmp_path / "parts"
    for files in (3, 2):
        quorate.sort(tmp_path / "in", f"file://{output}", files=files)
        (output / "notes.txt").write_text("not a part")
        names = {f"part-{number:05}.txt" for number in range(files)}
        assert {path.name for path in output.iterdir()} == {"notes.txt", *names}


def test_a_star_finds_the_files_that_are_there_now(archive: Archive) -> None:
    pattern = "archive://user@host/notes/*.txt"
    archive.pipe("/notes/b.txt", b"")
    assert expand([pattern], "out") == ("archive://user@host/notes/b.txt",)
    archive.pipe("/notes/a.txt", b"")
    archive.pipe("/notes/directory.txt/c", b"")
    assert expand([pattern], "out") == tuple(f"archive://user@host/notes/{x}.txt" for x in "ab")


def test_an_event_loop_never_waits_for_a_file_system(archive: Archive, tmp_path: Path) -> None:
    with pytest.raises(InvalidRequest, match=r"no file matches archive://host/\*"):
        asyncio.run(quorate.sort_async("archive://host/*", tmp_path / "out"))
    assert archive.askers
    assert threading.get_ident() not in archive.askers


@pytest.mark.slow
def test_an_earlier_output_is_no_input(tmp_path: Path) -> None:
    (tmp_path / "in[1].txt").write_text("b\na\n")
    output = tmp_path / "out.txt"
    for place in ("", "file://"):
        for _ in range(2):
            quorate.sort(f"{place}{tmp_path}/*t*", f"{place}{output}")
            assert output.read_text() == "a\nb\n"


def test_a_pipe_is_sorted_to_an_address(tmp_path: Path) -> None:
    source = tmp_path / "source"
    os.mkfifo(source)
    writer = threading.Thread(target=source.write_text, args=("b\na\n",), daemon=True)
    writer.start()
    quorate.sort(source, "memory://shelf/piped.txt")
    writer.join()
    assert fsspec.filesystem("memory").cat("/shelf/piped.txt") == b"a\nb\n"


def test_invalid_addresses_are_refused(tmp_path: Path) -> None:
    with pytest.raises(ConfigurationError, match="nowhere://x can't be reached"):
        quorate.sort("nowhere://x", tmp_path / "out", format=KIND)
    with pytest.raises(InvalidRequest, match="no file matches"):
        quorate.sort(f"file://{tmp_path}/none*", tmp_path / "out", format=KIND)
    assert not list(tmp_path.iterdir())
