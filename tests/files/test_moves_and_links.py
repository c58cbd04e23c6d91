"""fsspec moves and removes only what it was told to, and follows links as a local disk does."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import fsspec
import pytest
from fsspec.asyn import sync

from quorate.errors import InvalidRequest
from quorate.files.entries import TARGET, Entry, Kind, parse_path


@pytest.fixture
def fs() -> Iterator[Any]:
    system = fsspec.filesystem("quorate", cluster="memory:", skip_instance_cache=True)
    system.pipe({path: path.encode() for path in ("t/a", "t/b", "t/1/part", "t/2/part")})
    yield system
    system.close()


def contents(fs: Any) -> dict[str, bytes]:
    return {path: fs.cat_file(path) for path in fs.find("t")}


def link(fs: Any, path: str, target: str) -> None:
    async def make() -> None:
        entry = Entry(Kind.LINK, attributes={TARGET: target.encode()})
        await fs.client.files.tree.change(lambda stage: stage.put(parse_path(path), entry))

    sync(fs.loop, make)


@pytest.mark.parametrize(
    ("source", "target"),
    [
        ("t/", "t/archive/"),
        ("t/*/part", "t/all/"),
        (["t/a", "t/b"], ["t/b", "t/c"]),
        (["t/a", "t/b"], ["t/c", "t/c"]),
    ],
)
def test_a_move_that_would_lose_a_file_moves_none(fs: Any, source: Any, target: Any) -> None:
    before = contents(fs)
    with pytest.raises(InvalidRequest):
        fs.mv(source, target, recursive=True)
    assert contents(fs) == before


def test_lists_move_whole_directories_and_leave_what_stays(fs: Any) -> None:
    fs.mv(["t/a", "t/b", "t/1"], ["t/c", "t/b", "t/3"], recursive=True)
    assert contents(fs) == {
        "t/c": b"t/a",
        "t/b": b"t/b",
        "t/3/part": b"t/1/part",
        "t/2/part": b"t/2/part",
    }


@pytest.mark.slow
def test_content_that_moves_up_stays(fs: Any) -> None:
    before = contents(fs)
    fs.pipe({f"t/x/{inner}f{n}": f"{inner}{n}".encode() for inner in ("", "x/") for n in range(20)})
    fs.mv("t/x/", "t/", recursive=True)
    moved = {f"t/{inner}f{n}": f"{inner}{n}".encode() for inner in ("", "x/") for n in range(20)}
    assert contents(fs) == before | moved


def test_a_move_with_a_depth_loses_no_file_either(fs: Any) -> None:
    before = contents(fs)
    with pytest.raises(InvalidRequest, match="nothing was moved"):
        fs.mv(["t/1/part", "t/2/part"], "t/all/", maxdepth=1)
    fs.mv("t/[ab]", "t/", maxdepth=2)
    assert contents(fs) == before


def test_a_name_that_exists_is_no_pattern(fs: Any) -> None:
    fs.pipe_file("t/[a]", b"mine")
    fs.mv("t/[a]", "t/[b]")
    assert fs.cat_file("t/[b]") == b"mine"
    fs.rm("t/[b]")
    assert sorted(contents(fs)) == ["t/1/part", "t/2/part", "t/a", "t/b"]


def test_a_link_to_a_file_is_that_file(fs: Any) -> None:
    link(fs, "t/1/other", "../a")
    assert fs.find("t/1") == ["t/1/other", "t/1/part"]
    assert fs.size("t/1/other") == 3
    fs.cp("t/1/other", "t/copy")
    fs.pipe_file("t/1/other", b"new")
    fs.rm("t/1/other")
    assert fs.cat(["t/a", "t/copy"]) == {"t/a": b"new", "t/copy": b"t/a"}


def test_a_path_goes_through_a_link_to_a_directory_but_a_walk_does_not(fs: Any) -> None:
    link(fs, "t/current", "2")
    link(fs, "t/2/loop", "..")
    assert fs.cat_file("t/current/loop/current/part") == b"t/2/part"
    assert fs.glob("t/current/p*") == ["t/current/part"]
    assert "t/current/part" not in fs.find("t")
    fs.rm("t/current", recursive=True)
    assert fs.exists("t/2/part")
