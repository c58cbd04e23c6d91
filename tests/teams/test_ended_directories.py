"""When a directory ends or moves, its removed files follow it, and its watches end."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

import pytest
from tests.teams.teams import ROOT, Team, run_as

import quorate
from quorate import Access, AsyncClient, Permission, PermissionDenied
from quorate.errors import PathMissing, PathNotDirectory
from quorate.files.client import removed

pytestmark = [pytest.mark.slow, pytest.mark.system]


@pytest.fixture(autouse=True)
def small_batches(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(removed, "AT_ONCE", 2)


def fill_trash(team: Team) -> None:
    """Leave the team's top directory empty, with more removed files than one commit takes."""
    team.files.write(f"{team.name}/deep/file", team.name.encode())
    team.files.keep_removed(team.name, 3600)
    team.files.remove(f"{team.name}/deep", recursive=True)
    for number in range(4):
        team.files.write(f"{team.name}/{number}", team.name.encode())
        team.files.remove(f"{team.name}/{number}")


ENDS: dict[str, Callable[[Team], object]] = {
    "S3": lambda team: team.s3().delete_bucket(Bucket=team.name),
    "remove": lambda team: team.files.remove(team.name),
    "recursive": lambda team: team.files.remove(team.name, recursive=True),
    "for good": lambda team: team.files.remove(team.name, recursive=True, for_good=True),
    "rmdir": lambda team: team.files.remove_directory(team.name),
}


@pytest.mark.parametrize("end", ENDS)
def test_the_next_owner_of_a_name_gets_no_removed_files(red: Team, blue: Team, end: str) -> None:
    fill_trash(red)
    fill_trash(blue)
    ENDS[end](red)
    blue.grant(Permission.on_directory(red.name, Access.READ_WRITE))
    blue.files.make_directory(red.name)
    assert [each.path.partition("/")[0] for each in blue.files.removed()] == 5 * [blue.name]


def test_a_refused_removal_keeps_the_removed_files(red: Team, root: quorate.Client) -> None:
    fill_trash(red)
    root.files.set_quota(red.name, max_files=100)
    with pytest.raises(PermissionDenied):
        red.files.remove(red.name)
    assert len(red.files.removed()) == 5
    root.files.remove(red.name)
    assert red.files.removed() == []


def test_a_renamed_top_directory_brings_its_removed_files_and_ends_those_it_replaces(
    red: Team, blue: Team, root: quorate.Client
) -> None:
    fill_trash(red)
    fill_trash(blue)
    root.files.set_quota(red.name, max_files=6)
    root.files.rename(red.name, blue.name)
    assert red.files.removed() == []
    for each in blue.files.removed():
        blue.files.restore(each.path)
    for name in ("deep/file", "0", "1", "2", "3"):
        assert blue.files.read(f"{blue.name}/{name}") == red.name.encode()
    quota = blue.files.quota(blue.name)
    assert quota is not None
    assert quota.files == 6


def test_removed_files_follow_a_top_directory_into_another_one(red: Team, blue: Team) -> None:
    fill_trash(red)
    red.grant(Permission.on_directory(blue.name, Access.READ_WRITE))
    red.files.rename(red.name, f"{blue.name}/old")
    assert red.files.removed(red.name) == []
    blue.files.restore(f"{blue.name}/old/deep")
    assert blue.files.read(f"{blue.name}/old/deep/file") == red.name.encode()


@pytest.mark.parametrize("as_root", [False, True], ids=["team", "root"])
@pytest.mark.parametrize("moved", [False, True], ids=["removed", "moved"])
@pytest.mark.parametrize("what", ["a/in", "a"])
def test_a_watch_ends_when_its_directory_leaves_the_path(
    red: Team, *, as_root: bool, moved: bool, what: str
) -> None:
    watched = f"{red.name}/a/in"

    async def watch(client: AsyncClient) -> None:
        files = client.files
        await files.make_directory(watched)
        changes = files.watch(watched)
        first = asyncio.ensure_future(anext(changes))
        while not first.done():
            await files.write(f"{watched}/ping", b"")
        await files.keep_removed(red.name, 3600)  # the way changes, but still leads there
        await files.write(f"{watched}/last", b"")
        while (await anext(changes)).path != f"{watched}/last":
            pass
        if moved:
            await files.rename(f"{red.name}/{what}", f"{red.name}/elsewhere")
        else:
            await files.remove(f"{red.name}/{what}", recursive=True, for_good=True)
        await files.write(f"{watched}/new", b"")
        with pytest.raises(PathMissing, match="removed or moved"):  # noqa: PT012  a loop
            async for change in changes:
                assert change.info is None

    run_as(red.url, ROOT if as_root else red.login, watch)


def test_a_file_cannot_be_watched(red: Team) -> None:
    red.files.write(f"{red.name}/file", b"")
    with pytest.raises(PathNotDirectory):
        next(red.files.watch(f"{red.name}/file"))


def test_a_watch_has_all_changes_from_its_call_to_the_end_of_its_directory(red: Team) -> None:
    watched = f"{red.name}/in"
    red.files.make_directory(watched)
    changes = red.files.watch(watched, timeout=30)
    red.files.write(f"{watched}/file", b"")
    red.files.remove(f"{watched}/file")
    red.files.remove(watched)
    assert [next(changes).info is None for _ in range(2)] == [False, True]
    with pytest.raises(PathMissing, match="removed or moved"):
        next(changes)
