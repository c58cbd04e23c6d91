"""Encodes the state of the key-value store for snapshots, in parts, and restores it.

Invariants: equal states give equal bytes. A capture has the state of one moment, even if reading it
takes long: leases and sessions are copied first, and the versions can't be deleted while the
capture runs. A damaged or incomplete stream restores nothing.

Format: a sequence of frames, each with a length of four bytes (big-endian) and that many bytes of
msgpack. The stream may be cut into chunks at any place.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from hashlib import blake2b
from itertools import chain
from typing import Any, Final, Protocol

import msgspec

from quorate.errors import SnapshotDamaged
from quorate.kv.accounts import AccountsImage
from quorate.kv.commands import Alarm
from quorate.kv.compaction import Pin
from quorate.kv.history import History
from quorate.kv.leases import Lease
from quorate.kv.session_record import SessionRecord
from quorate.kv.snapshot_slices import (
    RECORD_BYTES,
    changes_since,
    sliced,
    version_bytes,
    versions_at,
)
from quorate.kv.state import State
from quorate.store.types import KeyValue

SNAPSHOT_FORMAT: Final = 1
_KEYS_PER_STEP: Final = 10_000


class Header(msgspec.Struct, array_like=True, frozen=True, tag=60):
    """The first frame."""

    format: int
    applied_index: int
    time_ms: int
    revision: int
    compact_revision: int
    horizon: int


class Versions(msgspec.Struct, array_like=True, frozen=True, tag=61):
    """The versions that were current at the compact revision, sorted by key."""

    items: list[KeyValue]


class Changes(msgspec.Struct, array_like=True, frozen=True, tag=62):
    """Every change after the compact revision, in order."""

    items: list[KeyValue]


class Leases(msgspec.Struct, array_like=True, frozen=True, tag=63):
    """Leases sorted by id. The versions say which keys are attached to them."""

    items: list[Lease]


class Sessions(msgspec.Struct, array_like=True, frozen=True, tag=64):
    """Sessions sorted by id."""

    items: list[SessionRecord]


class Alarms(msgspec.Struct, array_like=True, frozen=True, tag=67):
    """The raised alarms. Left out if there are none."""

    items: tuple[Alarm, ...]


class Registers(msgspec.Struct, array_like=True, frozen=True, tag=68):
    """The internal registers: name, version and value. Left out if there are none."""

    items: tuple[tuple[str, int, bytes], ...]


class End(msgspec.Struct, array_like=True, frozen=True, tag=65):
    """The last frame, with the digest of all frames before it."""

    digest: int


Frame = Header | Versions | Changes | Leases | Sessions | AccountsImage | Alarms | Registers | End


class _Digest(Protocol):
    """The methods of a hashlib object that this module uses."""

    def update(self, data: bytes, /) -> None: ...

    def digest(self) -> bytes: ...


_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(Frame).decode


class Moment:
    """The state as it is now. Its versions stay as long as this object, or its frames, exist."""

    def __init__(self, state: State) -> None:
        self._history = history = state.history
        self._pin = history.pin()
        self._header = Header(
            SNAPSHOT_FORMAT,
            state.applied_index,
            state.time_ms,
            history.revision,
            history.compact_revision,
            state.sessions.horizon,
        )
        accounts = state.accounts.image()
        rest: list[Frame] = [] if accounts is None else [accounts]
        if state.alarms:
            rest.append(Alarms(tuple(state.alarms)))
        if state.system:
            registers = tuple((name, *state.system[name]) for name in sorted(state.system))
            rest.append(Registers(registers))
        self._copies = list(state.leases), state.sessions.records(), rest

    def frames(self, *, with_secret: bool = True) -> Iterator[bytes]:
        """Return the encoded frames. With the secret that signs tokens, a reader can be root."""
        leases, sessions, rest = self._copies
        if not with_secret:
            rest = [*map(self._with_other_secret, rest)]
        return _frames(self._history, self._pin, self._header, _copied(leases, sessions, rest))

    def _with_other_secret(self, frame: Frame) -> Frame:
        if not isinstance(frame, AccountsImage) or not frame.secret:
            return frame
        # Not an empty one: a cluster that is restored from the snapshot signs with it.
        index = b"%d" % self._header.applied_index
        other = blake2b(index, key=frame.secret, digest_size=len(frame.secret)).digest()
        return msgspec.structs.replace(frame, secret=other)


def digest(frames: Iterable[bytes]) -> int:
    """Return a 64-bit hash that is equal for equal states."""
    digester = _new_digest()
    for frame in frames:
        digester.update(frame)
    return int.from_bytes(digester.digest())


def _new_digest() -> _Digest:
    return blake2b(digest_size=8)


def _frames(history: History, pin: Pin, header: Header, copied: Iterator[Frame]) -> Iterator[bytes]:
    digester = _new_digest()
    for frame in chain(_versions(history, header), copied):
        encoded = _framed(frame)
        digester.update(encoded)
        yield encoded
    del pin
    yield _framed(End(int.from_bytes(digester.digest())))


def _versions(history: History, header: Header) -> Iterator[Frame]:
    yield header
    for versions in sliced(versions_at(history, header.compact_revision), version_bytes):
        yield Versions(versions)
    changed = changes_since(history, header.compact_revision, header.revision)
    for changes in sliced(changed, version_bytes):
        yield Changes(changes)


def _copied(
    leases: list[Lease], sessions: list[SessionRecord], rest: list[Frame]
) -> Iterator[Frame]:
    leases.sort(key=lambda lease: lease.id)
    for some in sliced(iter(leases), _lease_bytes):
        yield Leases(some)
    for records in sliced(iter(sessions), _session_bytes):
        yield Sessions(records)
    yield from rest


def _lease_bytes(_lease: Lease) -> int:
    return RECORD_BYTES


def _session_bytes(record: SessionRecord) -> int:
    return RECORD_BYTES + sum(8 + len(outcomes) for _, outcomes in record.outcomes)


def _framed(frame: Frame) -> bytes:
    encoded = _encode(frame)
    return len(encoded).to_bytes(4) + encoded


def rebuild(chunks: Iterable[bytes], state: State) -> Iterator[None]:
    """Fill an empty state from a capture, in short steps. Raises `SnapshotDamaged`."""
    frames = FrameReader()
    for chunk in chunks:
        for frame in frames.feed(chunk):
            try:
                _LOADERS[frame.__class__](state, frame)
            except OverflowError as error:  # the digest is checked only after the last frame
                raise damaged_frame(error) from error
            yield
    frames.check_end()
    yield from _attach_keys_to_leases(state)


def damaged_frame(error: Exception) -> SnapshotDamaged:
    """Return the error for a frame that can't be decoded or loaded."""
    return SnapshotDamaged(f"a frame of the key-value snapshot is damaged: {error}")


class FrameReader:
    """Decodes a capture that comes in chunks. Its frames count only after `check_end`."""

    def __init__(self) -> None:
        self._held = bytearray()
        self._digester = _new_digest()
        self._has_header = False
        self._end: End | None = None

    def feed(self, chunk: bytes) -> Iterator[Frame]:
        """Iterate over the frames that a chunk completes, but for `End`. Raises SnapshotDamaged."""
        held = self._held
        held += chunk
        start = 0
        while len(held) - start >= 4 and self._end is None:
            end = start + 4 + int.from_bytes(held[start : start + 4])
            if end > len(held):
                break
            frame = self._decoded(bytes(held[start:end]))
            start = end
            if self._end is None:
                yield frame
        del held[:start]

    def check_end(self) -> None:
        """Raise SnapshotDamaged unless the whole capture has come, and matches its digest."""
        if not self._has_header or self._end != End(int.from_bytes(self._digester.digest())):
            raise SnapshotDamaged(
                "the key-value snapshot is incomplete, or does not match its digest:"
                " fetch it again from another node"
            )

    def _decoded(self, encoded: bytes) -> Frame:
        try:
            frame: Frame = _decode(memoryview(encoded)[4:])
        except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
            raise damaged_frame(error) from error
        if isinstance(frame, End):
            self._end = frame
            return frame
        self._digester.update(encoded)
        if isinstance(frame, Header):
            if frame.format != SNAPSHOT_FORMAT:
                raise SnapshotDamaged(
                    f"the key-value snapshot has format {frame.format}, this version reads"
                    f" {SNAPSHOT_FORMAT}: upgrade this node"
                )
            self._has_header = True
        return frame


def _start(state: State, header: Header) -> None:
    state.applied_index = header.applied_index
    state.time_ms = header.time_ms
    state.history.revision = header.revision
    state.history.compact_revision = header.compact_revision
    state.sessions.horizon = header.horizon


def _load_versions(state: State, frame: Versions) -> None:
    state.history.load(frame.items)


def _load_changes(state: State, frame: Changes) -> None:
    state.history.repeat(frame.items)


def _load_leases(state: State, frame: Leases) -> None:
    for lease in frame.items:
        state.leases.load(lease)


def _load_sessions(state: State, frame: Sessions) -> None:
    for record in frame.items:
        state.sessions.load(record)


def _load_accounts(state: State, frame: AccountsImage) -> None:
    state.accounts.load(frame)


def _load_alarms(state: State, frame: Alarms) -> None:
    state.alarms = dict.fromkeys(frame.items)


def _load_registers(state: State, frame: Registers) -> None:
    state.system = {name: (version, value) for name, version, value in frame.items}


_LOADERS: Final[dict[type, Callable[[State, Any], None]]] = {
    Header: _start,
    Versions: _load_versions,
    Changes: _load_changes,
    Leases: _load_leases,
    Sessions: _load_sessions,
    AccountsImage: _load_accounts,
    Alarms: _load_alarms,
    Registers: _load_registers,
}


def _attach_keys_to_leases(state: State) -> Iterator[None]:
    if not state.leases:
        return
    for count, version in enumerate(state.history.live.values(), 1):
        if not count % _KEYS_PER_STEP:
            yield
        if version.lease:
            state.leases.attach(version.lease, version.key)
