"""Snapshot files, and the store's state in them. Checksums are made to fit."""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterator
from contextlib import closing
from hashlib import sha256
from typing import Final

import msgspec
from google_crc32c import value as crc32c
from tests.fuzz.target import SEPARATOR, Target, however_cut, run, samples_of

from quorate.backup.store_state import StoreState
from quorate.errors import ConfigurationError, SnapshotDamaged
from quorate.kv import commands, snapshot
from quorate.kv.machine import KeyValueMachine
from quorate.kv.state import State
from quorate.runtime.disk import backup_file, snapshots
from quorate.store.port import Limits

TARGET: Final = Target("quorate.backup.store_state", "quorate.runtime.disk", "quorate.kv")
META: Final = snapshots.SnapshotMeta(0, 7, 2, b"members")


class _File:
    def __init__(self, content: bytes) -> None:
        self._content = content

    def read(self, offset: int, size: int) -> bytes:
        assert min(offset, size) >= 0
        return self._content[offset : offset + size]

    def size(self) -> int:
        return len(self._content)


def _snapshot_file(metadata: bytes, chunks: list[bytes]) -> bytes:
    header = snapshots._HEADER.pack(snapshots.MAGIC, snapshots.FORMAT, len(metadata)) + metadata
    file = header + crc32c(header).to_bytes(4, "little")
    file += b"".join(map(snapshots.encode_chunk, chunks))
    return file + snapshots.encode_footer(sum(map(len, chunks)), crc32c(file))


def _snapshot_files() -> Iterator[bytes]:
    yield (file := _snapshot_file(msgspec.msgpack.encode(META), [b"one", b"other"]))
    yield (padded := file + backup_file.padding(len(file))) + sha256(padded).digest()


@TARGET.parser(_snapshot_files, SnapshotDamaged, ConfigurationError)
def snapshot_file(data: bytes) -> list[bytes]:
    announced = msgspec.structs.replace(META, size=len(data))
    assert snapshots.verified_prefix(_File(data), "file", announced) <= len(data)
    *chunks, _ = snapshots.read_verified(backup_file.without_seal(_File(data), "file"), "file")
    return chunks


@TARGET.parser(lambda: [msgspec.msgpack.encode(META) + SEPARATOR + b"one"], SnapshotDamaged)
def snapshot_content(data: bytes) -> None:
    """The parts are the metadata and the chunks."""
    metadata, *chunks = data.split(SEPARATOR)
    chunks = list(filter(None, chunks))
    assert snapshot_file(_snapshot_file(metadata, chunks)) == chunks


def _stores() -> Iterator[bytes]:
    machine = KeyValueMachine(Limits())
    written = [commands.GrantLease(1, 5000), commands.Put(b"a", b"1", 1), commands.Put(b"b", b"2")]
    for index, some in enumerate((written, [commands.Compact(2), commands.Delete(b"b")]), 1):
        envelope = commands.Envelope("", 0, 9, 1, index, 0, commands.encode_commands(some))
        machine.apply(index, commands.encode_batch(commands.Batch(1, 0, (envelope,))))
    *frames, _ = (each[4:] for each in snapshot.Moment(machine._state).frames())
    yield SEPARATOR.join(frames)
    rest = samples_of(snapshot.AccountsImage | snapshot.Alarms | snapshot.Registers)
    yield SEPARATOR.join((frames[0], *rest))


def _capture(data: bytes) -> bytes:
    frames = [len(each).to_bytes(4) + each for each in data.split(SEPARATOR)]
    return b"".join(frames) + snapshot._framed(snapshot.End(snapshot.digest(frames)))


@TARGET.parser(_stores, SnapshotDamaged)
def store_for_a_node(data: bytes) -> None:
    """Each part is a frame of the store's snapshot."""

    def read(pieces: list[bytes]) -> object:
        state = State(Limits().session_window)
        list(snapshot.rebuild(pieces, state))
        return state.history.revision, dict(state.history.live), state.system

    however_cut(read, _capture(data), SnapshotDamaged)


@TARGET.parser(_stores, SnapshotDamaged)
def store_for_a_backup(data: bytes) -> None:
    async def chunks() -> AsyncIterator[bytes]:
        yield _capture(data)

    with closing(StoreState()) as state:
        run(state.read(chunks()))
        list(state.by_age())
