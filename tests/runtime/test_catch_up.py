"""Entries from the disk and from memory reach a follower in their order."""

from __future__ import annotations

from collections.abc import Callable

from quorate.protocol.raft.messages import AppendRequest, Entry, Heartbeat, Message
from quorate.protocol.raft.step import SendEvicted
from quorate.runtime.host.catch_up import CatchUp

from .wal_cases import entry


def after(index: int, *entries: Entry) -> AppendRequest:
    return AppendRequest(1, index, 1, 3, 0, entries)


def test_only_later_entries_for_the_same_follower_wait_for_the_disk() -> None:
    reads: dict[tuple[int, int], Callable[[list[Entry]], None]] = {}
    sent: list[Message] = []
    catch_up = CatchUp(
        lambda first, last, done: reads.update({(first, last): done}),
        lambda _, message: sent.append(message),
    )
    catch_up.send(SendEvicted(7, after(0), 1))
    catch_up.send(SendEvicted(7, after(1), 2))
    assert catch_up.holds_back(7, after(2, entry(3)))
    assert not catch_up.holds_back(8, after(2, entry(3)))
    assert not catch_up.holds_back(7, Heartbeat(1, 0, 0))
    assert list(reads) == [(1, 1)]
    reads[1, 1]([])  # deleted meanwhile
    reads[2, 2]([entry(2)])
    assert sent == [after(1, entry(2)), after(2, entry(3))]
    assert not catch_up.holds_back(7, after(3, entry(4)))
