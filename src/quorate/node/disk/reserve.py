"""Keeps disk space in reserve, so that data can be deleted when the disk is full.

A deletion is a write: it needs a log entry, and often a snapshot, before it frees anything. So a
node whose disk fills up gives up a file that has only held space, and counts as full until it has
that file again. While the full nodes leave no majority, all nodes refuse what adds data.
Consumer groups may go on within a small allowance, as long as the log has room to spare.

Long before that, space is getting short (`runtime/disk/free_space.py`). The node then keeps its
logs short, and tells its services to delete their dead data.

A full node that the others can do without pauses its log before that takes the freed space, too.
It needs this for the snapshot that notifies it of a deletion.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Sequence
from contextlib import closing, suppress
from typing import Final

import msgspec

from quorate.hosting.groups.groups import Groups
from quorate.hosting.host import STORE_GROUP, NodeParts
from quorate.hosting.service import Service
from quorate.kv.growth import Allowance
from quorate.kv.versions import HOSTING
from quorate.protocol.quorum import quorum_size
from quorate.protocol.raft.step import SnapshotWanted
from quorate.runtime.disk.free_space import is_getting_short
from quorate.runtime.ports import Space

RESERVE: Final = "reserve"
"""The file in the data directory. It is empty while it is given up, so a restart knows that."""
SEGMENTS: Final = 2
DISK_SHARE: Final = 6
"""The reserve is as large as two segments of the log, or a sixth of a small disk."""
LOW_SHARE: Final = 8
"""A disk is full if less than an eighth of the reserve's size is free."""
POLL_SECONDS: Final = 0.5
NOTICE_SECONDS: Final = 3.0
"""How long another node counts as full after it has said so."""
RECLAIM_SECONDS: Final = 3.0
"""How often a full node takes snapshots, so that its log and its deleted data can go."""
TIDY_SECONDS: Final = 15.0
"""How long it tries that after a deletion: a snapshot that has failed delays the next one."""

logger = logging.getLogger("quorate.node")


class DiskIsFull(msgspec.Struct, array_like=True, frozen=True, tag=95):
    """Says that the sender has given up its reserve. It is repeated while that lasts."""

    is_paused: bool
    """Whether it takes no more entries."""
    applied: int
    """Its index in the store's log. Of too many paused nodes, those that are ahead go on."""
    is_nearly_spent: bool = False
    """Whether it has room only for deletions. Earlier releases neither send nor read this."""


class Reserve:
    """The reserve of one node. It tells the journal what may still be written."""

    def __init__(self, host: NodeParts, groups: Groups, services: Sequence[Service]) -> None:
        self._host = host
        self._groups = groups
        self._services = services
        self._path = f"{host.directory}/{RESERVE}"
        self._segment_bytes: int = host.settings.segment_bytes
        self._notices: dict[int, tuple[float, DiskIsFull]] = {}
        """What other nodes have said, and until when that counts."""
        self._allowance = Allowance()
        self._wanted = 0
        self._peak = 0
        """The largest size of the store while this node was full, or another one paused."""
        self._tidy_until = 0.0
        self._reclaim_at = 0.0
        self._shorten_at = 0.0
        self._total = self._free = 0
        self._is_held = False
        self._noticed_until = 0.0
        """Until when other nodes count this one as full."""
        self._is_recovering = False
        """Whether only that keeps it full. While they refuse writes, its health must say why."""

    def open(self) -> None:
        """Find the reserve, or make the first one. It blocks, and raises OSError."""
        files = self._host.ports.files
        self._total, self._free = files.space(self._host.directory)
        if files.exists(self._path):
            with closing(files.open(self._path)) as file:
                self._wanted = file.size()
            self._is_held = self._wanted > 0
        else:
            self._allocate(min(self._size(self._total), self._free // 2))
        self._size(self._total)
        self._set_short(short=not self._is_held)
        self._host.journal.is_paused = self._is_cramped()  # until it knows the others

    def give_up(self) -> None:
        """Count as full from now on: the log has found no space."""
        self._is_recovering = False
        self._set_short(short=True)

    def admits(self, body: bytes) -> bool:
        """Return whether the reserves may take a write of the store, and count it if so."""
        host, now = self._host, asyncio.get_running_loop().time()
        is_last = self._is_nearly_spent() or self._needs_a_spent_peer()
        return self._allowance.admits(body, host.machine.history, now, only_deletions=is_last)

    def received(self, sender: int, notice: DiskIsFull) -> None:
        """Note that another node is full."""
        self._notices[sender] = asyncio.get_running_loop().time() + NOTICE_SECONDS, notice
        self._judge()
        store = self._host.group
        core = store.raft.core
        # A paused node answers no AppendRequest, so Raft does not find out that it lags.
        if notice.is_paused and core.snapshot is not None:
            is_small = core.snapshot.size < self._wanted // LOW_SHARE
            if is_small or notice.applied < core.log.base_index:
                store.step(SnapshotWanted(store.now, sender))

    async def run(self) -> None:
        """Watch the disk, give the reserve up, and take it back."""
        host, journal = self._host, self._host.journal
        # Not the thread of snapshots: one of those may be what fills the disk.
        with closing(host.ports.background("quorate-reserve")) as thread:
            while True:
                await asyncio.sleep(POLL_SECONDS)
                was_short, reusable = journal.is_short and not self._is_recovering, 0
                if was_short:
                    reusable = sum(each.status().reusable_bytes for each in self._services)
                # Other errors of this disk are for the log to find.
                with suppress(OSError):
                    if was_short and not self._is_held and not journal.disk_full:
                        await thread.run(self._take_back, reusable, journal.has_reserve)
                    else:
                        await thread.run(self._release_if_full, was_short)
                    is_full = not self._is_held or journal.disk_full
                    is_noticed = asyncio.get_running_loop().time() < self._noticed_until
                    self._is_recovering = is_noticed and not is_full
                    self._set_short(short=is_full or is_noticed)
                self._judge()
                journal.is_paused = self._is_cramped() and self._is_dispensable()
                if journal.is_short and not self._is_recovering:
                    self._while_short()
                self._follow_deletions()
                self._clean_up()

    def _size(self, total: int) -> int:
        self._wanted = max(self._wanted, min(SEGMENTS * self._segment_bytes, total // DISK_SHARE))
        return self._wanted

    def _allocate(self, size: int) -> None:
        self._is_held = False
        with suppress(OSError):
            self._host.ports.files.allocate(self._path, size)
            self._is_held = size > 0
            self._wanted = max(self._wanted, size)

    def _release_if_full(self, is_short: bool) -> None:  # noqa: FBT001  a thread's call
        self._total, self._free = self._host.ports.files.space(self._host.directory)
        if self._is_held and (is_short or self._free < self._size(self._total) // LOW_SHARE):
            self._allocate(0)
            self._free += self._wanted

    def _take_back(self, reusable: int, log_has_reserve: bool) -> None:  # noqa: FBT001  as above
        """Make the reserve again, if the disk is not full again at once."""
        self._total, self._free = self._host.ports.files.space(self._host.directory)
        size = self._size(self._total)
        free = self._free - (0 if log_has_reserve else self._segment_bytes)
        if free >= size + size // 2:
            self._allocate(size)
        elif reusable >= size // 2 and free >= size // 2:
            # Tables keep the space of deleted data for new data, so the disk never gets it back.
            self._allocate(free // 2)

    def _set_short(self, *, short: bool) -> None:
        journal, directory = self._host.journal, self._host.directory
        if short and not journal.is_short:
            logger.error("the disk of %s is full: delete data, or free some space", directory)
        elif journal.is_short and not short:
            logger.warning("the disk of %s has free space again", directory)
        journal.is_short = short
        journal.keeps_tail = journal.keeps_tail and not short
        self._judge()

    def _full_peers(self) -> dict[int, DiskIsFull]:
        now = asyncio.get_running_loop().time()
        return {node: notice for node, (until, notice) in self._notices.items() if now < until}

    def _is_cramped(self) -> bool:
        """Return whether the log has used half of what the reserve has freed."""
        journal = self._host.journal
        is_full = journal.is_short and not self._is_recovering
        return is_full and self._free + journal.room < self._wanted // 2

    def _is_nearly_spent(self) -> bool:
        """Return whether the log has begun its spare segment, too. Deletions need the rest."""
        return self._is_cramped() and not self._host.journal.has_reserve

    def _needs_a_spent_peer(self) -> bool:
        """Return whether no majority takes entries without a node that is nearly spent."""
        host, full = self._host, self._full_peers()
        if not any(each.is_nearly_spent for each in full.values()):
            return False
        out = [node for node, each in full.items() if each.is_nearly_spent or each.is_paused]
        voters = host.store.configuration.voters
        able = sum(host.peers.is_alive(node) for node in voters if node not in out)
        return able < quorum_size(len(voters))

    def _is_dispensable(self) -> bool:
        """Return whether the other voters are a majority that takes entries."""
        host = self._host
        own, voters = (host.group.applied_index, host.node_id), host.store.configuration.voters
        paused = [
            node
            for node, notice in self._full_peers().items()
            if notice.is_paused and (not host.journal.is_paused or (notice.applied, node) < own)
        ]
        others = [node for node in voters if node != host.node_id and node not in paused]
        return sum(map(host.peers.is_alive, others)) >= quorum_size(len(voters))

    def _follow_deletions(self) -> None:
        """After a large deletion, replace the log by a snapshot, also if the disk has space again.

        That frees the old snapshot, and a paused node gets the small new one.
        """
        host, size = self._host, self._host.machine.size_bytes
        journal, now = host.journal, asyncio.get_running_loop().time()
        if size < self._peak // 2:
            self._peak, self._tidy_until = size, now + TIDY_SECONDS
        if journal.is_short or any(each.is_paused for each in self._full_peers().values()):
            self._peak = max(self._peak, size)
        journal.keeps_tail = not journal.is_short and now >= self._tidy_until
        if self._reclaim_at <= now < self._tidy_until:
            self._reclaim_at = now + RECLAIM_SECONDS
            journal.reclaim(but=[group for group in journal.on_pinned if group != STORE_GROUP])

    def _clean_up(self) -> None:
        """Tell all parts whether space is getting short, and shorten the logs while it is."""
        journal, now = self._host.journal, asyncio.get_running_loop().time()
        space = Space(self._total, self._free)
        journal.is_getting_short = journal.is_short or is_getting_short(space)
        if journal.is_getting_short and now >= self._shorten_at:
            self._shorten_at = now + RECLAIM_SECONDS
            for each in (journal, *self._groups.own_journals()):
                each.shorten(self._free)

    def _with_space(self) -> list[int]:
        """Return the voters that are not known to be full."""
        host, full = self._host, list(self._full_peers())
        full += [host.node_id] if host.journal.is_short else []
        return [node for node in host.store.configuration.voters if node not in full]

    def _judge(self) -> None:
        voters, roomy = self._host.store.configuration.voters, self._with_space()
        alive = sum(map(self._host.peers.is_alive, roomy))
        self._host.journal.refuses_growth = len(roomy) < len(voters) and (
            alive < quorum_size(len(voters))
        )
        if not self._host.journal.refuses_growth:
            self._allowance = Allowance()

    def _while_short(self) -> None:
        host, now = self._host, asyncio.get_running_loop().time()
        is_paused = host.journal.is_paused or host.journal.disk_full
        notice = DiskIsFull(is_paused, host.group.applied_index, self._is_nearly_spent())
        for node in host.store.configuration.identifiers:
            if node != host.node_id and host.peers.version(node, HOSTING):
                host.post(node, notice)
                self._noticed_until = now + NOTICE_SECONDS
        if now < self._reclaim_at:
            return
        self._reclaim_at = now + RECLAIM_SECONDS
        roomy = list(filter(host.peers.is_alive, self._with_space()))
        if roomy and not host.journal.refuses_growth:
            if host.store.leads:
                host.group.transfer(roomy[0])
            self._groups.on_disk_full()
        # A snapshot that can't fit would take the last space from deletions while it tries.
        host.journal.reclaim(but=() if host.machine.size_bytes < self._free else (STORE_GROUP,))
