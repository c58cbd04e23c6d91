"""The store's record of where its maps are, and the rules of a move.

The record names one place, by its `id`:

    UNDECIDED   There is no record. The nodes serve maps. While they have none, the first client
                that writes to a database records that one.
    NODES       A move or an operator has chosen the nodes. Every database is refused.
    another id  The maps are in that database. The nodes and all other databases are refused.

Each place itself says what it holds. A database does so by its mark (`client/marks.py`), and the
nodes by this record:

    in use      No mark. Whatever it holds may be live.
    a copy      A move has begun to fill it (`has_copy` for the nodes). It serves no program.
    left        The maps have moved away (for the nodes, another `id`). It serves no program.

A run locks the record (`move`), and waits until all connected programs know that. It marks an empty
target as a copy, fills it, and compares. Then it marks the source as left, records the target,
removes the target's mark, and frees the lock. In this order, at most one place is in use wherever
the run is killed.

Invariants:

1. A program uses a place only if the record allows it and the place is in use. So a record from
   an old backup can't lead to abandoned data.
2. A move empties only a place that itself says that it is a copy. By 1, no program wrote there.
3. `move` and `has_copy` are about one cluster at one time. Backups and moves of the store carry
   only the place (`settled`).
4. A store that has chosen a place never becomes UNDECIDED again.
5. Every state has a way out: `--unlock-maps` frees a lock, and `--adopt-maps --force` puts any
   place in use and records it. Neither changes an entry.
"""

from __future__ import annotations

from typing import Final

import msgspec

from quorate.errors import ConfigurationError
from quorate.store.types import KeyValue

HOME: Final = b"quorate.maps/home"
FORMAT: Final = 1
NODES: Final = "nodes"
"""The id of a store's own nodes as a place for maps."""
UNDECIDED: Final = ""
ADOPT: Final = "quorate migrate STORE --adopt-maps"
INCOMPLETE: Final = (
    "the nodes have only an unfinished copy of the maps: run that `quorate migrate` again, or "
    f"accept what they have with `{ADOPT} {NODES} --force`"
)


class Home(msgspec.Struct, frozen=True):
    """The record, as JSON. It has no secret."""

    format: int
    id: str
    """The id that the engine has drawn, and the name of the keyspace or database, which a copy
    doesn't share. Clients may name different servers of it."""
    url: str = ""
    has_copy: bool = False
    """Whether all that the nodes have is the unfinished copy of a move."""
    move: int = 0
    """The random number of the run of `quorate migrate` that has locked the maps; 0: none."""

    @property
    def on_nodes(self) -> bool:
        """Whether the record names no database."""
        return self.id in (NODES, UNDECIDED)

    @property
    def settled(self) -> Home:
        """The place alone, without the state of a move."""
        return Home(self.format, self.id, self.url)

    @property
    def trouble(self) -> str:
        """Why a move keeps programs from using the maps; empty if none does."""
        if self.move:
            return self.locked
        return INCOMPLETE if self.has_copy and self.on_nodes else ""

    @property
    def locked(self) -> str:
        """What to tell a writer or a second run while the maps are locked."""
        return (
            "`quorate migrate` is moving this store's maps: wait for it. If its process is dead, "
            "not just suspended, run `quorate migrate STORE --unlock-maps`"
        )

    @property
    def advice(self) -> str:
        """What to tell a client that looks for the maps elsewhere."""
        if self.on_nodes:
            return "this store keeps its maps on its own nodes: leave out maps= and QUORATE_MAPS"
        return (
            f"this store keeps its maps in {self.url}: set maps= or QUORATE_MAPS to that location"
        )


NO_RECORD: Final = Home(FORMAT, UNDECIDED)


def home_in(found: KeyValue | None) -> Home:
    """Return the record in the store's key. Raises ConfigurationError if it can't be read."""
    if found is None:
        return NO_RECORD
    try:
        home = msgspec.json.decode(found.value, type=Home)
    except msgspec.MsgspecError:
        home = None
    if home is None or home.format != FORMAT:
        raise ConfigurationError(f"the key {HOME.decode()} has an unknown format: upgrade Quorate")
    return home
