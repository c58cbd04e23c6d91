"""An open file outlives renames, replacements, restarts of nodes and lost answers."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Awaitable, Callable

import pytest
from tests.conformance.cluster import ROOT, Cluster, until
from tests.files.clusters import CONTENT, chunks_on, holders

from quorate import AsyncClient, Credentials
from quorate.errors import FileChanged, OutcomeUnknown, QuorateError
from quorate.files.client import compaction, replay_buffer
from quorate.files.client.editor import FileEditor
from quorate.files.client.files import Files
from quorate.files.client.tree import Stage
from quorate.node.wire import VERSIONS
from quorate.simulation.scheduler import SECOND
from quorate.store.accounts import Access, Permission

pytestmark = pytest.mark.slow

MIB = 1024 * 1024
Body = Callable[[Cluster, Files, Files], Awaitable[None]]


def with_two_clients(body: Body) -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as one, cluster.client() as two:
            await body(cluster, one.files, two.files)

    Cluster().run(test)


async def restart_one_by_one(cluster: Cluster) -> None:
    for node in cluster.nodes:
        node.kill()
        node.start()
        await asyncio.sleep(5)


@pytest.mark.parametrize("kind", ["editor", "writer"])
def test_writes_survive_a_restart_of_every_node(kind: str) -> None:
    data = random.Random(1).randbytes(12 * MIB)

    async def body(cluster: Cluster, files: Files, other: Files) -> None:
        file = files.writer("a/b") if kind == "writer" else await files.editor("a/b", create=True)
        async with file:
            await file.write(data[: 10 * MIB])
            await restart_one_by_one(cluster)
            await file.write(data[10 * MIB :])
            await restart_one_by_one(cluster)
        assert await other.read("a/b") == data

    with_two_clients(body)


def test_a_write_waits_for_a_majority_that_is_restarting() -> None:
    async def body(cluster: Cluster, files: Files, other: Files) -> None:
        await files.write("a/b", b"")
        for node in cluster.nodes[:2]:
            node.kill()
            node.restart_later(3 * SECOND)
        await files.write("a/b", CONTENT)
        assert await other.read("a/b") == CONTENT

    with_two_clients(body)


def test_an_editor_goes_on_after_an_outage_of_minutes() -> None:
    data = random.Random(1).randbytes(10 * MIB)

    async def body(cluster: Cluster, files: Files, other: Files) -> None:
        editor = await files.editor("a/b", create=True)
        await editor.write(data)
        nodes = cluster.nodes
        for node in nodes:
            node.wanted = False
            node.kill()
        with pytest.raises(QuorateError):
            await editor.publish()
        await asyncio.sleep(200)
        for node in nodes:
            node.wanted = True
            node.start()
        await asyncio.sleep(200)
        await editor.write(b"end")
        await editor.publish()
        assert await other.read("a/b") == data + b"end"

    with_two_clients(body)


def test_editors_with_local_copies_outlive_their_permit() -> None:
    data = random.Random(1).randbytes(MIB + 100)

    async def body(_: Cluster, files: Files, other: Files) -> None:
        files.access = files.access._replace(keeps_copies=True)
        editors = [await files.editor(f"a/{name}", create=True) for name in "123"]
        for editor in editors:
            await editor.write(b"stored")
            await editor.finish()
            await editor.write(data)
            await editor.send()  # this upload stays unfinished
        permit = await files.access.permit(("a", "1"))
        await other.tree.store.revoke(permit.lease)
        await asyncio.sleep(130)  # the nodes delete what they have
        assert await editors[0].read(0, 10) == b"stored" + data[:4]
        await editors[1].write(b"S", 0)
        for editor in editors:
            await editor.publish()
        found = [await other.read(f"a/{name}") for name in "123"]
        assert [(each[:6].lower(), each[6:] == data) for each in found] == 3 * [(b"stored", True)]

    with_two_clients(body)


def test_without_a_temporary_file_only_restarts_break_an_upload(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(replay_buffer.tempfile, "tempdir", "/nowhere")

    async def body(cluster: Cluster, files: Files, other: Files) -> None:
        await files.write("a/b", bytes(6 * MIB))
        writer = files.writer("a/b")
        await writer.write(b"x" * 7 * MIB)
        await restart_one_by_one(cluster)
        with pytest.raises(QuorateError, match="nothing was written"):
            await writer.publish()
        assert await other.read("a/b") == bytes(6 * MIB)

    with_two_clients(body)


@pytest.mark.parametrize(
    ("renames", "end"),
    [
        ([("a/d/log", "a/d/log.1")], "a/d/log.1"),
        ([("a/d", "b/e")], "b/e/log"),
        ([("a/d/log", "c/x"), ("c", "e"), ("e/x", "e/f/y")], "e/f/y"),
    ],
)
def test_writes_follow_a_renamed_file(renames: list[tuple[str, str]], end: str) -> None:
    async def body(_: Cluster, files: Files, other: Files) -> None:
        await other.write("a/d/log", b"one ")
        async with await files.editor("a/d/log") as editor:
            await editor.write(b"two")
            for source, target in renames:
                await other.rename(source, target)
            await other.write("a/d/log", b"new")
        assert await other.read(end) == b"one two"
        assert await other.read("a/d/log") == b"new"

    with_two_clients(body)


def test_writes_to_a_removed_file_reach_no_other() -> None:
    async def body(_: Cluster, files: Files, other: Files) -> None:
        await other.make_directory("a")
        await other.keep_removed("a", 1_000)
        async with other.transaction() as together:
            for name in "xyz":
                await together.write(f"a/d/{name}", b"")
        editors = [await files.editor(f"a/d/{name}") for name in "yz"]
        await other.rename("a/d/x", "a/x")
        await other.remove("a/d/y")
        await other.remove("a/d", recursive=True)
        for editor in editors:
            await editor.write(b"lost")
            with pytest.raises(FileChanged, match="was removed"):
                await editor.publish()
        assert await other.read("a/x") == b""

    with_two_clients(body)


def test_a_user_follows_a_file_only_within_its_rights() -> None:
    async def test(cluster: Cluster) -> None:
        await cluster.enable_accounts()
        async with cluster.client(login=ROOT) as root:
            await root.accounts.add_role("team")
            await root.accounts.grant_permission(
                "team", Permission.on_directory("a", Access.READ_WRITE)
            )
            await root.accounts.add_user("ann", "secret")
            await root.accounts.grant_role("ann", "team")
            await root.files.write("a/log", b"")
            async with cluster.client(login=Credentials(user="ann", password="secret")) as ann:
                editor = await ann.files.editor("a/log")
                await root.files.rename("a/log", "a/old/log")
                await editor.write(b"mine")
                await editor.publish()
                await root.files.rename("a/old", "secret/place")
                assert await editor.locate() is None
            assert await root.files.read("secret/place/log") == b"mine"

    Cluster().run(test)


def test_older_nodes_are_not_asked_for_a_path(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(VERSIONS, "files", 1)

    async def body(_: Cluster, files: Files, other: Files) -> None:
        await other.write("a/log", b"")
        editor = await files.editor("a/log")
        await other.rename("a/log", "a/old")
        assert await editor.locate() is None

    with_two_clients(body)


def test_a_replaced_file_can_be_read_for_as_long_as_it_is_open() -> None:
    async def body(cluster: Cluster, files: Files, other: Files) -> None:
        for name in "bc":
            await other.write(f"a/{name}", CONTENT)
        opened = [await files.reader("a/b"), await files.editor("a/c")]
        await other.write("a/b", b"new")
        await other.remove("a/c")
        await asyncio.sleep(200)
        await restart_one_by_one(cluster)
        await asyncio.sleep(200)
        for file in opened:
            assert await file.read() == CONTENT
            file.release()

        async def are_gone() -> bool:
            return not any(map(chunks_on, cluster.nodes))

        await until(are_gone)

    with_two_clients(body)


def test_no_change_is_decided_on_what_a_client_remembers() -> None:
    async def body(_: Cluster, files: Files, other: Files) -> None:
        await files.make_directory("a/b")
        await other.remove("a/b")
        await files.make_directory("a/b")
        assert await other.exists("a/b")

        async def refuse_if_missing(stage: Stage) -> None:
            if await stage.find(("a", "c")) is None:
                raise KeyError

        assert not await files.exists("a/c")
        await other.write("a/c", b"")
        await files.tree.change(refuse_if_missing, [("a", "c")])

    with_two_clients(body)


def test_an_open_file_is_read_from_the_nodes_that_a_drain_has_moved_it_to() -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            await client.files.make_directory("a")
            await client.files.set_copies("a", 1)
            await client.files.write("a/b", CONTENT)
            opened = [await client.files.reader("a/b"), await client.files.editor("a/b")]
            (holder,) = await holders(client, "a/b")
            node = next(each for each in cluster.nodes if cluster.id_of(each) == holder)
            await cluster.drain(client, node)
            await cluster.remove(client, node)
            for file in opened:
                assert await file.read() == CONTENT

    Cluster(4).run(test)


def lose_next_answer(monkeypatch: pytest.MonkeyPatch, *, happens: bool) -> None:
    commit = Stage.commit

    async def without_answer(stage: Stage, publish: None = None) -> int:
        if happens and not await commit(stage, publish):
            return 0
        monkeypatch.setattr(Stage, "commit", commit)
        raise OutcomeUnknown("no answer")

    monkeypatch.setattr(Stage, "commit", without_answer)


@pytest.mark.parametrize("happens", [True, False])
@pytest.mark.parametrize("exists", [True, False])
@pytest.mark.parametrize("others", [0, 1, 10])
def test_an_append_without_an_answer_appears_once(
    monkeypatch: pytest.MonkeyPatch, others: int, *, happens: bool, exists: bool
) -> None:
    """Ten other appends compact the file, so that nothing in it shows who wrote what."""
    monkeypatch.setattr(compaction, "FAN_IN", 2)

    async def appender(files: Files) -> FileEditor:
        editor = await files.editor("a/log", create=True)
        editor.appends = True
        return editor

    async def run() -> None:
        async with AsyncClient("memory:") as client:
            if exists:
                await client.files.write("a/log", b"")
            editor = await appender(client.files)
            await editor.write(b"<")
            lose_next_answer(monkeypatch, happens=happens)
            with pytest.raises(OutcomeUnknown):
                await editor.publish()
            for _ in range(others):
                async with await appender(client.files) as other:
                    await other.write(b"other")
            await editor.write(b">")
            await editor.publish()
            between = b"other" * others
            expected = b"<" + between + b">" if happens else between + b"<>"
            assert await client.files.read("a/log") == expected

    asyncio.run(run())


def test_a_writer_that_appends_and_updates_a_header_overwrites_no_other_append() -> None:
    async def body(_: Cluster, files: Files, other: Files) -> None:
        await other.write("a/b", b"0:")
        async with await files.editor("a/b") as editor:
            await editor.write(b"mane")
            await editor.write(b"i", 3)
            await editor.write(b"1", 0)
            async with await other.editor("a/b") as faster:
                await faster.write(b"theirs,")
        assert await other.read("a/b") == b"1:theirs,mine"

    with_two_clients(body)


def test_many_appenders_all_get_their_turn() -> None:
    async def test(cluster: Cluster) -> None:
        async def append(name: int) -> None:
            async with cluster.client() as client:
                editor = await client.files.editor("a/log")
                for number in range(8):
                    await editor.write(b"%d-%d " % (name, number))
                    await editor.publish()

        async with cluster.client() as client:
            await client.files.write("a/log", b"")
            await asyncio.gather(*map(append, range(16)))
            assert sorted((await client.files.read("a/log")).split()) == sorted(
                b"%d-%d" % (name, number) for name in range(16) for number in range(8)
            )

    Cluster().run(test)
