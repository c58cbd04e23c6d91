"""Checks which requests to maps a user may send."""

from __future__ import annotations

from collections.abc import Iterable

from quorate.dht.keys import MAPS, name_of
from quorate.dht.requests import (
    AskChanges,
    AskMaps,
    ChangeKey,
    DropMap,
    FindKeys,
    GetKeys,
    JoinKey,
    ListMaps,
    MapRequest,
    MergeKey,
    PutKeys,
    ReadSerialKey,
    ResolveKey,
    ScanKeys,
    UpdateKey,
)
from quorate.kv.accounts import Rights
from quorate.kv.key_ranges import KeyRanges
from quorate.kv.refusals import permission_denied


def check_map(request: MapRequest, rights: Rights) -> None:
    """Raise `CommandRefusedError` if the user may not send this request to a map."""
    if rights.root or isinstance(request, AskMaps):
        return
    if isinstance(request, GetKeys):
        _check("read", rights.readable, request.encoded_keys)
    elif isinstance(request, ScanKeys | AskChanges | FindKeys):
        _check("read", rights.readable, (request.prefix,))
    elif isinstance(request, ReadSerialKey):
        _check("read", rights.readable, (request.encoded_key,))
    elif isinstance(request, ListMaps):
        # A drop begins with the question whether its map exists. Other answers are filtered.
        _check("write", rights.writable, (request.only,) if request.only else ())
    elif isinstance(request, DropMap):
        _check("write", rights.writable, (request.prefix,))
    elif isinstance(request, PutKeys):
        _check("write", rights.writable, (encoded_key for encoded_key, *_ in request.encoded_keys))
    elif isinstance(request, ChangeKey | UpdateKey | ResolveKey | MergeKey | JoinKey):
        _check("write", rights.writable, (request.encoded_key,))
        reveals_value = isinstance(request, UpdateKey) or (
            isinstance(request, ChangeKey) and request.expected is not None
        )
        if reveals_value:
            # By the result of the function, or of the comparison.
            _check("read", rights.readable, (request.encoded_key,))
    else:
        raise permission_denied(f"{type(request).__name__} needs the role root")


def may_read(name: str, rights: Rights) -> bool:
    """Return whether a user may read a map."""
    return rights.root or _covers(rights.readable, name)


def _covers(allowed: KeyRanges, name: str) -> bool:
    start = MAPS + name.encode()
    return bool(name) and allowed.covers(start + b"/", start + b"0")


def _check(verb: str, allowed: KeyRanges, encoded_keys: Iterable[bytes]) -> None:
    for name in dict.fromkeys(map(name_of, encoded_keys)):
        if not _covers(allowed, name):
            raise permission_denied(
                f"this user has no permission to {verb} the map {name!r}: grant the keys under "
                f"{MAPS.decode() + name + '/'!r}"
            )
