"""Locks and the other recipes: who holds what, since when, and who waits."""

from __future__ import annotations

from collections import Counter
from typing import Any, ClassVar, Final

import msgspec

from quorate.client.async_client import AsyncClient
from quorate.errors import InvalidRequest
from quorate.gateways.console.calls import Call
from quorate.gateways.console.readable import readable_ranges
from quorate.node.monitoring.timeline import Timeline
from quorate.recipes.claim import claimant_of
from quorate.recipes.uses import use_of
from quorate.store.compare import create_revision
from quorate.store.types import (
    Content,
    Delete,
    Get,
    KeyValue,
    Range,
    ReadConsistency,
    prefix_end,
)

KEYS_MAX: Final = 100_000
"""How many keys are looked at for a list of recipes."""
SHOWN_MAX: Final = 200
CLAIMS: Final = ("lock", "read-write lock", "semaphore")
"""The kinds whose clients stand in a queue, in the order of their keys' creation."""


class Recipe(msgspec.Struct):
    """What is known of a recipe by its keys."""

    name: str
    kind: str
    clients: list[KeyValue]
    """The keys of those who hold it or wait, the first to come first; for queues: none."""
    elements: Counter[str]
    """The elements of a queue by their state."""


class Listing(msgspec.Struct, frozen=True):
    """All recipes with a prefix."""

    recipes: list[Recipe]
    is_whole: bool


class ListRecipes(Call, frozen=True):
    """Return the recipes whose names begin with a prefix, and who holds each."""

    prefix: str = ""
    start: int = 0
    fresh: ClassVar[float] = 1.0

    async def run(self, client: AsyncClient, timeline: Timeline) -> Any:
        """Return up to 200 recipes from number `start` on, and how many there are."""
        listing = await _look(client, self.prefix)
        start = max(self.start, 0)
        shown = listing.recipes[start : start + SHOWN_MAX]
        firsts = [Get(each.clients[0].key) for each in shown if each.clients]
        found = (await client.kv.commit(then=firsts)).results if firsts else ()
        holders = {each.key: each for each in found if isinstance(each, KeyValue)}
        return {
            "recipes": [_row(each, holders, timeline) for each in shown],
            "count": len(listing.recipes),
            "whole": listing.is_whole,
        }


class ShowRecipe(Call, frozen=True):
    """Return who holds a recipe and who waits, or its value."""

    name: str
    kind: str

    async def run(self, client: AsyncClient, timeline: Timeline) -> Any:
        """Return the clients in the order in which they came, elements set aside, or the value."""
        if self.kind == "queue":
            failed = await client.queue(self.name).failed()
            return {"failed": [{"id": each.id, "value": each.value} for each in failed[:SHOWN_MAX]]}
        start = f"{self.name}/".encode()
        page = await client.kv.query(Range(start, prefix_end(start)))
        found = [each for each in page.items if _belongs(each, self.name, self.kind)]
        found.sort(key=lambda each: each.create_revision)
        return {
            "clients": [
                {
                    "client": claimant_of(each).client,
                    "key": each.key,
                    "token": each.create_revision,
                    "since": timeline.time_of(each.create_revision),
                    "lease": f"{each.lease:x}" if each.lease else "",
                }
                for each in found[:SHOWN_MAX]
            ],
            "count": len(found),
        }


class EndHold(Call, frozen=True):
    """Take a lock, a place in its queue or a membership away from a client."""

    key: bytes
    token: int

    async def run(self, client: AsyncClient, timeline: Timeline) -> Any:  # noqa: ARG002  for others
        """Return whether the client still had it. Its program learns that it has lost the lock."""
        result = await client.kv.commit(
            when=[create_revision(self.key) == self.token], then=[Delete(self.key)]
        )
        return {"ended": result.succeeded}


class DecideElement(Call, frozen=True):
    """Put an element that was set aside back into its queue, or delete it."""

    queue: str
    element: str
    action: str

    async def run(self, client: AsyncClient, timeline: Timeline) -> Any:  # noqa: ARG002  for others
        """Return whether it was still there. Raises InvalidRequest."""
        queue = client.queue(self.queue)
        acts = {"retry": queue.retry, "drop": queue.delete}
        if self.action not in acts:
            raise InvalidRequest(f"an element can be retried or dropped, not {self.action!r}")
        return {"ended": await acts[self.action](self.element)}


async def _look(client: AsyncClient, prefix: str) -> Listing:
    recipes: dict[tuple[str, str], Recipe] = {}
    ranges = await readable_ranges(client, prefix.encode())
    looked = 0
    while ranges and looked < KEYS_MAX:
        start, end = ranges.pop(0)
        query = Range(start, end, content=Content.KEYS)
        # The page may be some ms behind, but the leader has no work with it.
        page = await client.kv.query(query, consistency=ReadConsistency.STALE)
        for item in page.items:
            if (use := use_of(item)) is None:
                continue
            recipe = recipes.setdefault(
                (use.name, use.kind), Recipe(use.name, use.kind, [], Counter())
            )
            if use.part:
                recipe.elements[use.part] += 1
            else:
                recipe.clients.append(item)
        looked += len(page.items)
        if page.more:
            ranges.insert(0, (page.items[-1].key + b"\0", end))
    for recipe in recipes.values():
        recipe.clients.sort(key=lambda each: each.create_revision)
    return Listing([recipes[key] for key in sorted(recipes)], not ranges)


def _row(recipe: Recipe, holders: dict[bytes, KeyValue], timeline: Timeline) -> dict[str, Any]:
    row: dict[str, Any] = {"name": recipe.name, "kind": recipe.kind}
    if recipe.kind == "queue":
        return {**row, **recipe.elements}
    first = recipe.clients[0]
    found = holders.get(first.key, first)
    return {
        **row,
        "clients": len(recipe.clients),
        "value": found.value[:200],
        "token": first.create_revision,
        "since": timeline.time_of(first.create_revision),
    }


def _belongs(item: KeyValue, name: str, kind: str) -> bool:
    use = use_of(item)
    return use is not None and (use.name, use.kind) == (name, kind)
