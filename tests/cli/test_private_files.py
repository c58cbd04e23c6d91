"""Whatever the umask is, only their owner can open the files that hold users' data."""

from __future__ import annotations

import os
import stat
from collections.abc import Iterator
from pathlib import Path

import pytest

import quorate
from quorate.cli.data.sql_shell import _history_path, _Lines

from .commands import here

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def _generous_umask(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    monkeypatch.chdir(tmp_path)
    before = os.umask(0)
    yield
    os.umask(before)


def open_to(others: int, directory: str = ".") -> list[str]:
    return [str(each) for each in Path(directory).rglob("*") if each.stat().st_mode & others]


def test_all_that_is_saved_is_private_also_where_an_open_file_was(
    capfd: pytest.CaptureFixture[str],
) -> None:
    url = "file:above/store"
    with quorate.Client(url) as client:
        client.map("prices").put("tea", b"3")
        client.database("staff").execute("CREATE TABLE salary(amount)")
    for name in ("snapshot", "map", "staff.db", "staff.db.unfinished"):
        Path(name).touch()
    for words in (
        ("snapshot", "save", "snapshot"),
        ("map", "save", "prices", "map"),
        ("database", "save", "staff", "staff.db"),
        ("database", "save", "staff", "all/databases/"),
        ("backup", "save", "all/backups"),
    ):
        assert here(capfd, *words, "--url", url).code == 0
    assert open_to(0o077) == []


def test_an_open_history_of_the_shell_becomes_private(monkeypatch: pytest.MonkeyPatch) -> None:
    pytest.importorskip("readline")
    monkeypatch.setenv("XDG_STATE_HOME", "state")
    _Lines(None).save()
    _history_path().chmod(0o666)
    _Lines(None).save()
    assert open_to(0o077) == []


@pytest.mark.parametrize(("mode", "group"), [(0o755, 0), (0o777, 0o060)])
def test_objects_are_open_only_to_a_group_that_shares_their_directory(
    tmp_path: Path, mode: int, group: int
) -> None:
    Path("objects").mkdir(mode)
    with quorate.Client("memory:", files=f"file:{tmp_path}/objects?collect=no") as client:
        client.files.write("docs/report", b"text")
    files = [each for each in Path("objects").rglob("*") if each.is_file()]
    assert {stat.S_IMODE(each.stat().st_mode) for each in files} == {0o600 | group}
    assert open_to(0o007 if group else 0o077, "objects") == []


def test_a_copy_has_the_mode_that_cp_would_give_it(capfd: pytest.CaptureFixture[str]) -> None:
    with quorate.Client("file:store") as client:
        client.files.write("report", b"text")
    Path("old").touch(0o640)
    for name, mode in (("new", 0o666), ("old", 0o640)):
        assert here(capfd, "files", "cp", "quorate:report", name, "--url", "file:store").code == 0
        assert stat.S_IMODE(Path(name).stat().st_mode) == mode
