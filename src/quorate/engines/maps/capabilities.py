"""`MapCapabilities`: what the maps of an engine offer."""

from __future__ import annotations

import msgspec


class MapCapabilities(msgspec.Struct, frozen=True, kw_only=True):
    """What the maps of an engine offer beyond reads, writes, `ttl`, scans and compare-and-set.

    A call that needs what an engine lacks raises `UnsupportedByEngine`, and changes nothing.
    """

    engine: str
    changes: bool = False
    """`watch()` follows what others write."""
    near_cache: bool = False
    """A map can be opened with a `near_cache`."""
    merging: bool = False
    """There are maps whose values merge."""
    functions: bool = False
    """`update` and `find` run functions on the servers."""
    max_idle: bool = False
    """An entry can expire when nobody has read it for some time."""
    resolve: bool = False
    """`resolve` finds out whether a change with an unknown outcome was made."""
    level_all: bool = False
    """A call may ask for the consistency `ALL`."""
    level_sloppy: bool = False
    """A write may ask for the consistency `SLOPPY`."""
    nodes: bool = False
    """Quorate's nodes keep the maps, so it can show and repair their copies."""
    any_clocks: bool = False
    """A plain write replaces an earlier one even if the clocks of the servers differ."""
