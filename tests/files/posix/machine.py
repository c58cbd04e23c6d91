"""Makes the same calls on mounts and in a local directory, one after the other, and compares."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from pathlib import Path
from random import Random

from tests.files.posix.calls import OK, Call, Process
from tests.files.posix.differences import is_avoided, is_refused
from tests.files.posix.grammar import Grammar
from tests.files.posix.looking import Observer, next_tick, nodes_in, unlike

SLOTS = 3
HISTORY = 12


class Machine:
    """`mounted` is one directory, on one mount or on two.

    On one mount, files stay open from step to step. On two, a file is closed before the other
    mount gets a call, since bytes only appear there by then.
    """

    def __init__(self, local: Path, mounted: Sequence[Path], seed: int) -> None:
        self._chance = Random(seed)
        self._local = Process(local)
        self._mounts = [Process(each) for each in mounted]
        self._observers = [Observer(each, len(mounted)) for each in (self._local, *self._mounts)]
        self._history: list[str] = []

    def run(self, steps: int) -> None:
        try:
            for observer in self._observers:
                observer.look(0)
            for _ in range(steps):
                self._step()
        finally:
            for process in (self._local, *self._mounts):
                process.close_all()

    def _step(self) -> None:
        """Make a few calls with no look between them, which would renew what is cached."""
        since, grammar = next_tick(), Grammar(self._chance, nodes_in(self._local.root), 0.8)
        for _ in range(self._chance.choice((1, 1, 2, 4))):
            mount = self._chance.randrange(len(self._mounts))
            for call in self._calls(grammar):
                self._make(call, mount)
        local, *mounted = (each.look(since) for each in self._observers)
        for each in mounted:
            self._expect(unlike(each, local))

    def _calls(self, grammar: Grammar) -> Iterator[Call]:
        chance, slots = self._chance, self._local.slots
        slot = chance.randrange(SLOTS)
        if chance.random() < 0.55:
            yield grammar.by_path()
        elif slot in slots:
            yield grammar.call("close", slot) if chance.random() < 0.35 else grammar.by_slot(slot)
        else:
            yield (opening := grammar.call("open", slot))
            for _ in range(chance.randrange(3) if slot in slots else 0):
                yield grammar.by_slot(slot)._replace(user=opening.user)
            if slot in slots and (len(self._mounts) > 1 or chance.random() < 0.3):
                yield grammar.call("close", slot)

    def _make(self, call: Call, mount: int) -> None:
        if is_avoided(call, self._local.mode_of(call.arguments[0])):
            return
        outcome = self._mounts[mount].run(call)
        self._history.append(f"mount {mount}: {call}: {outcome.error}")
        if is_refused(call, outcome.error):
            return
        if (local := self._local.run(call)) != outcome:
            shown = [each.value if each.error == OK else each.error for each in (outcome, local)]
            self._expect([f"{call.name}: {shown[0]!r:.60} on the mount, {shown[1]!r:.60} locally"])

    def _expect(self, differences: list[str]) -> None:
        calls = [f"after {len(self._history)} calls, the last of which were:"]
        assert not differences, "\n".join([*differences, *calls, *self._history[-HISTORY:]])
