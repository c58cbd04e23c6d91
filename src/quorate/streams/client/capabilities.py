"""`TopicCapabilities`: what the topics of an engine offer."""

from __future__ import annotations

import msgspec


class TopicCapabilities(msgspec.Struct, frozen=True, kw_only=True):
    """What the topics of an engine offer beyond sending, consuming, groups and their settings."""

    exactly_once_sends: bool = False
    """`tx.send` appends once, however late it is retried. Otherwise it does while the broker
    remembers its producer, and later copies of a message have the same header `quorate-id`."""
    follow: bool = False
    """`follow()` appends the changes of a table. Otherwise it raises `UnsupportedByEngine`."""
    sizes: bool = False
    """`info()` has the size of each partition. Otherwise it is 0."""
    any_times: bool = False
    """A message may have any time, since `keep` counts from the append and not from that time."""
