"""The mark by which a database says that its maps are not in use. `dht/home.py` has the rules.

It is an entry of the map without a name, which programs can't open. So it needs no table and no
right of its own, and a backup of the database has it together with the entries that it is about.
"""

from __future__ import annotations

from typing import Final

import msgspec

from quorate.dht.home import ADOPT
from quorate.dht.keys import PLAIN, map_prefix
from quorate.engines.maps.port import MapStore
from quorate.errors import ConfigurationError
from quorate.protocol.leaderless import MapConsistency

MARKS: Final = map_prefix("", PLAIN)
KEY: Final = b"mark"
MOVING: Final = b"moving"
"""While this entry exists, connected clients keep asking the store whether the maps are moving."""


class Mark(msgspec.Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True):
    """The mark, as JSON. At most one field is set."""

    copy_of: int = 0
    """The number of the move whose unfinished copy is all that the database has."""
    left_for: str = ""
    """The place to which the maps have moved from here."""

    def refusal(self, url: str) -> ConfigurationError:
        """Return the error for a client that wants to use the maps in a marked database."""
        if self.copy_of:
            return ConfigurationError(
                f"{url} has only an unfinished copy of maps: run that `quorate migrate` again, or "
                f"accept what it has with `{ADOPT} URL --force`"
            )
        return ConfigurationError(
            f"the maps have moved from {url} to {self.left_for}: use them there. If the store "
            f"does not know that, or to go back to the old entries, pass the URL to `{ADOPT} URL`"
        )


IN_USE: Final = Mark()


async def read_mark(store: MapStore, level: MapConsistency = MapConsistency.QUORUM) -> Mark:
    """Return a database's mark. Raises ConfigurationError if it can't be read."""
    entry = await store.get(MARKS, KEY, level)
    if entry is None or entry.value is None:
        return IN_USE
    try:
        return msgspec.json.decode(entry.value, type=Mark)
    except msgspec.MsgspecError:
        raise ConfigurationError(
            f"the maps in {store.url} have a mark of an unknown format: upgrade Quorate"
        ) from None


async def write_mark(store: MapStore, mark: Mark) -> None:
    """Replace a database's mark."""
    value = None if mark == IN_USE else msgspec.json.encode(mark)
    await store.put(MARKS, (KEY, value, 0), MapConsistency.QUORUM)


async def announce_move(store: MapStore, *, is_over: bool = False) -> None:
    """Tell the connected clients to ask the store, or to stop asking.

    Raises PermissionDenied if the user may not write a mark.
    """
    level = MapConsistency.ALL if store.capabilities.level_all else MapConsistency.QUORUM
    await store.put(MARKS, (MOVING, None if is_over else b"1", 0), level)


async def may_be_moving(store: MapStore, level: MapConsistency) -> bool:
    """Return whether a move has announced itself. Where all replicas know that, one is asked."""
    entry = await store.get(
        MARKS, MOVING, MapConsistency.ONE if store.capabilities.level_all else level
    )
    return entry is not None and entry.value is not None
