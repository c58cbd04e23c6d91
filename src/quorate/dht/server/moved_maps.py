"""Refuses to use the maps on the nodes while they move, and once they are in another engine.

Else a program that lacks `maps=` would go on with the old entries, and nobody would see its writes.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from quorate.dht.home import HOME, INCOMPLETE, home_in
from quorate.dht.requests import (
    LEFT_BEHIND,
    AskMaps,
    ChangeKey,
    DropMap,
    JoinKey,
    ListMaps,
    MapRequest,
    MapResponse,
    MergeKey,
    PutKeys,
    RepairMaps,
    UpdateKey,
)
from quorate.errors import ConfigurationError
from quorate.kv.commands import Refusal, RefusalCode
from quorate.kv.refusals import refusal_of
from quorate.kv.requests import Failed
from quorate.store.ownership import refusal_in
from quorate.store.types import KeyValue

WRITES: Final = frozenset((PutKeys, ChangeKey, UpdateKey, MergeKey, JoinKey, DropMap))


def refusal_if_moved(request: MapRequest, keys: Mapping[bytes, KeyValue]) -> Refusal | None:
    """Return why the store's record forbids a request, or None. `keys` are the store's."""
    if type(request) in WRITES and (sealed := refusal_in(keys, writes=True)):
        return refusal_of(sealed)
    found, move = keys.get(HOME), getattr(request, "move", 0)
    if (found is None and move <= 0) or isinstance(request, AskMaps | RepairMaps):
        return None
    reason = _reason(request, move, found)
    return Refusal(RefusalCode.INVALID_REQUEST, reason) if reason else None


def _reason(request: MapRequest, move: int, found: KeyValue | None) -> str:
    try:
        home = home_in(found)
    except ConfigurationError as error:
        return str(error)
    if move > 0:
        return "" if move == home.move else "this move of the maps has lost its lock"
    if home.move and type(request) in WRITES:
        return home.locked
    if move == LEFT_BEHIND and isinstance(request, ListMaps | DropMap):
        return ""
    if not home.on_nodes:
        return home.advice
    return INCOMPLETE if home.has_copy else ""


def unless_moved(
    request: MapRequest, response: MapResponse, keys: Mapping[bytes, KeyValue]
) -> MapResponse:
    """Return the response to a write, unless a move has begun since, which may have missed it."""
    if refusal := refusal_if_moved(request, keys):
        return Failed(request.id, Refusal(RefusalCode.OUTCOME_UNKNOWN, refusal.message))
    return response


def known_move(keys: Mapping[bytes, KeyValue]) -> int | None:
    """Return the move that has locked the maps, 0 if none has, and None for an unknown format."""
    try:
        return home_in(keys.get(HOME)).move
    except ConfigurationError:
        return None
