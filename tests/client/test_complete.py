"""The blocking client is complete: nothing on it is async, and every wait takes a timeout.

The first tests walk over all public names that a program can reach from `Client`.
"""

from __future__ import annotations

import asyncio
import collections.abc
import inspect
import re
import sys
import typing
from collections.abc import Callable, Iterator
from functools import cache
from typing import Any, NamedTuple

import pytest

import quorate
from quorate.runtime.interpreter.signatures import hints_of
from quorate.transactions import Plan

INTERNAL = {
    "Hold.lease": "the lease that a client's holds share",
    "Message.assignment": "how a transaction consumes the message",
    "View.take": "how the client tells the view of a change",
    "SyncFileWriter.wanted": "what the writer tells the directory tree",
}
"""Attributes that only Quorate uses. The walk does not enter them."""
BOUNDED = {
    *("SyncProducer.flush", "SyncProducer.close", "SyncProducer.send"),
    *("SyncFileWriter.finish", "SyncFileEditor.finish"),
}
"""They wait only for answers to requests, which the client's own timeout limits."""
WAITING_NAME = re.compile(r"wait.*|acquire|take|enter|leave|watch|changes|observe|work|result")
WAITING_WORDS = re.compile(r"^Wait|\bWaits\b|\bblocks? until|until cancelled|\bforever\b")
ASYNC = (
    collections.abc.Awaitable,
    collections.abc.AsyncIterable,
    typing.AsyncContextManager,
    asyncio.Event,
)


class Name(NamedTuple):
    path: str
    function: Callable[..., Any] | None
    kinds: list[type]
    """The classes in the type that it has, returns or yields."""


def classes_in(hint: Any) -> Iterator[type]:
    if isinstance(origin := typing.get_origin(hint) or hint, type):
        yield origin
    for each in hint if isinstance(hint, list) else typing.get_args(hint):
        yield from classes_in(each)


def attributes_of(cls: type) -> dict[str, Any]:
    """Return the types of the public attributes: of fields, and of what `__init__` sets."""
    scope = vars(sys.modules[cls.__module__])
    texts = dict(inspect.get_annotations(cls))
    initialize = inspect.unwrap(vars(cls).get("__init__", len))
    if inspect.isfunction(initialize) and initialize.__code__.co_filename.endswith(".py"):
        source = inspect.getsource(initialize)
        given = initialize.__annotations__
        for name, kind, value in re.findall(r"self\.(\w+)(?:: (.+?))? = (\w*)", source):
            texts.setdefault(name, kind or given.get(value, "object"))
    texts = {name: getattr(text, "__forward_arg__", text) for name, text in texts.items()}
    return {
        name: eval(text, scope) if isinstance(text, str) else text
        for name, text in texts.items()
        if not name.startswith("_")
    }


def names_of(cls: type) -> Iterator[Name]:
    for name, hint in attributes_of(cls).items():
        yield Name(f"{cls.__name__}.{name}", None, list(classes_in(hint)))
    for name, member in vars(cls).items():
        function = inspect.unwrap(getattr(member, "fget", getattr(member, "__func__", member)))
        is_public = not name.startswith("_") or re.fullmatch(
            r"__(a?(enter|iter|next)|await)__", name
        )
        if is_public and inspect.isfunction(function):
            returned = hints_of(function, unknown=list).get("return")
            yield Name(f"{cls.__name__}.{name}", function, list(classes_in(returned)))


@cache
def reachable(start: type) -> list[Name]:
    found: list[Name] = []
    seen: set[type] = set()
    waiting = [start]
    while waiting:
        if (cls := waiting.pop()) in seen:
            continue
        seen.add(cls)
        ours = [each for each in reversed(cls.__mro__) if each.__module__.startswith("quorate.")]
        # A subclass replaces what its bases have of the same name.
        by_name = {each.path.partition(".")[2]: each for base in ours for each in names_of(base)}
        names = [each for each in by_name.values() if each.path not in INTERNAL]
        found += names
        waiting += [kind for each in names for kind in each.kinds]
    return found


def is_async(name: Name) -> bool:
    return (
        inspect.iscoroutinefunction(name.function)
        or inspect.isasyncgenfunction(name.function)
        or any(issubclass(kind, ASYNC) for kind in name.kinds)
    )


def waits_without_limit(name: Name) -> bool:
    if name.function is None:
        return False
    parameters = inspect.signature(name.function).parameters
    waits = (
        WAITING_NAME.fullmatch(name.function.__name__)
        or WAITING_WORDS.search(name.function.__doc__ or "")
        or "wait" in parameters
    )
    return bool(waits) and "timeout" not in parameters


@pytest.mark.slow
def test_the_walk_reaches_what_is_returned_yielded_and_kept_in_attributes() -> None:
    paths = {each.path for each in reachable(quorate.Client)}
    assert {"KV.get", "SyncProducer.send", "Message.value", "SyncFileEditor.read"} <= paths
    assert any(map(is_async, reachable(quorate.AsyncClient)))


@pytest.mark.slow
def test_nothing_that_the_blocking_client_gives_is_async() -> None:
    assert {each.path for each in reachable(quorate.Client) if is_async(each)} == set()


@pytest.mark.slow
def test_every_wait_takes_a_timeout() -> None:
    found = {each.path for each in reachable(quorate.Client) if waits_without_limit(each)}
    assert found - BOUNDED == set()


@pytest.mark.slow
def test_a_consumer_ends_after_its_timeout_and_its_group_goes_on_from_there() -> None:
    async def main() -> list[bytes]:
        async with quorate.AsyncClient("memory:") as client:
            topic = client.topic("orders")
            assert [each async for each in topic.consume(group="a", timeout=0.01)] == []
            assert [each async for each in topic.batches(timeout=0.01)] == []
            await topic.send(b"first")
            return [each.value async for each in topic.consume(group="a", wait=False)]

    assert asyncio.run(main()) == [b"first"]


@pytest.mark.slow
def test_work_without_an_end_returns_after_its_timeout() -> None:
    with quorate.Client("memory:") as client:
        client.topic("orders").work(print, group="a", timeout=0.01)
        client.transactions.work(timeout=0.01)
        client.database("shop").execute("CREATE TABLE orders (id INTEGER PRIMARY KEY)")
        client.topic("orders").follow(client.database("shop"), "orders", timeout=0.01)
        assert list(client.topic("empty").consume(timeout=0.01)) == []
        assert list(client.topic("empty").batches(timeout=0.01)) == []


async def never() -> None:
    await asyncio.Event().wait()


@pytest.mark.slow
def test_the_wait_for_a_plan_ends_after_its_timeout() -> None:
    plan = Plan()
    plan.step(never)
    with quorate.Client("memory:") as client, pytest.raises(TimeoutError, match="plan"):
        client.transactions.run(plan, timeout=0.01)
