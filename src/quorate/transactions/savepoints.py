"""Ties what a transaction is asked to do to the savepoints that are open meanwhile.

A message or a key is like a row on the connections that its caller uses: it is rolled back with
their savepoints. It does no I/O: connections and sessions report what they do.
"""

from __future__ import annotations

import weakref
from collections.abc import Callable, Hashable, Iterable
from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import Final

ATTRIBUTE: Final = "quorate_savepoints"

_used: Final[ContextVar[tuple[weakref.ref[Savepoint], ...]]] = ContextVar(
    "quorate.transactions.savepoints", default=()
)
"""Those that this task or thread has begun, or inside of which it was started."""


@dataclass
class _Effect:
    is_rolled_back: bool = False


@dataclass(eq=False)
class Savepoint:
    """An open savepoint, with what is cancelled if it is rolled back."""

    name: Hashable
    is_unit: Callable[[], bool]
    on_rollback: Callable[[], None] | None
    effects: list[_Effect] = field(default_factory=list)


class Savepoints:
    """The open savepoints of one connection or session. Unknown names are ignored."""

    def __init__(self) -> None:
        self.open: list[Savepoint] = []
        self.on_begin: Callable[[], Callable[[], None]] | None = None
        """Called for each new savepoint. It returns what to call when that is rolled back."""

    def begin(self, name: Hashable, is_unit: Callable[[], bool] = lambda: True) -> None:
        """Note a savepoint, or a local transaction.

        A mere read may begin the latter, so it takes effects along only while `is_unit` says so.
        """
        self.open.append(Savepoint(name, is_unit, self.on_begin() if self.on_begin else None))
        _used.set((*(each for each in _used.get() if each()), weakref.ref(self.open[-1])))

    def release(self, name: Hashable) -> None:
        """End a savepoint and all later ones. The one around them gets their effects."""
        ended = self._take(name)
        if self.open:
            self.open[-1].effects += (effect for each in ended for effect in each.effects)

    def roll_back_to(self, name: Hashable) -> None:
        """Roll back the effects since a savepoint, which stays open."""
        if ended := self._take(name):
            self.open.append(ended[0])
            if ended[0].on_rollback is not None:
                ended[0].on_rollback()
        for each in ended:
            for effect in each.effects:
                effect.is_rolled_back = True
            each.effects = []

    def note(self, verb: str, name: str) -> None:
        """Note a statement that begins with SAVEPOINT, RELEASE or ROLLBACK."""
        actions = {"SAVEPOINT": self.begin, "RELEASE": self.release, "ROLLBACK": self.roll_back_to}
        actions[verb](name)

    def _take(self, name: Hashable) -> list[Savepoint]:
        for index in reversed(range(len(self.open))):
            if self.open[index].name == name:
                self.open, ended = self.open[:index], self.open[index:]
                return ended
        return []


def savepoints_of(holder: object) -> Savepoints:
    """Return the savepoints of a blocking connection or session."""
    found: Savepoints = vars(holder).get(ATTRIBUTE) or vars(holder).setdefault(
        ATTRIBUTE, Savepoints()
    )
    return found


def around_caller(savepoints: Savepoints) -> list[Savepoint]:
    """Return the open savepoints that the caller has begun, or inside of which it was started."""
    return [each for each in savepoints.open if weakref.ref(each) in _used.get()]


class Effects:
    """What one transaction was asked to do inside of savepoints."""

    def __init__(self, of_caller: Callable[[], Iterable[Savepoint]]) -> None:
        self._of_caller = of_caller
        self._tied: list[tuple[_Effect, Callable[[], object]]] = []

    def tie(self, cancel: Callable[[], object]) -> None:
        """Let `cancel_rolled_back` call a function if a savepoint of the caller is rolled back."""
        if innermost := [each for each in self._of_caller() if each.is_unit()]:
            effect = _Effect()
            self._tied.append((effect, cancel))
            for savepoint in innermost:
                savepoint.effects.append(effect)

    def cancel_rolled_back(self) -> None:
        """Cancel what was rolled back since the last call, the latest first."""
        for index in reversed(range(len(self._tied))):
            if self._tied[index][0].is_rolled_back:
                self._tied.pop(index)[1]()
