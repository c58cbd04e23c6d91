"""Another thread may read a view between any two steps of its update, and the reverse."""

from __future__ import annotations

import sys
from collections.abc import Callable
from itertools import count
from types import FrameType
from typing import Any

from quorate.recipes.groups import ChangeKind, Member, MemberChange, View
from quorate.recipes.registry import Document, InstanceView
from quorate.runtime.real.ports import RealClock, RealRandomness


def interleaved(main: Callable[[], object], other: Callable[[], object]) -> None:
    """Run `main`, and `other` before each of its lines, where threads could switch."""

    def trace(_frame: FrameType, _event: str, _argument: object) -> Any:
        other()
        return trace

    before = sys.gettrace()
    sys.settrace(trace)
    try:
        main()
    finally:
        sys.settrace(before)


def test_members_can_be_read_while_they_leave() -> None:
    view, numbers = View(), count()
    for number in range(100):
        view.take(MemberChange(ChangeKind.JOINED, Member(f"{number:02}", b"")))

    def leave() -> None:
        view.take(MemberChange(ChangeKind.LEFT, Member(f"{99 - next(numbers):02}", b"")))

    seen: list[Member] = []
    interleaved(lambda: seen.extend(view.members), leave)
    assert seen[0].id == "00"


def test_an_instance_that_changes_is_never_missing() -> None:
    view = InstanceView("api", RealClock(), RealRandomness())
    view.follow(MemberChange(ChangeKind.JOINED, Member("a", Document("host:1").encoded())))
    change = MemberChange(ChangeKind.CHANGED, Member("a", Document("host:1", weight=2).encoded()))
    counts: set[int] = set()
    interleaved(lambda: view.follow(change), lambda: counts.add(len(view.instances)))
    assert counts == {1}
