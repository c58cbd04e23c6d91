"""The reference: a list of all writes, and the values that each item may have by it."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from typing import NamedTuple, TypeAlias

from quorate.errors import DiskFull, StatementFailed, Unavailable

Value: TypeAlias = int | None
"""None: absent. Each write has a number of its own, so an old value is recognized."""
COUNTER = "counter"
"""The key whose value is a sum. Increments in doubt make it a range."""
ELEMENTS = ("x", "y")
"""The keys of a merging map that are elements of a set. Their value is 1 while they are in it."""


class Thing(NamedTuple):
    """A prefix of keys, a map, a database or a top directory."""

    kind: str
    name: str

    def __str__(self) -> str:
        return f"{self.kind} {self.name!r}"


Item: TypeAlias = tuple[Thing, str]
State: TypeAlias = defaultdict[Item, frozenset[Value]]
ABSENT: frozenset[Value] = frozenset([None])


def is_element(item: Item) -> bool:
    return item[0].kind == "merging map" and item[1] in ELEMENTS


class Mark(NamedTuple):
    """A moment: the values that were possible, and the length of the list."""

    state: State
    position: int


class Ledger:
    """One writer at a time may change an item."""

    def __init__(self) -> None:
        self.writes: list[tuple[Item, frozenset[Value]]] = []
        self._certain: State = defaultdict(lambda: ABSENT)
        """One value, unless a backup or a named loss leaves a choice until the next read."""
        self._doubts: State = defaultdict(frozenset)
        """Writes without an answer. They may take effect even after later ones."""
        self._kept: State = defaultdict(frozenset)
        """Those that reads have not seen, but that may still lie on one node."""

    def possible(self, item: Item) -> frozenset[Value]:
        return self._certain[item] | self._doubts[item]

    @contextmanager
    def writing(
        self, changes: Mapping[Item, Iterable[Value]], *, atomic: bool = True
    ) -> Iterator[None]:
        """Record what the body writes. If it is `atomic`, a refusal must leave no trace."""
        new = {item: frozenset(values) for item, values in changes.items()}
        before = {item: self._doubts[item] for item in new}
        self.writes += new.items()
        self._doubts.update({item: before[item] | new[item] for item in new})
        try:
            yield
        except Unavailable, DiskFull, StatementFailed:
            if atomic:
                self._doubts.update(before)
            raise
        for item, values in new.items():
            # A removal only covers the additions that it has seen, and one in doubt may be unseen.
            self._kept[item] = self._kept[item] - ABSENT if is_element(item) else frozenset()
            self._certain[item] = values | self._kept[item]
        self._doubts.update(before)

    def replicated(self) -> None:
        """Note that all copies are equal. Each addition is then seen by the next removal."""
        for item in filter(is_element, self._kept):
            self._kept[item] = frozenset()

    def mark(self) -> Mark:
        state: State = defaultdict(lambda: ABSENT)
        state.update({item: self.possible(item) for item in (*self._certain, *self._doubts)})
        return Mark(state, len(self.writes))

    def since(self, mark: Mark) -> State:
        """Return all values that the items may have had from a moment until now."""
        state = mark.state.copy()
        for item, values in self.writes[mark.position :]:
            state[item] |= values
        return state

    def allow(self, item: Item, values: frozenset[Value]) -> None:
        """Accept further values, since a loss was named."""
        self._certain[item] |= values

    def restore(self, state: State) -> None:
        self._certain = state.copy()
        self._doubts.clear()
        self._kept.clear()

    def compare(self, item: Item, found: Value) -> None:
        """Fail unless an item may have this value."""
        possible = self.possible(item)
        if item[1] == COUNTER:
            sums = [each or 0 for each in possible]
            if min(sums) <= (found or 0) <= max(sums):
                return
        written = [set(values) for each, values in self.writes if each == item]
        assert found in possible, (
            f"{item[0]} has {found} at {item[1]!r}, not {' or '.join(sorted(map(str, possible)))}; "
            f"its last writes: {written[-6:]}"
        )

    def confirm(self, item: Item, found: Value, *, keeps_doubts: bool) -> None:
        """Note a value that was read while nobody wrote.

        Only the next write ends kept doubts. One about an addition to a set ends by `replicated`.
        """
        doubts = self._doubts.pop(item, frozenset())
        self._kept[item] |= doubts if keeps_doubts else frozenset()
        self._certain[item] = self._kept[item] | {found}
