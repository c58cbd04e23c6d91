"""Reads and changes the names of files, which are keys of the store.

Each change is made on a `Stage`, and made again if others were faster.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable, Sequence
from contextlib import aclosing, suppress
from functools import partial
from typing import Final

import msgspec

from quorate.errors import (
    ConfigurationError,
    FileRefused,
    InvalidRequest,
    LimitExceeded,
    OutcomeUnknown,
    PathMissing,
    PermissionDenied,
    QuorateError,
    Unavailable,
)
from quorate.files.client.file_time import FileTime
from quorate.files.client.quota_accounting import Counts
from quorate.files.client.removed import TopDirectoryRemoval, batches_of
from quorate.files.client.stage import (
    HIDDEN,
    MILLISECOND,
    Directories,
    Found,
    NameCache,
    Path,
    Publish,
    RecentCache,
    Stage,
    found_in,
    shown,
)
from quorate.files.client.turns import Claim, Queues, Turn, claim_in
from quorate.files.client.versioning import keep_versions
from quorate.files.entries import (
    BINDING,
    content_of,
    copies_in,
    name_in,
)
from quorate.runtime.ports import Clock, Randomness
from quorate.store.port import Store
from quorate.store.types import (
    KeyValue,
    ReadConsistency,
)

__all__ = ["HIDDEN", "PAGE", "Found", "Path", "Publish", "Stage", "Tree", "found_in", "shown"]

PAGE: Final = 5_000
TRIES: Final = 100
"""How often a change is made again because of others, before it is given up."""
EAGER_TRIES: Final = 3
BACKOFF_SECONDS: Final = 0.002
"""Further tries wait at random, up to so much longer each, or the slowest writer would starve."""
STARVED_NS: Final = 500 * MILLISECOND
"""A change that has lost its eager tries and so much time asks other clients to wait."""
TURN_PATHS: Final = 2
"""A change of more paths than a rename has takes no turns."""


class _TooLargeError(Exception):
    """A commit was refused, but would fit if some of its new `directories` existed."""

    def __init__(self, directories: list[Path]) -> None:
        super().__init__()
        self.directories = directories


async def _commit(stage: Stage, publish: Publish | None, *, may_split: bool) -> int:
    try:
        return await stage.commit(publish)
    except LimitExceeded as error:
        if may_split and (ahead := stage.surplus_directories):
            raise _TooLargeError(ahead) from error
        raise


async def _make_all(directories: list[Path], stage: Stage) -> None:
    for path in directories:
        await stage._make_directories(path)  # noqa: SLF001  only these are no keys of S3


class Tree:
    """The names of all files of one client."""

    def __init__(self, store: Store, clock: Clock, chance: Randomness) -> None:
        self.store: Store = store
        self._clock = clock
        self._chance = chance
        self._known = NameCache(Directories(), RecentCache(clock), Counts(chance), FileTime(clock))
        self._has_own_files = False
        self._queues = Queues()
        self._starting_watches: list[asyncio.Event] = []

    @property
    def now_ms(self) -> int:
        """The time to note in new entries."""
        return self._known.time.stamp_ms

    async def read_time(self) -> None:
        """Let `now_ms` follow the servers. Each change does that first. Raises Unavailable."""
        await self._known.time.refresh(self.store)

    def wait_for_watch(self, begun: asyncio.Event) -> None:
        """Let later reads and changes wait until a watch has begun, so that it misses nothing."""
        starting = self._starting_watches
        starting[:] = [*(each for each in starting if not each.is_set()), begun]

    async def watches_begun(self) -> None:
        """Wait until all watches that were asked for have begun, or failed."""
        for begun in [*self._starting_watches]:
            await begun.wait()

    async def find(self, path: Path) -> Found | None:
        """Return what is at a path, or None."""
        await self.watches_begun()
        stage = self.stage()
        await stage.prepare([path])
        found = await stage.find(path)
        if found is None or not path:
            await self.need_own_files()
        return found

    async def need_own_files(self) -> None:
        """Raise ConfigurationError if the store has its files in an object store.

        Such a store seems to have none. So a client that finds a name never needs to ask.
        """
        if self._has_own_files:
            return
        # A user with rights on top directories gets these only if the files are on the nodes.
        with suppress(PermissionDenied):
            if (binding := await self.store.get(BINDING)) is not None:
                url = msgspec.json.decode(binding.value)["url"]
                raise ConfigurationError(
                    f"this store keeps its files in {url}: set files= or QUORATE_FILES to that "
                    "location"
                )
        self._has_own_files = True

    def key_of(self, path: Path) -> bytes:
        """Return the key of a path that was just found; empty if that is unknown."""
        return self._known.directories.key_of(path)

    def expect_new(self, path: Path) -> None:
        """Save the next change of a file its read, if the file is likely to be new."""
        # `own_copies` believes what is known of a top directory.
        if len(path) > 1 and (key := self.key_of(path)):
            self._known.recent.guess_absent(key)

    async def own_copies(self, top: Path, *, fresh: bool = False) -> int:
        """Return a top directory's own number of copies, or 0. It may be a moment old."""
        stage = self.stage()
        await stage.prepare([top], fresh=fresh)
        found = await stage.find(top)
        return 0 if found is None else copies_in(found.entry)

    async def change(
        self,
        make: Callable[[Stage], Awaitable[None]],
        paths: Sequence[Path] = (),
        publish: Publish | None = None,
    ) -> int:
        """Make changes visible together, and return the revision of their commit.

        `make` puts them on a stage. It is called again if others were faster. What leads to `paths`
        is read at once. `publish` makes the changes part of a larger commit. Raises the errors of
        both. If new directories make the commit too large, some of them appear before it, empty.
        """
        await self.watches_begun()
        try:
            return await self._change(make, paths, publish)
        except _TooLargeError as error:
            ahead = error.directories
        await self._change(partial(_make_all, ahead), ahead, None, may_split=False)
        try:
            return await self._change(make, paths, publish, may_split=False)
        except QuorateError as error:
            if not error.may_have_happened:
                await self._remove_empty(ahead)
            raise

    async def _remove_empty(self, directories: list[Path]) -> None:
        """Remove the directories that a refused change has made, unless others use them by now."""
        with suppress(QuorateError):  # the refusal is the error to see
            for path in reversed(directories):
                with suppress(FileRefused):
                    await self.change(partial(Stage.remove_directory, path=path), [path])

    async def _change(
        self,
        make: Callable[[Stage], Awaitable[None]],
        paths: Sequence[Path],
        publish: Publish | None,
        *,
        may_split: bool = True,
    ) -> int:
        # A larger commit may wait for other things, and nobody must wait behind it.
        takes_turns = publish is None and len(paths) <= TURN_PATHS
        turn = Turn(self._queues, tuple(paths) if takes_turns else ())
        try:
            stage, revision = await self._try(make, paths, publish, turn, may_split=may_split)
        except Exception:
            await self._end_claim(turn.claim)
            raise
        else:
            await self._end_claim(turn.claim)
        finally:
            turn.end()
        await self._take_rest_along(stage, revision)
        return revision

    async def _try(
        self,
        make: Callable[[Stage], Awaitable[None]],
        paths: Sequence[Path],
        publish: Publish | None,
        turn: Turn,
        *,
        may_split: bool,
    ) -> tuple[Stage, int]:
        """Make a change until it is committed. Return its stage and its revision."""
        left: set[int] = set()
        for tried in range(TRIES):
            if tried or turn.is_contested:
                await self._wait(turn, tried)
            await self.read_time()
            stage = self.stage()
            stage.left = left
            await stage.prepare(paths, fresh=tried > 0)
            revision, is_made = 0, False
            try:
                await make(stage)
                is_made = True
                if await self._gives_way(stage, turn):
                    continue
                await self._complete(stage)
                revision = await _commit(stage, publish, may_split=may_split)
            except (FileRefused, InvalidRequest, PermissionDenied) as error:
                if not stage.may_be_old:
                    await self._explain(error)
                    raise
            except QuorateError:
                raise
            except Exception:
                # The caller's own refusal may rest on old versions, too.
                if not stage.may_be_old or is_made:
                    raise
            finally:
                stage.end(revision)
            if revision:
                return stage, revision
        raise Unavailable("other clients keep changing the same directories: try again later")

    async def _explain(self, refusal: QuorateError) -> None:
        """Raise ConfigurationError if a path is missing because all files are elsewhere."""
        if isinstance(refusal, PathMissing):
            await self.need_own_files()

    async def _wait(self, turn: Turn, tried: int) -> None:
        """Wait before a try, or ask the others to wait if that has not helped."""
        await turn.queue_up()
        if tried <= 1:
            turn.losing_since = self._clock.monotonic()
        if tried <= EAGER_TRIES:
            return
        is_starved = self._clock.monotonic() - turn.losing_since >= STARVED_NS
        if is_starved and turn.paths and len(turn.paths[0]) > 1:
            turn.claim = turn.claim or Claim(turn.paths[0], self._chance.bits(64).to_bytes(8))
            with suppress(QuorateError):  # the change may still succeed, and has its own errors
                await self._change_claim(turn.claim, turn.claim.put)
        else:
            await asyncio.sleep(self._chance.uniform(0, tried * BACKOFF_SECONDS))

    async def _gives_way(self, stage: Stage, turn: Turn) -> bool:
        """Wait for a writer that has claimed one of the paths. Return whether there was one."""
        for path in turn.paths:
            key = self.key_of(path[:-1])
            claim = claim_in(stage.seen(key), path)
            if claim is not None and claim != turn.claim and claim not in turn.outwaited:
                turn.outwaited.add(claim)
                if not await claim.outwait(self.store, key):
                    await self._end_claim(claim)
                return True
        return False

    async def _end_claim(self, claim: Claim | None) -> None:
        if claim is not None:
            with suppress(QuorateError):  # the next writer removes it
                await self._change_claim(claim, claim.remove)

    async def _change_claim(self, claim: Claim, make: Callable[[Stage], Awaitable[None]]) -> None:
        await self._try(make, [claim.path[:-1]], None, Turn(self._queues, ()), may_split=False)

    async def _complete(self, stage: Stage) -> None:
        """Add to a stage what follows from its changes."""
        if stage.keeps_versions:
            await keep_versions(stage, self.pages)
        if stage.makes_a_top:
            await self.need_own_files()
        await self._take_first_along(stage)
        if stage.is_counted:
            await stage.count()

    async def _take_first_along(self, stage: Stage) -> None:
        """Let removed files follow their top directory in its own commit, as many as fit."""
        for name, departure in stage.departures.items():
            async with aclosing(batches_of(self.store, name)) as batches:
                await stage.take_along(await anext(batches, []), departure)

    async def _take_rest_along(self, done: Stage, revision: int) -> None:
        """Let those follow that did not fit, or were removed just before the commit.

        Only afterwards, so that a refused change deletes nothing.
        """

        async def take(batch: list[KeyValue], departure: TopDirectoryRemoval, stage: Stage) -> None:
            # Others may have restored or deleted some since they were listed.
            now = await asyncio.gather(*(self.store.get(each.key) for each in batch))
            stage.counting.removes = True  # their directory has moved, so no quota may stop them
            await stage.take_along([each for each in now if each is not None], departure)

        for name, departure in done.departures.items():
            try:
                async with aclosing(batches_of(self.store, name, before=revision)) as batches:
                    async for batch in batches:
                        await self.change(partial(take, batch, departure))
            except QuorateError as error:
                raise OutcomeUnknown(
                    f"/{name} was removed or renamed, but some of its removed files may still be "
                    f"under this name (`quorate files trash` lists or deletes them): {error}"
                ) from error

    async def pages(
        self,
        directory: bytes,
        *,
        after: str = HIDDEN,
        revision: int = 0,
        size: int = PAGE,
    ) -> AsyncGenerator[list[tuple[str, Found]]]:
        """Iterate over the names in a directory, in order, as they are at one moment.

        Only with `after=""` there may be a hidden one.
        """
        if not self.store.capabilities.past_revisions:
            # Such an engine gives a whole range at once, and no second page of the same moment.
            items = (await self.store.range(content_of(directory, after, 0, revision))).items
            for start in range(0, max(len(items), 1), size):
                yield [(name_in(each.key), found_in(each)) for each in items[start : start + size]]
            return
        while True:
            page = await self.store.range(
                content_of(directory, after, size, revision),
                consistency=ReadConsistency.LINEARIZABLE,
            )
            revision = revision or page.revision
            yield [(name_in(item.key), found_in(item)) for item in page.items]
            if not page.more:
                return
            after = name_in(page.items[-1].key)

    def stage(self) -> Stage:
        """Return an empty stage."""
        return Stage(self.store, self._known, self._chance)
