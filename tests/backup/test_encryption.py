"""An encrypted place tells nothing without its key, and gives back all or an error with it."""

from __future__ import annotations

import asyncio
import base64
import os
import shutil
import subprocess
import sys
import zlib
from collections.abc import Iterator
from contextlib import suppress
from hashlib import sha256
from pathlib import Path
from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st
from tests.backup.contents import dump, fill
from tests.conformance.cluster import Cluster
from tests.conformance.kinds import KINDS
from tests.system.releases import WITH_ENGINES, source_of

from quorate import AsyncClient, Client
from quorate.backup import encrypted_place
from quorate.backup.encrypted_place import unlock
from quorate.backup.places import Directory
from quorate.errors import ConfigurationError, InvalidRequest, SnapshotDamaged, Unavailable
from quorate.gateways.s3.access_keys import add_key, list_keys
from quorate.kv.snapshot import FrameReader
from quorate.runtime.disk import encryption
from quorate.runtime.disk.encryption import SEGMENT_BYTES, MasterKey

KEY = "correct horse"
slow = pytest.mark.slow


@pytest.fixture(autouse=True)
def _cheap_passphrases(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(encryption, "SCRYPT_COST", 2)


def files_in(place: Path) -> dict[Path, bytes]:
    return {each: each.read_bytes() for each in sorted(place.rglob("*")) if each.is_file()}


def readable_in(place: Path) -> bytes:
    """Return the names and bytes of all files, and whatever decompresses in them."""
    found = []
    for path, data in files_in(place).items():
        found += [str(path.relative_to(place)).encode(), data]
        for start in (at for at, byte in enumerate(data) if byte in b"\x78\x1f"):
            with suppress(zlib.error):
                found.append(zlib.decompressobj(47).decompress(data[start : start + 4096]))
    return b"\0".join(found)


def spellings(secret: bytes) -> Iterator[bytes]:
    yield from (secret, secret.hex().encode(), base64.b64encode(secret), sha256(secret).digest())


async def store_secrets(cluster: Cluster, client: AsyncClient) -> list[bytes]:
    """Write something of each kind, and return all that must stay secret."""
    secrets = [b"user-annabel", b"role-auditors"]
    for kind in KINDS:
        name, value = f"name-of-{kind.id}", f"value-of-{kind.id}".encode()
        await kind.write(client, name, value)
        secrets += [name.encode(), value]
    await client.accounts.add_user("user-annabel", "her password")
    await client.accounts.add_role("role-auditors")
    key = await add_key(client, "user-annabel")
    frames, snapshot = FrameReader(), cluster.store(client).save_snapshot()
    await snapshot.begin()
    images = [x async for part in snapshot for x in frames.feed(part) if hasattr(x, "accounts")]
    hashes = [each.verifier.key for each in images[0].accounts]
    return [*secrets, *hashes, key.id.encode(), key.secret.encode()]


@slow
def test_no_name_value_or_secret_is_found_in_it_and_all_are_restored(tmp_path: Path) -> None:
    plain, encrypted, secrets = tmp_path / "plain", tmp_path / "encrypted", []

    async def save(cluster: Cluster) -> None:
        async with cluster.client() as client:
            secrets.extend(await store_secrets(cluster, client))
            await client.backups(plain).save()
            await client.backups(encrypted, passphrase=KEY).save()

    async def restore(cluster: Cluster) -> None:
        async with cluster.client() as client:
            await client.backups(encrypted, passphrase=KEY).restore()
            for kind in KINDS:
                assert await kind.read(client, f"name-of-{kind.id}") in secrets
            assert [each.secret.encode() for each in await list_keys(client)] == secrets[-1:]

    def found_in(place: Path) -> list[bytes]:
        readable = readable_in(place)
        return [each for each in secrets if any(x in readable for x in spellings(each))]

    Cluster(1).run(save)
    Cluster(1, life=2).run(restore)
    assert found_in(plain) == secrets
    assert found_in(encrypted) == []


@slow
def test_later_backups_store_only_what_is_new_and_restore_everything(tmp_path: Path) -> None:
    dumps = []

    async def save(cluster: Cluster) -> None:
        async with cluster.client() as client:
            backups = client.backups(tmp_path, passphrase=KEY)
            await fill(client, Random(1), steps=20)
            await client.files.write("docs/large", Random(2).randbytes(3_000_000))
            first = await backups.save()
            await client.kv.put("one", "more")
            second = await backups.save(keep=1)
            assert second.new_bytes < first.new_bytes / 50
            assert [each.id for each in await backups.list()] == [second.id]
            dumps.append(await dump(client))

    async def restore(cluster: Cluster) -> None:
        async with cluster.client() as client:
            await client.backups(tmp_path, passphrase=KEY).verify()
            await client.backups(tmp_path, passphrase=KEY).restore()
            assert await dump(client) == dumps[0]

    Cluster().run(save)
    Cluster(life=2).run(restore)


@pytest.fixture
def client(tmp_path: Path) -> Iterator[Client]:
    """A store with two encrypted backups in `place`, and a plain one in `plain`."""
    with Client(f"file:{tmp_path / 'store'}") as client:
        client.kv.put("app/key", "value")
        client.backups(tmp_path / "plain").save()
        for _ in range(2):
            client.backups(tmp_path / "place", passphrase=KEY).save(full=True)
        yield client


@slow
def test_a_key_that_does_not_fit_changes_nothing(client: Client, tmp_path: Path) -> None:
    before = files_in(tmp_path / "place"), files_in(tmp_path / "plain")
    for place, passphrase, refusal in (
        ("place", "wrong", "wrong key or passphrase"),
        ("place", "", "is empty"),
        ("place", None, "is encrypted: give its key"),
        ("plain", KEY, "is not encrypted"),
    ):
        backups = client.backups(tmp_path / place, passphrase=passphrase)
        for call in (backups.save, backups.list, backups.verify, backups.restore):
            with pytest.raises(ConfigurationError, match=refusal):
                call()
    assert (files_in(tmp_path / "place"), files_in(tmp_path / "plain")) == before


@slow
def test_plain_blocks_without_a_manifest_are_not_left_behind(
    client: Client, tmp_path: Path
) -> None:
    client.backups(tmp_path / "half").save()
    shutil.rmtree(tmp_path / "half" / "backups")
    with pytest.raises(ConfigurationError, match="is not encrypted"):
        client.backups(tmp_path / "half", passphrase=KEY).save()


@slow
def test_a_changed_or_replaced_file_is_found_and_restores_nothing(
    client: Client, tmp_path: Path
) -> None:
    place = tmp_path / "copy"
    backups = client.backups(place, passphrase=KEY)
    last = client.backups(tmp_path / "place", passphrase=KEY).list()[-1].id
    saved = files_in(tmp_path / "place/encrypted")
    needed = [each for each in saved if last in each.name or each.parent.name == "keys"]
    assert {each.parent.name for each in needed} == {"keys", "backups", "packs"}
    for path in needed:
        data, folder = saved[path], path.parent.name
        flipped = (data[:at] + bytes([data[at] ^ 1]) + data[at + 1 :] for at in (0, 7, 20, 60))
        others = [saved[each] for each in saved if each != path and each.parent == path.parent]
        plain = files_in(tmp_path / "plain" / folder).values()
        for wrong in (*flipped, data[:-1], data + b"\0", b"", *others, *plain):
            shutil.rmtree(place, ignore_errors=True)
            shutil.copytree(tmp_path / "place", place)
            (place / "encrypted" / folder / path.name).write_bytes(wrong)
            with pytest.raises((SnapshotDamaged, InvalidRequest), match=r"damaged|can't be|trunc"):
                backups.restore_prefix("app/", to="again/", backup=last)
            with pytest.raises((SnapshotDamaged, ConfigurationError), match="damaged"):
                backups.verify(last)
    assert client.kv.get("again/key") is None


@slow
def test_a_new_passphrase_opens_all_backups_and_the_old_one_none(
    client: Client, tmp_path: Path
) -> None:
    place = tmp_path / "place"
    for old, new in (("wrong", "new"), (None, "new"), (KEY, "")):
        with pytest.raises(InvalidRequest):
            client.backups(place, passphrase=old).change_passphrase(new)
    client.backups(place, passphrase=KEY).change_passphrase(b"\xff\x00new")
    backups = client.backups(place, passphrase=b"\xff\x00new")
    assert [backups.verify(each.id).whole for each in backups.list()] == [True, True]
    with pytest.raises(ConfigurationError, match="wrong key"):
        client.backups(place, passphrase=KEY).list()


@slow
def test_a_place_that_lost_its_key_gets_no_new_one(client: Client, tmp_path: Path) -> None:
    shutil.rmtree(tmp_path / "place/encrypted/keys")
    with pytest.raises(SnapshotDamaged, match="keys is missing"):
        client.backups(tmp_path / "place", passphrase=KEY).save(keep=1)
    with pytest.raises(ConfigurationError, match="is encrypted"):
        client.backups(tmp_path / "place").save()


@slow
@pytest.mark.system
def test_an_earlier_release_refuses_the_place_and_its_own_backups_restore(
    client: Client, tmp_path: Path
) -> None:
    environment = os.environ | {"PYTHONPATH": source_of(WITH_ENGINES, tmp_path / "earlier")}
    before = files_in(tmp_path / "place")

    def earlier(*words: str) -> subprocess.CompletedProcess[str]:
        command = [sys.executable, "-m", "quorate", *words, "--url", "file:old"]
        return subprocess.run(
            command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False
        )

    assert earlier("kv", "put", "old/key", "value").returncode == 0
    assert "not 10000" in earlier("backup", "save", "place", "--keep", "1").stderr
    assert "use a newer release" in earlier("backup", "restore", "place").stderr
    assert files_in(tmp_path / "place") == before

    assert earlier("backup", "save", "earlier-place").returncode == 0
    client.backups(tmp_path / "earlier-place").restore_prefix("old/")
    assert client.kv.get("old/key").value == b"value"


def test_of_two_first_saves_only_one_chooses_the_master_key(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    place, create = Directory(str(tmp_path)), encrypted_place._create_key

    def overtaken(*arguments: object) -> MasterKey:
        monkeypatch.setattr(encrypted_place, "_create_key", create)
        unlock(place, KEY, saves=True).write("packs", "first", [b"data"])
        return create(*arguments)

    monkeypatch.setattr(encrypted_place, "_create_key", overtaken)
    with pytest.raises(Unavailable, match="save again"):
        unlock(place, KEY, saves=True)
    assert unlock(place, KEY, saves=True).read("packs", "first") == b"data"


def test_the_names_of_blocks_depend_on_the_key() -> None:
    assert len({MasterKey().digest(b"x"), MasterKey().digest(b"x"), sha256(b"x").digest()}) == 3


OFFSETS = st.builds(
    lambda n, d: max(0, n * SEGMENT_BYTES + d), st.integers(0, 3), st.integers(-2, 2)
)


@given(size=OFFSETS, cut=OFFSETS, start=OFFSETS, length=OFFSETS)
def test_any_range_can_be_read_alone(size: int, cut: int, start: int, length: int) -> None:
    data, key, start = Random(size).randbytes(size), MasterKey(), min(start, size)
    stream = key.stream("name", b"salt", "file")
    stored = stream.encrypt(data[:cut]) + stream.encrypt(data[cut:]) + stream.flush()
    assert encryption.plain_size(len(stored)) == size
    found = stream.decrypt(lambda first, last: stored[first:last], start, start + length)
    assert found == data[start : start + length]


@pytest.mark.parametrize("order", [(0, 1), (1, 0, 2), (0, 2), (0, 0, 2)])
def test_whole_segments_cannot_be_cut_off_or_moved(order: tuple[int, ...]) -> None:
    stream = MasterKey().stream("name", b"salt", "file")
    segments = [stream.encrypt(bytes(SEGMENT_BYTES)) for _ in range(2)] + [stream.flush()]
    stored = b"".join(segments[each] for each in order)
    with pytest.raises(SnapshotDamaged, match="file is damaged"):
        stream.decrypt(lambda first, last: stored[first:last], 0, 3 * SEGMENT_BYTES)


def test_a_missing_library_is_named(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async def look() -> None:
        async with AsyncClient("memory:") as client:
            await client.backups(tmp_path, passphrase=KEY).save()

    monkeypatch.setitem(sys.modules, "cryptography.exceptions", None)
    with pytest.raises(ConfigurationError, match="pip install cryptography"):
        asyncio.run(look())
    assert not files_in(tmp_path)
