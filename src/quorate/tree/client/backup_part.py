"""The znodes in a backup: one state of the tree, without sessions and ephemerals."""

from __future__ import annotations

from contextlib import suppress
from typing import Final

import msgspec

from quorate.backup.blocks import decoder_of
from quorate.backup.manifest import Item
from quorate.backup.part import UNREADABLE, Part, Restoring, Saving, Selection
from quorate.backup.records import RecordWriter
from quorate.errors import InvalidRequest, UnsupportedByEngine
from quorate.tree.client.router import TreeRouter
from quorate.tree.client.znodes import check_path, first_in_use
from quorate.tree.requests import Subtree
from quorate.tree.znodes import BUILT_IN, ROOT, Znode, ancestors_of


class SavedTree(msgspec.Struct, frozen=True):
    """The note of the only item, whose records are paths, each with its znode."""

    zxid: int


_decode_note: Final = decoder_of(SavedTree)
_decode_block: Final = decoder_of(Subtree)


class Tree(Part):
    """All persistent znodes. No transaction spans them and other data, so they need no `fixing`."""

    name = "znodes"
    has_whole_items = True

    def __init__(self, router: TreeRouter) -> None:
        self._router = router

    async def save(self, saving: Saving) -> list[Item]:
        """Save the tree as it is now."""
        try:
            return await self._save(saving)
        except UnsupportedByEngine:  # the nodes run an earlier release
            return []
        except UNREADABLE as error:
            saving.miss("the znodes", error)
            return []

    async def _save(self, saving: Saving) -> list[Item]:
        writer, count, done = RecordWriter(saving.blocks), 0, 0
        async with self._router.snapshot() as snapshot:
            if snapshot is None:
                return []
            async for page in snapshot.pages():
                for path, znode in page:
                    await writer.add((path, znode))
                    count += (path or ROOT) not in BUILT_IN
                    done += len(path) + len(znode.data or b"")
                saving.on_progress(self.name, done, 0)
        note = msgspec.msgpack.encode(SavedTree(snapshot.zxid))
        return [msgspec.structs.replace(await writer.finish(ROOT.encode(), note), count=count)]

    async def existing(self) -> str:
        """Name a znode."""
        with suppress(UnsupportedByEngine):
            if path := await first_in_use(self._router, ROOT):
                return f"the znode {path!r}"
        return ""

    async def restore(self, restoring: Restoring) -> None:
        """Restore the tree. It replaces that of an interrupted try."""
        for item in restoring.items:
            await self._load(restoring, item, ROOT, ROOT, replace=True)

    async def restore_one(self, restoring: Restoring, selection: Selection) -> None:
        """Restore one znode with all below it, in one transaction."""
        source = selection.name.decode(errors="replace")
        target = selection.target.decode(errors="replace")
        check_path(source)
        check_path(target)
        if not restoring.items:
            raise _not_saved(source)
        if not selection.replace and (found := await first_in_use(self._router, target)):
            raise InvalidRequest(
                f"the cluster already has the znode {found!r}: replace it, or restore under "
                "another path"
            )
        await self._load(restoring, restoring.items[0], source, target, replace=selection.replace)

    async def _load(
        self, restoring: Restoring, item: Item, source: str, target: str, *, replace: bool
    ) -> None:
        load, top, done, is_found = self._router.load(), source.removesuffix("/"), 0, False
        above = dict.fromkeys(ancestors_of(source), Znode())
        await restoring.fence.check()
        async for block in restoring.blocks.content(item):
            for path, znode in _decode_block(block):
                if path == top or path.startswith(f"{top}/"):
                    is_found = True
                    await load.add(path.removeprefix(top), znode)
                elif (path or ROOT) in above:
                    above[path or ROOT] = znode
            done += len(block)
            restoring.on_progress(self.name, min(done, item.size_bytes), item.size_bytes)
        if not is_found:
            raise _not_saved(source)
        await restoring.fence.check()
        zxid = _decode_note(item.note).zxid
        await load.publish(target, replace=replace, zxid=zxid, above=list(above.values()))


def _not_saved(path: str) -> InvalidRequest:
    return InvalidRequest(f"the backup has no znode {path!r}")
