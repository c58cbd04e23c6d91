"""Finds out whether a commit of a file happened whose outcome was unknown.

Repeating it blindly would append its bytes twice, or undo what others have written over them.
"""

from __future__ import annotations

from typing import Final, NamedTuple, TypeAlias

from quorate.errors import Compacted, OutcomeUnknown
from quorate.files.entries import Entry, Slice, decode_entry
from quorate.store.port import Store
from quorate.store.types import EventKind, WatchRequest

Content: TypeAlias = tuple[tuple[bytes, ...], tuple[Slice, ...]]
"""What the bytes of a file are, wherever their copies are."""
_UNKNOWN: Final = "it is unknown whether the last changes to the file were published"


class HistoryGone(OutcomeUnknown):
    """The store has forgotten whether a commit happened, so asking again does not help."""


def content_in(entry: Entry) -> Content:
    """Return what is equal for entries with the same bytes."""
    return tuple(extent.id for extent in entry.extents), entry.slices


class InDoubtCommit(NamedTuple):
    """Commits that each wrote one of `contents`, on the condition that `key` had `revision`."""

    key: bytes
    revision: int
    contents: tuple[Content, ...]

    async def has_happened(self, store: Store) -> bool | None:
        """Return whether one has happened, or None if one still may.

        Only the next change of the key can be one of them. Raises HistoryGone if the store has
        forgotten that.
        """
        now = await store.get(self.key)
        if now is not None and now.mod_revision == self.revision:
            return None
        if now is not None and content_in(decode_entry(now.value)) in self.contents:
            return True
        since = self.revision
        while True:
            try:
                return await self._is_next(store, since)
            except Compacted as gone:
                # The version may be far older than the commit: only what came after it counts.
                if gone.compact_revision <= since or not store.capabilities.past_revisions:
                    raise HistoryGone(_UNKNOWN) from gone
                since = gone.compact_revision

    async def _is_next(self, store: Store, since: int) -> bool:
        """Return whether the key's next change is one of them, by the history from `since` on."""
        if since != self.revision:
            then = await store.get(self.key, revision=since)
            if then is None or then.mod_revision != self.revision:
                raise HistoryGone(_UNKNOWN)
        watch = store.watch(WatchRequest(self.key, None, from_revision=since + 1))
        try:
            async for batch in watch:
                for event in batch.events:
                    return (
                        event.kind is not EventKind.DELETE
                        and content_in(decode_entry(event.kv.value)) in self.contents
                    )
        finally:
            await watch.close()
        raise HistoryGone(_UNKNOWN)
