"""Deletes what the lifecycle rules of a bucket let expire.

Invariant: each deletion is a commit that depends on the rules, on the version, and on the newer
versions that the rule keeps. So any number of nodes can do this at once, while clients write.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from contextlib import aclosing, suppress
from functools import partial
from typing import Final, TypeAlias

from quorate.errors import FileChanged, FileRefused
from quorate.files.client.tree import Path, Stage, Tree
from quorate.files.client.versions import ETAG, NONCURRENT, Version, key_in, with_note, with_notes
from quorate.files.entries import Entry, arrived_ms, written_ms
from quorate.gateways.s3.history import Listed, versions_in_pages
from quorate.gateways.s3.leftovers import remove_empty
from quorate.gateways.s3.lifecycle import (
    NEWER_MAX,
    Calendar,
    abortion_of,
    aged,
    expiry_of,
    rules_in,
)
from quorate.gateways.s3.names import is_bucket
from quorate.gateways.s3.snapshots import at_one_revision
from quorate.gateways.s3.upload_records import all_uploads
from quorate.gateways.s3.versions import Versions, need_bucket
from quorate.kv.retention import OBJECT_LOCK, VERSIONED, is_locked

PAGE: Final = 500
AT_ONCE: Final = 32
"""How many deletions run at the same time."""

Deletion: TypeAlias = Callable[[], Awaitable[object]]


async def expire(tree: Tree, bucket: str, now_ms: int, day_ms: int) -> None:
    """Delete all that has expired at a time. Raises the errors of the store."""
    found = await tree.find((bucket,)) if is_bucket(bucket) else None
    if found is not None:
        sweep = _Sweep(tree, bucket, found.entry, now_ms, Calendar(day_ms))
        await sweep.objects()
        await sweep.uploads()


class _Sweep:
    """One pass over a bucket."""

    def __init__(
        self, tree: Tree, bucket: str, top: Entry, now_ms: int, calendar: Calendar
    ) -> None:
        self._tree = tree
        self._bucket = bucket
        self._rules = rules_in(top.attributes)
        self._has_lock = OBJECT_LOCK in top.attributes
        self._restored_ms = arrived_ms(top)
        self._now_ms = now_ms
        self._calendar = calendar
        self._waiting: list[Deletion] = []
        """Deletions of noncurrent versions."""
        self._last: list[Deletion] = []
        """Deletions of newest versions. They run after the others, which depend on them."""
        self._deleted: list[str] = []

    async def objects(self) -> None:
        """Delete objects, noncurrent versions and delete markers."""
        prefixes = [
            rule.prefix or ""
            for rule in self._rules
            if rule.enabled
            if rule.days or rule.date_ms is not None or rule.markers or rule.noncurrent_days
        ]
        if not prefixes:
            return
        latest: Listed | None = None
        newer: list[Version] = []
        key, stays = "", False
        found = versions_in_pages(self._tree.store, self._bucket, _common_start(prefixes), PAGE)
        async with aclosing(found):
            async for each in found:
                if each.key != key:
                    await self._end_key(latest, has_older=stays)
                    key, latest, newer, stays = each.key, None, [], False
                if each.is_latest and newer:
                    continue  # it has moved since the last page, and must not count twice
                if each.is_latest:
                    latest = each
                else:
                    stays |= not await self._noncurrent(each, newer, has_latest=bool(latest))
                # The first ones are those that a rule keeps, the last one is the successor.
                newer[NEWER_MAX + 1 :] = []
                newer.append(each.version)
        await self._end_key(latest, has_older=stays)
        await self._flush()

    async def uploads(self) -> None:
        """Abort unfinished uploads."""
        if not any(rule.enabled and rule.upload_days for rule in self._rules):
            return
        for upload in await at_one_revision(self._tree.store, self._bucket, all_uploads):
            due = abortion_of(self._rules, upload.key, upload.begun_ms, self._calendar)
            if due is not None and due[0] <= self._now_ms:
                await self._commit(partial(_abort, upload.path), [])

    async def _noncurrent(self, each: Listed, newer: list[Version], *, has_latest: bool) -> bool:
        """Delete an older version if it has expired, and return whether it has."""
        entry = each.version.found.entry
        rules = [r for r in self._rules if r.noncurrent_days and r.covers(each.key, entry)]
        if not rules:
            return False
        if not newer:
            # Its object was removed in another way. A delete marker starts its days.
            await self._later(self._last, partial(self._mark, each))
            return False
        since, skipped = _noncurrent_since(each.version, newer[-1]), int(has_latest)
        if since is None:
            start = partial(_start_days, each.version.path)
            await self._later(self._last, partial(self._commit, start, [each.version]))
            return False
        if self._has_lock and is_locked(entry.attributes, self._now_ms):
            return False
        since = max(since, self._restored_ms)
        for rule in rules:
            if (
                len(newer) - skipped >= rule.newer
                and self._calendar.after(since, rule.noncurrent_days) <= self._now_ms
            ):
                # Not the newest one: an object that is written all the time needs this most.
                unchanged = [*newer[skipped : skipped + rule.newer], each.version]
                remove = partial(self._remove, each)
                await self._later(self._waiting, partial(self._commit, remove, unchanged))
                return True
        return False

    async def _end_key(self, latest: Listed | None, *, has_older: bool) -> None:
        """Delete the newest version of an object, if it has expired."""
        if latest is None:
            return
        key, entry = latest.key, latest.version.found.entry
        due = expiry_of(self._rules, key, entry, self._calendar)
        is_due = due is not None and due[0] <= self._now_ms
        if not latest.version.is_marker:
            if is_due:
                await self._later(self._last, partial(self._delete, latest))
            return
        is_due |= any(rule.markers and rule.covers(key, entry) for rule in self._rules)
        if is_due and not has_older:
            await self._later(self._last, partial(self._delete_marker, latest))

    async def _remove(self, older: Listed, stage: Stage) -> None:
        await Versions(self._tree, self._bucket, older.key).remove_hidden(stage, older.version)

    async def _mark(self, orphan: Listed) -> None:
        async def mark(stage: Stage) -> None:
            versions = Versions(self._tree, self._bucket, orphan.key)
            if await versions.newest(stage) is not None:
                raise FileChanged("the object was written again")
            stage.counting.removes = True
            await versions.mark(stage, {VERSIONED: b""})

        await self._commit(mark, [orphan.version])

    async def _delete(self, latest: Listed) -> None:
        async def delete(stage: Stage) -> None:
            entry = await aged(stage, latest.version.path, latest.version.found.entry)
            due = expiry_of(self._rules, latest.key, entry, self._calendar)
            if due is None or due[0] > self._now_ms:
                raise FileChanged("the object has arrived with its directory")
            await Versions(self._tree, self._bucket, latest.key).delete(stage)

        if await self._commit(delete, [latest.version]):
            self._deleted.append(latest.key)

    async def _delete_marker(self, latest: Listed) -> None:
        async def delete(stage: Stage) -> None:
            # An older version appears only in a commit that moves the marker.
            if await Versions(self._tree, self._bucket, latest.key).has_older(stage):
                raise FileChanged("the delete marker has versions behind it")
            await stage.remove(latest.version.path)

        await self._commit(delete, [latest.version])

    async def _commit(
        self, change: Callable[[Stage], Awaitable[None]], unchanged: Sequence[Version]
    ) -> bool:
        """Make a change if the rules and some versions are as they were. Return if they are."""

        async def checked(stage: Stage) -> None:
            notes = (await need_bucket(stage, self._bucket)).attributes
            if rules_in(notes) != self._rules or (OBJECT_LOCK in notes) != self._has_lock:
                raise FileChanged("the rules have changed")
            for each in unchanged:
                found = await stage.find(each.path)
                if found is None or not _is_same(Version(each.path, found), each):
                    raise FileChanged("the object has changed")
            await change(stage)

        with suppress(FileRefused):
            await self._tree.change(checked, [each.path for each in unchanged])
            return True
        return False

    async def _later(self, queue: list[Deletion], deletion: Deletion) -> None:
        queue.append(deletion)
        if len(queue) >= AT_ONCE:
            await self._flush()

    async def _flush(self) -> None:
        for queue in (self._waiting, self._last):
            results = await asyncio.gather(*(each() for each in queue), return_exceptions=True)
            queue.clear()
            await remove_empty(self._tree, self._bucket, self._deleted)
            self._deleted.clear()
            for result in results:
                if isinstance(result, BaseException):
                    raise result


def _is_same(one: Version, other: Version) -> bool:
    """Return whether rules judge two versions alike. Where their bytes are does not matter."""
    first, second = (
        # A listing may have added the note of an id.
        (revision, with_notes(entry.attributes, {VERSIONED: b""}), written_ms(entry))
        for entry, revision in (one.found, other.found)
    )
    return first == second


def _noncurrent_since(version: Version, successor: Version) -> int | None:
    """Return from when the days of an older version count, or None if nothing tells that."""
    entry, newer = version.found.entry, successor.found.entry
    noted = entry.attributes.get(NONCURRENT, b"")
    if noted.isdigit():
        return max(int(noted), written_ms(newer) if successor.is_marker else 0)
    # Earlier releases noted nothing. The successor tells the time if S3 has put it at this key.
    is_put = (
        (successor.is_marker or (ETAG in newer.attributes and not newer.id))
        and not key_in(version.path[-1])[1]
        and successor.found.revision > version.found.revision
        and written_ms(newer) >= written_ms(entry)
    )
    return written_ms(newer) if is_put else None


async def _start_days(path: Path, stage: Stage) -> None:
    if found := await stage.find(path):
        await stage.change(path, with_note(found, NONCURRENT, b"%d" % stage.now_ms).entry)


async def _abort(path: Path, stage: Stage) -> None:
    await stage.remove_tree(path)


def _common_start(texts: Sequence[str]) -> str:
    first, last = min(texts), max(texts)
    return next((first[:at] for at, each in enumerate(first) if each != last[at]), first)
