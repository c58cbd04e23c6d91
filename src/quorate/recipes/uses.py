"""Tells by the name of a key which recipe uses it, to show who holds what."""

from __future__ import annotations

import re
from typing import Final, NamedTuple

from quorate.recipes.claim import HOLDER, READER, WRITER
from quorate.store.types import KeyValue

OWN: Final = b"quorate."
"""How the keys of files, transactions and other parts of Quorate itself begin."""
_CLAIMS: Final = {READER: "read-write lock", WRITER: "read-write lock", HOLDER: "semaphore"}
_SINGLE: Final = {
    b"counter": "counter",
    b"sequence": "sequence",
    b"latch": "latch",
    b"rate": "rate limit",
    b"barrier": "barrier",
    b"config": "configuration",
}
"""The recipes with one key, by the last part of its name."""
_ELEMENT: Final = re.compile(
    rb"(.+)/(elements|claims|failed)/[0-9a-f]{2}/[0-9a-f]{10,16}", re.DOTALL
)


class Use(NamedTuple):
    """The recipe that a key belongs to."""

    name: str
    kind: str
    """Such as `lock`, which an election is, too."""
    part: str = ""
    """Of a queue: whether the element waits (`elements`), is taken (`claims`) or `failed`."""


def use_of(item: KeyValue) -> Use | None:
    """Return the recipe that uses a key, or None if none does."""
    key = item.key
    if key.startswith(OWN):
        return None
    if element := _ELEMENT.fullmatch(key):
        return Use(_text(element[1]), "queue", element[2].decode())
    name, slash, last = key.rpartition(b"/")
    if not slash or not name:
        return None
    if item.lease and last != b"rate":
        return _ephemeral(name, last, item.lease)
    kind = _SINGLE.get(last)
    return Use(_text(name), kind) if kind else None


def _ephemeral(name: bytes, last: bytes, lease: int) -> Use | None:
    """Return the recipe of a key that ends with its client's lease."""
    if last == b"rate!":
        return None
    if last == b"%x" % lease:
        return Use(_text(name), "lock")
    if last[2:].startswith(b"%x-" % lease) and (kind := _CLAIMS.get(last[:2])):
        return Use(_text(name), kind)
    owner, _, place = name.rpartition(b"/")
    kinds = {b"members": "group", b"parties": "double barrier"}
    return Use(_text(owner), kinds[place]) if owner and place in kinds else None


def _text(name: bytes) -> str:
    return name.decode(errors="replace")
