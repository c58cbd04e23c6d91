"""Work on very many items, in steps between which a node serves others.

Such work is a generator that yields after each step. No result may depend on the size of a step.
"""

from __future__ import annotations

from collections.abc import Generator, Iterable, Iterator
from heapq import merge
from itertools import islice
from typing import Any, TypeAlias, TypeVar

Item = TypeVar("Item")
Steps: TypeAlias = Generator[None, None, Item]

STEP_ITEMS = 5_000
"""So many keys or znodes take about ten milliseconds."""
STEPS_AT_ONCE = 4


def is_large(count: int) -> bool:
    """Return whether so many items are worth the copies that readers need during the steps."""
    return count > STEPS_AT_ONCE * STEP_ITEMS


def slices[Item](items: Iterable[Item]) -> Iterator[list[Item]]:
    """Iterate over the items of each step."""
    rest = iter(items)
    while some := list(islice(rest, STEP_ITEMS)):
        yield some


def listed[Item](items: Iterable[Item]) -> Steps[list[Item]]:
    """Return the items in a list."""
    found: list[Item] = []
    for some in slices(items):
        found += some
        yield
    return found


def in_order[Name: (str, bytes)](names: Iterable[Name]) -> Steps[list[Name]]:
    """Return the names in a sorted list."""
    runs = []
    for some in slices(names):
        runs.append(sorted(some))
        yield
    return (yield from listed(merge(*runs)))


def emptied(containers: Iterable[list[Any] | dict[Any, Any]]) -> Steps[None]:
    """Empty lists and dicts. To free a million items at once takes as long as twenty steps."""
    for container in containers:
        remove = container.pop if isinstance(container, list) else container.popitem
        while container:
            for _ in range(min(len(container), STEP_ITEMS)):
                remove()
            yield


def at_once[Item](steps: Steps[Item]) -> Item:
    """Do all steps, and return their result."""
    try:
        while True:
            next(steps)
    except StopIteration as end:
        result: Item = end.value
        return result
