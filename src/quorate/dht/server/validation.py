"""Validates client requests about maps before they reach an owner."""

from __future__ import annotations

from collections.abc import Iterable

from quorate.dht.keys import (
    KEY_BYTES_MAX,
    MERGING,
    PLAIN,
    SERIAL,
    TTL_MS_MAX,
    VALUE_BYTES_MAX,
    KeyPlacement,
    map_of,
    name_of,
)
from quorate.dht.requests import (
    AskChanges,
    ChangeKey,
    DropMap,
    FindKeys,
    GetKeys,
    JoinKey,
    MapRequest,
    MergeKey,
    PutKeys,
    ReadSerialKey,
    RepairMaps,
    ResolveKey,
    ScanKeys,
    UpdateKey,
)
from quorate.kv.commands import Refusal, RefusalCode
from quorate.protocol.leaderless import MapConsistency


def check_request(request: MapRequest, placement: KeyPlacement) -> Refusal | None:
    """Return why a request is refused, or None."""
    if isinstance(request, PutKeys):
        longest = max((len(value) for _, value, *_ in request.encoded_keys if value), default=0)
        encoded_keys = [encoded_key for encoded_key, *_ in request.encoded_keys]
        ttl_ms = max((write[2] for write in request.encoded_keys), default=0)
        return (
            _check_keys(encoded_keys, PLAIN, longest=longest)
            or _check_write_level(request.level)
            or _check_ttl(ttl_ms)
        )
    if isinstance(request, GetKeys):
        return _check_keys(request.encoded_keys, PLAIN, MERGING) or _check_read_level(request.level)
    if isinstance(request, MergeKey | JoinKey):
        # A saved state may be up to twice the limit: a full value still accepted one more change.
        size = len(request.change) if isinstance(request, MergeKey) else len(request.state) // 2
        return _check_keys((request.encoded_key,), MERGING, longest=size) or _check_read_level(
            request.level
        )
    if isinstance(request, ScanKeys | AskChanges | FindKeys):
        return _check_prefix(request, placement)
    if isinstance(request, ChangeKey | UpdateKey | ReadSerialKey | ResolveKey):
        value = request.value if isinstance(request, ChangeKey) else None
        ttl_ms = request.ttl_ms if isinstance(request, ChangeKey) else 0
        return _check_keys((request.encoded_key,), SERIAL, longest=len(value or b"")) or _check_ttl(
            ttl_ms
        )
    return _check_administration(request, placement)


def _check_administration(request: MapRequest, placement: KeyPlacement) -> Refusal | None:
    if isinstance(request, RepairMaps):
        return _check_partitions(request.partitions, placement)
    if not isinstance(request, DropMap):
        return None
    if not name_of(request.prefix) or map_of(request.prefix) != request.prefix:
        return Refusal(RefusalCode.INVALID_REQUEST, "this is not the name of a map")
    return _check_keys((request.prefix,), PLAIN, SERIAL, MERGING)


def _check_prefix(
    request: ScanKeys | AskChanges | FindKeys, placement: KeyPlacement
) -> Refusal | None:
    if not isinstance(request, ScanKeys):
        return _check_keys((request.prefix,), PLAIN, SERIAL)
    is_serial = request.prefix.startswith(SERIAL)
    return (
        _check_keys((request.prefix,), PLAIN, SERIAL, MERGING)
        or (None if is_serial else _check_read_level(request.level))
        or _check_partitions((partition for partition, _ in request.pages), placement)
    )


def _check_keys(encoded_keys: Iterable[bytes], *kinds: bytes, longest: int = 0) -> Refusal | None:
    if not all(encoded_key.startswith(kinds) for encoded_key in encoded_keys):
        message = "the key belongs to another kind of map: open the map with the right `writes`"
        return Refusal(RefusalCode.INVALID_REQUEST, message)
    if any(len(encoded_key) > KEY_BYTES_MAX for encoded_key in encoded_keys):
        message = f"a key, together with its map's name, exceeds {KEY_BYTES_MAX} bytes"
        return Refusal(RefusalCode.LIMIT_EXCEEDED, message)
    if longest > VALUE_BYTES_MAX:
        message = f"a value is {longest} bytes, but the limit is {VALUE_BYTES_MAX}"
        return Refusal(RefusalCode.LIMIT_EXCEEDED, message)
    return None


def _check_ttl(ttl_ms: int) -> Refusal | None:
    if ttl_ms <= TTL_MS_MAX:
        return None
    return Refusal(RefusalCode.INVALID_REQUEST, "the ttl is too long: use 0 for no expiry")


def _check_write_level(level: MapConsistency) -> Refusal | None:
    if level is not MapConsistency.SERIAL:
        return None
    message = "SERIAL is for maps with serial writes: client.map(..., writes=MapWrites.SERIAL)"
    return Refusal(RefusalCode.INVALID_REQUEST, message)


def _check_read_level(level: MapConsistency) -> Refusal | None:
    if level is not MapConsistency.SLOPPY:
        return _check_write_level(level)
    message = "SLOPPY is for writes: read at ONE or QUORUM"
    return Refusal(RefusalCode.INVALID_REQUEST, message)


def _check_partitions(partitions: Iterable[int], placement: KeyPlacement) -> Refusal | None:
    if all(0 <= partition < placement.view.partitions for partition in partitions):
        return None
    return Refusal(RefusalCode.INVALID_REQUEST, "there is no such partition")
