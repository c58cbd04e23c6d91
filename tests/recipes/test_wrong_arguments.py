"""A wrong argument is refused at the call, whatever the method, in both faces of the client."""

from __future__ import annotations

import asyncio
import inspect
import types
import typing
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any

import pytest
from tests.conformance.cluster import Cluster
from tests.shared_servers import SharedServers

import quorate
from quorate.errors import InvalidRequest
from quorate.store.arguments import checked, hints_of

WRONG: dict[Any, tuple[object, ...]] = {
    str: (5, 1.5, ["a"]),
    bytes: (5, 1.5, ["a"]),
    int: ("3", 2.5, float("nan"), [1]),
    float: ("3", float("nan"), float("inf"), [1]),
    bool: ("no", "false", "0"),
    quorate.ReadConsistency: ("stale", 7),
    quorate.WatchDetail: ("previous", 7),
}
"""Values that are wrong for a type. For unions, only those that no part takes."""
TAKE_NONE = {types.NoneType, bool, quorate.ReadConsistency, quorate.WatchDetail}
MADE: dict[str, tuple[Any, ...]] = {
    "lock": ("a",),
    "reentrant_lock": ("a",),
    "semaphore": ("a", 1),
    "read_lock": ("a",),
    "write_lock": ("a",),
    "election": ("a",),
    "counter": ("a",),
    "sequence": ("a",),
    "latch": ("a", 1),
    "barrier": ("a",),
    "double_barrier": ("a", 1),
    "queue": ("a",),
    "group": ("a",),
    "registry": ("a",),
    "rate_limiter": ("a", 1.0),
    "config": ("a", 0),
    "map": ("a",),
    "merging_map": ("a",),
}
"""What a client makes, with valid arguments."""
GIVEN: dict[str, Any] = {"address": "127.0.0.1:80", "function": "a:b", "keys": (), "items": {}}
"""Valid values where a parameter's type does not say enough."""
UNCHECKED = {"default", "expected", "new", "key", "value"}
"""Parameters of maps and configurations that have any type; their codecs check them."""


def wrong_values(hint: Any) -> list[object]:
    union = typing.get_origin(hint) in (typing.Union, types.UnionType)
    kinds = set(typing.get_args(hint)) if union else {hint}
    if not kinds - {types.NoneType} or not kinds - {types.NoneType} <= WRONG.keys():
        return []
    wrong: list[object] = [] if kinds & TAKE_NONE else [None]
    for kind in kinds - {types.NoneType}:
        others = kinds - {kind, types.NoneType}
        wrong += [each for each in WRONG[kind] if all(each in WRONG[other] for other in others)]
    return wrong


def valid_value(name: str, hint: Any) -> object:
    if name in GIVEN:
        return GIVEN[name]
    options = typing.get_args(hint) or (hint,)
    for kind, value in ((str, "a"), (bytes, b"a"), (int, 1), (float, 1.0)):
        if kind in options:
            return value
    return None


def wrong_calls(thing: Any) -> Iterator[tuple[str, Callable[[], Any]]]:
    """Give each method with one wrong argument, and what the call is."""
    for name, _ in inspect.getmembers(type(thing), inspect.isfunction):
        if name.startswith("_") or name == "close":
            continue
        method = getattr(thing, name)
        plain = inspect.unwrap(method.__func__)
        hints = hints_of(plain)
        parameters = list(inspect.signature(method).parameters.values())
        for wanted in parameters:
            if wanted.kind is wanted.VAR_POSITIONAL or wanted.name in UNCHECKED:
                continue
            for wrong in wrong_values(hints.get(wanted.name)):
                arguments: dict[str, object] = {
                    each.name: valid_value(each.name, hints.get(each.name))
                    for each in parameters
                    if each.default is each.empty and each.kind is not each.VAR_POSITIONAL
                }
                arguments[wanted.name] = wrong
                called = f"{type(thing).__name__}.{name}({wanted.name}={wrong!r})"
                yield called, partial(method, **arguments)


async def run(call: Callable[[], Any]) -> object:
    """Call an async method, and use what it returns."""
    made = call()
    if inspect.isawaitable(made):
        return await made
    if hasattr(made, "__aenter__"):
        async with made:
            return None
    return await anext(made) if hasattr(made, "__anext__") else made


async def accepted_by(url: str, name: str) -> list[str]:
    """Return the wrong calls of the async client that raise no InvalidRequest."""
    accepted = []
    async with quorate.AsyncClient(url) as client:
        for called, call in wrong_calls(thing_of(client, name)):
            try:
                async with asyncio.timeout(5):
                    await run(call)
            except InvalidRequest:
                continue
            except Exception as error:  # noqa: BLE001  any other one is the mistake
                accepted.append(f"{called}: {error!r}")
            else:
                accepted.append(called)
    return accepted


def accepted_by_blocking(url: str, name: str) -> list[str]:
    """Return the wrong calls of the blocking client that raise no InvalidRequest."""
    accepted = []
    with quorate.Client(url) as client:
        for called, call in wrong_calls(thing_of(client, name)):
            try:
                made = call()
                if hasattr(made, "__enter__"):
                    with made:
                        pass
            except InvalidRequest:
                continue
            except Exception as error:  # noqa: BLE001  any other one is the mistake
                accepted.append(f"{called}: {error!r}")
            else:
                accepted.append(called)
    return accepted


@pytest.mark.parametrize("name", ["client", "kv", "accounts", *MADE])
def test_a_wrong_argument_is_refused_at_the_call(name: str, shared_servers: SharedServers) -> None:
    url = shared_servers.cluster() if name == "accounts" else "memory:"
    assert asyncio.run(accepted_by(url, name)) == []
    assert accepted_by_blocking(url, name) == []


@pytest.mark.slow
def test_a_flag_counts_by_its_truth_and_a_choice_by_its_number() -> None:
    """A node that gets 1 for True closes the connection, which all calls share."""

    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            for yes in (1, "yes"):
                await client.znodes.put("/parent/child", b"")
                with pytest.raises(InvalidRequest, match="children"):
                    await client.znodes.delete("/parent", recursive=None)
                await client.znodes.delete("/parent", recursive=yes)
                assert await client.znodes.get("/parent") is None
            execute = client.database("shop").execute
            await execute("CREATE TABLE t(x)")
            for consistency in (None, 0, True):
                assert (await execute("SELECT 1", consistency=consistency)).scalar() == 1
            with pytest.raises(InvalidRequest, match="ReadConsistency, not 'stale'"):
                await execute("SELECT 1", consistency="stale")

    Cluster(1).run(test)


@checked
class Caller:
    def call(self, _: Callable[..., Any], *arguments: object, undo: str | None = None) -> object:
        return arguments, undo


def test_any_number_of_unchecked_arguments_may_stand_before_a_named_one() -> None:
    assert Caller().call(str, 0, 1.5, undo="back") == ((0, 1.5), "back")
    with pytest.raises(InvalidRequest, match="undo must be text or None, not 5"):
        Caller().call(str, 0, 1.5, undo=5)


def thing_of(client: Any, name: str) -> Any:
    if name == "client":
        return client
    return getattr(client, name)(*MADE[name]) if name in MADE else getattr(client, name)
