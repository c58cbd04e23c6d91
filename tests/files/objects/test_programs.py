"""The command line, fsspec, the mount and the pytest plugin work on files in object stores."""

from __future__ import annotations

import asyncio
import fcntl
import json
import multiprocessing
import os
import subprocess
import sys
from contextlib import closing, suppress
from pathlib import Path

import fsspec
import pytest
from tests.files.mount_process import NEEDS_FUSE, Mount
from tests.files.objects.places import collect, new_place, new_store, objects_of
from tests.files.objects.servers import SECRET
from tests.shared_servers import SharedServers

from quorate import AsyncClient, Client
from quorate.client.engine_table import addresses_of
from quorate.errors import InvalidRequest, StoreSealed
from quorate.local_cluster import free_ports


def quorate(*arguments: str, before: str = "", **environment: str) -> subprocess.CompletedProcess:
    program = f"import sys; {before}\nfrom quorate.cli.main import main; sys.exit(main())"
    return subprocess.run(
        [sys.executable, "-c", program, *arguments],
        env=os.environ | environment,
        capture_output=True,
        text=True,
        check=False,
    )


@pytest.mark.parametrize(
    "url",
    [
        "gs://bucket",
        "s3://",
        "s3://key:secret@bucket",
        "s3://bucket?secret_access_key=secret",
        "s3://key:secret",
        "s3://bucket/../other",
        "file:relative",
        "file:/shared?collect=perhaps",
    ],
)
def test_a_wrong_url_is_refused_without_its_secret(url: str) -> None:
    with pytest.raises(InvalidRequest) as caught:
        Client("memory:", files=url)
    assert "secret" not in str(caught.value)


def test_the_address_of_a_store_has_neither_login_nor_options() -> None:
    assert addresses_of("postgres://app:secret@a,b:6432/shop?sslmode=require&schema=q") == [
        "postgresql://a:5432/shop?schema=q",
        "postgresql://b:6432/shop?schema=q",
    ]
    assert addresses_of("etcd://app:se?c/ret@a:1,b:2") == ["etcd://a:1", "etcd://b:2"]


def test_without_a_database_the_address_has_that_of_the_user(monkeypatch) -> None:
    monkeypatch.delenv("PGDATABASE", raising=False)
    for url in ("postgresql://prod:a%40b@db", "postgresql://db?user=prod", "postgresql://db/"):
        user = "other" if "prod" in url else "prod"
        assert addresses_of(url, user) == addresses_of("postgresql://db/prod")


def test_the_environment_names_the_files_unless_the_program_does(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("QUORATE_FILES", f"file:{tmp_path}")
    monkeypatch.setenv("QUORATE_STREAMS", "nats://nowhere")
    with pytest.raises(InvalidRequest, match="kafka://"):
        Client("memory:")
    with Client("memory:", streams="") as client, Client("memory:", files="", streams="") as own:
        assert (client.files.capabilities.nodes, own.files.capabilities.nodes) == (False, True)


def test_fsspec_takes_the_place(tmp_path: Path) -> None:
    system = fsspec.filesystem("quorate", cluster="memory:", files=f"file:{tmp_path}")
    try:
        with system.open("top/file", "wb") as file:
            file.write(b"12")
        with system.open("top/file", "ab") as file:
            file.write(b"3")
        system.mv("top/file", "top/moved")
        assert system.cat("top/moved") == b"123"
        assert list(tmp_path.glob("*/data/*"))
    finally:
        system.close()


@pytest.mark.slow
def test_what_is_wrong_with_the_place_is_one_line(
    shared_servers: SharedServers, tmp_path: Path
) -> None:
    good, nobody = new_place("s3", shared_servers, tmp_path), f"127.0.0.1:{free_ports(1)[0]}"
    for place, options, line in (
        (good, {"AWS_SECRET_ACCESS_KEY": f"no-{SECRET}"}, "rejected the access key or its secret"),
        (good.replace("//files/", "//missing/"), {}, "bucket missing does not exist"),
        (f"s3://files?endpoint=http://{nobody}", {}, "s3://files"),
        (good, {"before": "sys.modules['botocore'] = None"}, "pip install botocore"),
        (f"hdfs://{nobody}/files", {}, f"hdfs://{nobody}/files"),
        (f"file:{tmp_path}/missing", {}, "create or mount it"),
    ):
        done = quorate(
            "files", "ls", "--url", "memory:", "--timeout", "5", "--files-url", place, **options
        )
        assert done.returncode
        assert len(done.stderr.splitlines()) == 1, done.stderr
        assert line in done.stderr
        assert SECRET not in done.stderr


def write_and_read(place: str) -> None:
    with Client("memory:", files=place) as client:
        client.files.write("file", b"1")
        assert client.files.read("file") == b"1"


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_s3_works_in_the_fork_of_a_process_that_has_used_it(
    shared_servers: SharedServers, tmp_path: Path
) -> None:
    place = new_place("s3", shared_servers, tmp_path)
    write_and_read(place)
    child = multiprocessing.get_context("fork").Process(target=write_and_read, args=(place,))
    child.start()
    child.join()
    assert child.exitcode == 0


@pytest.mark.soak
@pytest.mark.parametrize("kind", ["s3", "hdfs"])
def test_a_lost_object_is_found_and_garbage_is_deleted(
    kind: str, shared_servers: SharedServers, tmp_path: Path
) -> None:
    place = new_place(kind, shared_servers, tmp_path)

    async def main() -> None:
        async with AsyncClient("memory:lost", files=place) as client:
            await client.files.write("lost", b"1")
            await client.files._binding.delete(await objects_of(client))
            await client.files.write("kept", b"2")
            for read in (False, True):
                assert [x.path for x in (await client.files.check(read=read)).problems] == ["lost"]
        async with AsyncClient("memory:lost", files=place) as client:
            await client.files.remove("lost")
            await client.files.remove("kept")
            await collect(client)
            assert await objects_of(client) == []

    asyncio.run(main())


@pytest.mark.slow
def test_files_move_from_nodes_to_a_bucket_stay_there_and_move_back(
    shared_servers: SharedServers, tmp_path: Path
) -> None:
    first, last = f"file:{tmp_path}/first", f"file:{tmp_path}/last"
    second, third = (new_store("postgresql", shared_servers, tmp_path) for _ in range(2))
    place = new_place("s3", shared_servers, tmp_path)
    with Client(first) as client:
        client.kv.put("key", b"value")
        client.files.write("top/inner/file", b"123", attributes={"user.note": b"kept"})
        client.files.write("top/removed", b"4")
        client.files.set_quota("top", max_bytes=1_000)
        client.files.keep_removed("top", 3_600)
        client.files.remove("top/removed")
        with client.files.editor("top/inner/file") as editor:
            editor.write(b"5", 5)
        before = client.files.info("top/inner/file")._replace(version=0), client.files.quota("top")
    for source, target, *places in (
        (first, second, "nodes", place),
        (second, third, place, place),
        (third, last, place, "nodes"),
    ):
        options = "--source-files", places[0], "--target-files", places[1]
        options += ("--handover",) if source == second else ()
        done = quorate("migrate", "--once", "--json", source, target, *options)
        assert not done.returncode, done.stderr + done.stdout
        assert json.loads(done.stdout)["equal"]
    with pytest.raises(StoreSealed), Client(second, files=place) as old:
        old.files.collect_garbage(once=True)
    with Client(last) as client:
        info = client.files.info("top/inner/file")._replace(version=0)
        assert (info, client.files.quota("top")) == before
        client.files.restore("top/removed")
        assert client.files.read("top/removed") == b"4"
        assert client.files.read("top/inner/file") == b"123\0\x005"
        assert client.kv.get("key").value == b"value"


@pytest.mark.slow
def test_the_plugin_gives_each_test_its_own_files_and_deletes_them(tmp_path: Path) -> None:
    (place := tmp_path / "place").mkdir()
    (tmp_path / "test_it.py").write_text(
        "import quorate\n"
        "def test_it(quorate_url):\n"
        "    with quorate.Client(quorate_url) as client:\n"
        "        client.files.write('file', b'1', new=True)\n"
        "        assert not client.files.capabilities.nodes\n"
    )
    options = "-p", "quorate.testing.plugin", "--quorate-files", f"file:{place}"
    subprocess.run([sys.executable, "-m", "pytest", "-q", *options], cwd=tmp_path, check=True)
    assert not list(place.iterdir())


@pytest.mark.root
@NEEDS_FUSE
def test_a_mount_edits_locks_and_follows_renames(
    shared_servers: SharedServers, tmp_path: Path
) -> None:
    url, place = shared_servers.postgresql_store(), new_place("s3", shared_servers, tmp_path)
    (here := tmp_path / "here").mkdir()
    with Client(url, files=place) as client:
        client.files.write("top/a/file", b"1")
        mount = Mount(url, here, "top", "--files-url", place)
        try:
            with (here / "a/file").open("ab", buffering=0) as file:
                fcntl.flock(file, fcntl.LOCK_EX)
                client.files.rename("top/a", "top/b")
                file.write(b"2")
                os.fsync(file.fileno())
            (here / "link").symlink_to("b/file")
            assert (here / "link").read_bytes() == b"12"
            assert os.statvfs(here).f_bavail
        finally:
            mount.end()
        assert client.files.read("top/b/file") == b"12"


@pytest.mark.slow
def test_migrate_copies_the_bytes_if_a_bucket_is_reached_by_another_endpoint(
    shared_servers: SharedServers, tmp_path: Path
) -> None:
    source, target = (shared_servers.postgresql_store() for _ in range(2))
    old = new_place("s3", shared_servers, tmp_path)
    places = "--source-files", old, "--target-files", old.replace("127.0.0.1", "localhost")
    assert "the source has no keys" in quorate("migrate", "--once", source, target, *places).stderr
    with Client(source, files=old) as client:
        client.files.write("top/file", b"123")
    assert "moved 1 files" in quorate("migrate", "--once", source, target, *places).stdout


@pytest.mark.slow
def test_a_slow_link_is_no_silence(shared_servers: SharedServers, tmp_path: Path) -> None:
    place, data = new_place("s3", shared_servers, tmp_path), bytes(2 << 20)
    port = int(place.rpartition(":")[2])

    async def pump(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer), suppress(OSError):
            while piece := await reader.read(1 << 15):
                writer.write(piece)
                await asyncio.sleep(len(piece) / 200_000)

    async def link(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        from_server, to_server = await asyncio.open_connection("127.0.0.1", port)
        await asyncio.gather(pump(reader, to_server), pump(from_server, writer))

    async def main() -> None:
        async with await asyncio.start_server(link, "127.0.0.1", 0) as relay:
            slow = place.replace(f":{port}", f":{relay.sockets[0].getsockname()[1]}")
            async with (
                AsyncClient("memory:slow", files=place) as near,
                AsyncClient("memory:slow", files=slow, timeout=5) as far,
            ):
                await near.files.write("top/file", data)
                assert await far.files.read("top/file") == data

    asyncio.run(main())
