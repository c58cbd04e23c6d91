"""Searches for regular expressions as Python's `re` does, in a time that grows with the text only.

`re` itself backtracks, and one pattern could stop a node for ever. So `re` only parses the pattern
and judges single characters and positions. A finite automaton, whose states are built when they are
first needed, does the rest.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from functools import lru_cache
from importlib import import_module
from typing import Any, Final, NamedTuple

PATTERN_MAX: Final = 30_000
"""How large a pattern may be: about its number of nodes, with its retries written out."""
TRANSITIONS_KEPT: Final = 100_000
"""How much of an automaton is kept, in transitions and in nodes of their states."""
WORK_MAX: Final = 5_000_000
"""How many nodes a search may visit for new states: about a second."""
END: Final = ""
LAST_NEWLINE: Final = "\n$"
"""In the place of a character: the newline at the end of a text, before which `$` matches."""
KINDS: Final = re.ASCII | re.UNICODE

_parser: Final = import_module("re._parser")
_compiler: Final = import_module("re._compiler")
_WORD: Final = re.compile(r"\w")


class Node(NamedTuple):
    """A node of the pattern. Without a test it only leads to others."""

    following: list[int]
    test: re.Pattern[str] | None = None
    consumes: bool = False


class State(dict[str, "State"]):
    """The nodes that a search has reached, after a kind of character. It maps to the next ones."""

    __slots__ = ("before", "nodes")

    def __init__(self, nodes: frozenset[int], before: str) -> None:
        self.nodes = nodes
        self.before = before


FOUND: Final = State(frozenset(), END)


class Automaton:
    """A compiled pattern, for any threads. Raises ValueError for one that it can't follow."""

    def __init__(self, pattern: str) -> None:
        self._nodes = [Node([])]  # the first one is the match
        self._built = 0
        try:
            self._count(len(pattern) // 2)
            parsed = _parser.parse(pattern)
            self._first = self._sequence(parsed, 0, parsed.state.flags)
        except (re.error, RecursionError, OverflowError, Warning) as error:
            raise ValueError(f"invalid REGEXP pattern: {error}") from None
        self._forget()

    def search(self, text: str) -> bool:
        """Return whether the pattern occurs in a text. Raises ValueError if that takes too long."""
        state, work = self._start, 0
        has_newline = text.endswith("\n")
        ending = (LAST_NEWLINE, END) if has_newline else (END,)
        for part in (text[:-1] if has_newline else text, ending):
            for character in part:
                following = state.get(character)
                if following is None:
                    following, visited = self._step(state, character)
                    state[character] = following
                    if (work := work + visited) > WORK_MAX:
                        raise ValueError("the REGEXP pattern takes too long: use a simpler one")
                if following is FOUND:
                    return True
                state = following
        return False

    def _forget(self) -> None:
        self._start = State(frozenset(), END)
        self._states: dict[tuple[frozenset[int], str], State] = {}
        self._kept = 0

    def _step(self, state: State, symbol: str) -> tuple[State, int]:
        """Return the state after a character, and how many nodes were visited for it."""
        character = symbol[:1]
        # What assertions see. Another character follows, unless this one is the last newline.
        around = state.before + character + (" " if len(symbol) == 1 else "")
        pending = [self._first, *state.nodes]
        seen: set[int] = set()
        reached: set[int] = set()
        while pending:
            number = pending.pop()
            if not number:
                return FOUND, len(seen)
            if number in seen:
                continue
            seen.add(number)
            following, test, consumes = self._nodes[number]
            if consumes and test is not None:
                reached.update(following if test.match(character) else ())
            elif test is None or test.match(around, len(state.before)):
                pending += following
        self._kept += 1 + len(reached)
        if self._kept > TRANSITIONS_KEPT:
            self._forget()
        key = frozenset(reached), _kind_of(character)
        return self._states.setdefault(key, State(*key)), len(seen) + 10

    def _sequence(self, items: Iterable[Any], following: int, flags: int) -> int:
        """Add the nodes of some parsed items that lead to a node, and return the first one."""
        self._count(1)
        for item in reversed(list(items)):
            following = self._item(item, following, flags)
        return following

    def _item(self, item: Any, following: int, flags: int) -> int:
        kind, value = item[0].name, item[1]
        if kind in ("LITERAL", "NOT_LITERAL", "ANY", "IN", "AT"):
            alone = _parser.SubPattern(_parser.State(), [item])
            return self._add(Node([following], _compiler.compile(alone, flags), kind != "AT"))
        if kind == "BRANCH":
            return self._add(Node([self._sequence(each, following, flags) for each in value[1]]))
        if kind == "SUBPATTERN":
            _, added, removed, items = value
            kept = flags & ~KINDS.value if added & KINDS else flags
            return self._sequence(items, following, (kept | added) & ~removed)
        if kind not in ("MAX_REPEAT", "MIN_REPEAT"):
            raise ValueError(
                "REGEXP does not support lookaround, backreferences, atomic groups or possessive "
                "quantifiers: combine several conditions with AND and NOT"
            )
        least, most, items = value
        first = following
        if most == _parser.MAXREPEAT:
            first = self._add(loop := Node([following]))
            loop.following.append(self._sequence(items, first, flags))
        else:
            for _ in range(most - least):
                first = self._add(Node([following, self._sequence(items, first, flags)]))
        for _ in range(least):
            first = self._sequence(items, first, flags)
        return first

    def _add(self, node: Node) -> int:
        self._count(1)
        self._nodes.append(node)
        return len(self._nodes) - 1

    def _count(self, more: int) -> None:
        self._built += more
        if self._built > PATTERN_MAX:
            raise ValueError("the REGEXP pattern is too large once its repetitions are expanded")


@lru_cache(maxsize=32)
def compiled(pattern: str) -> Automaton:
    """Return the automaton of a pattern. Raises ValueError."""
    return Automaton(pattern)


def _kind_of(character: str) -> str:
    """Return a character that no assertion can tell from this one."""
    if _WORD.match(character):
        return "a" if character.isascii() else "é"
    return "\n" if character == "\n" else " "
