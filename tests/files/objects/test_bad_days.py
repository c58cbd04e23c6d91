"""Object stores that throttle, hang, refuse, or lack a node."""

from __future__ import annotations

import asyncio
import json
import os
import subprocess
from collections.abc import Iterator
from uuid import uuid4

import pytest
from tests.engines.postgresql_servers import Link, relayed
from tests.files.objects.servers import BUCKET, KEY, SECRET, Hdfs, Minio
from tests.shared_servers import SharedServers
from tests.waiting import PATIENCE_SECONDS

from quorate import AsyncClient, Client
from quorate.engines.objects import hdfs as engine
from quorate.errors import PermissionDenied, QuotaExceeded

pytestmark = [pytest.mark.peer, pytest.mark.system]
MB = 1024 * 1024
SLOW_DOWN = b"<Error><Code>SlowDown</Code></Error>"
THROTTLED = b"HTTP/1.1 503 Slow Down\r\nContent-Length: %d\r\n\r\n%b" % (len(SLOW_DOWN), SLOW_DOWN)


def s3_url(endpoint: str, bucket: str = BUCKET) -> str:
    return f"s3://{bucket}/{uuid4().hex}?collect=no&endpoint={endpoint}"


def test_a_new_client_waits_while_s3_throttles(shared_servers: SharedServers, monkeypatch) -> None:
    monkeypatch.setattr("quorate.engines.objects.s3.ATTEMPTS", 1)
    seen: set[bytes] = set()

    def throttle_each_once(link: Link, data: bytes) -> None:
        line = data.partition(b"\r\n")[0]
        link.drops_requests = line.startswith(b"GET ") and line not in seen
        if link.drops_requests:
            seen.add(line)
            link.to_client.write(THROTTLED)

    async def body() -> None:
        async with relayed(shared_servers.minio()) as relay:
            store, place = f"memory:{uuid4().hex}", s3_url(relay.url)
            async with AsyncClient(store, files=place, timeout=PATIENCE_SECONDS) as first:
                await first.files.write("a", b"text")
                relay.on_request = throttle_each_once
                async with AsyncClient(store, files=place, timeout=PATIENCE_SECONDS) as new:
                    assert await new.files.read("a") == b"text"
                    assert (await new.files.check()).problems == []
        assert any(b"list-type" in line for line in seen)

    asyncio.run(body())


@pytest.mark.parametrize("method", [b"GET ", b"PUT "])
def test_a_request_that_hangs_is_repeated(shared_servers: SharedServers, method: bytes) -> None:
    hung: list[Link] = []

    def hang_once(link: Link, data: bytes) -> None:
        if data.startswith(method) and not hung:
            hung.append(link)
            link.drops_requests = True

    async def body() -> None:
        async with (
            relayed(shared_servers.minio()) as relay,
            AsyncClient("memory:", files=s3_url(relay.url), timeout=8) as client,
        ):
            await client.files.write("a", b"old")
            relay.on_request = hang_once
            await client.files.write("a", b"new")
            assert await client.files.read("a") == b"new"
            hung[0].cut()

    asyncio.run(body())


@pytest.mark.soak
def test_a_quota_and_a_policy_of_minio_are_named(started, tmp_path, monkeypatch) -> None:
    minio = started(Minio())

    def mc(*words: object) -> None:
        host = f"http://{KEY}:{SECRET}@127.0.0.1:{minio.port}"
        command = ["/usr/local/lib/mc/bin/mc", "--config-dir", tmp_path, *words]
        subprocess.run(
            command, env=os.environ | {"MC_HOST_own": host}, check=True, capture_output=True
        )

    store, place = f"memory:{uuid4().hex}", s3_url(minio.address)
    with Client(store, files=place, timeout=PATIENCE_SECONDS) as client:
        client.files.write("a", b"text")
        mc("quota", "set", f"own/{BUCKET}", "--size", "1MiB")
        with pytest.raises(QuotaExceeded):
            client.files.write("b", bytes(2 * MB))
        reading = {"Effect": "Allow", "Action": ["s3:GetObject", "s3:ListBucket"]}
        policy = {"Version": "2012-10-17", "Statement": [reading | {"Resource": "arn:aws:s3:::*"}]}
        (tmp_path / "policy").write_text(json.dumps(policy))
        mc("admin", "policy", "create", "own", "reading", tmp_path / "policy")
        mc("admin", "user", "add", "own", "reader", SECRET)
        mc("admin", "policy", "attach", "own", "reading", "--user", "reader")
        monkeypatch.setenv("AWS_ACCESS_KEY_ID", "reader")
        with Client(store, files=place, timeout=PATIENCE_SECONDS) as reader:
            assert reader.files.read("a") == b"text"
            with pytest.raises(PermissionDenied):
                reader.files.write("b", b"text")


@pytest.mark.soak
@pytest.mark.skipif(not Hdfs.jars.exists(), reason="HDFS is not installed: run `make peers`")
class TestHdfs:
    @pytest.fixture(scope="class")
    @classmethod
    def hdfs(cls) -> Iterator[Hdfs]:
        server = Hdfs(4)
        try:
            server.start()
            yield server
        finally:
            server.remove()

    @pytest.fixture
    def top(self, hdfs: Hdfs) -> str:
        path = f"/{uuid4().hex}"
        engine.Client(f"hdfs://{hdfs.address}").mkdirs(path)
        return path

    @pytest.fixture
    def client(self, hdfs: Hdfs, top: str) -> Iterator[Client]:
        place = f"hdfs://{hdfs.address}{top}"
        with Client("memory:", files=place, timeout=PATIENCE_SECONDS) as made:
            made.files.write("first", b"text")
            yield made

    def test_a_file_needs_little_more_quota_than_its_copies(self, hdfs, top, client) -> None:
        hdfs.order(f"quota {top} {100 * MB}")
        client.files.write("fits", bytes(21 * MB))
        with pytest.raises(QuotaExceeded, match="quota"):
            client.files.write("does not", bytes(21 * MB))

    def test_safe_mode_refuses_only_writes(self, hdfs, client) -> None:
        hdfs.order("safe-mode ENTER")
        try:
            with pytest.raises(PermissionDenied, match="safe mode"):
                client.files.write("second", b"text")
            assert client.files.read("first") == b"text"
        finally:
            hdfs.order("safe-mode LEAVE")

    def test_a_missing_permission_is_named(self, hdfs, top, monkeypatch) -> None:
        monkeypatch.setenv("HADOOP_USER_NAME", "stranger")
        place = f"hdfs://{hdfs.address}{top}"
        with Client("memory:", files=place) as client, pytest.raises(PermissionDenied):
            client.files.write("a", b"text")

    def test_files_are_written_and_read_while_data_nodes_are_down(self, hdfs, top, client) -> None:
        for down in range(2):
            hdfs.order("stop-data-node")
            for number in range(4):
                client.files.write(f"{down}-{number}", b"text")
                assert client.files.read(f"{down}-{number}") == client.files.read("first")
        found = engine.Client(f"hdfs://{hdfs.address}").list_status(top, recursive=True)
        files = [each for each in found if not each.isdir]
        assert {each.replication for each in files} == {3}
        assert not [each.path for each in files if "." in each.path]
