"""Lets the nodes compare the copies of a database, and collects the results."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass
from math import inf
from typing import Final

from quorate.errors import InvalidRequest, OutcomeUnknown, Unavailable
from quorate.runtime.concurrency.backoff import backoffs
from quorate.sql.client.listing import ask_about
from quorate.sql.client.router import SqlRouter
from quorate.sql.names import no_database
from quorate.sql.requests import CHECKS, CheckCopies, CheckState, CopyChecked

PAUSE_SECONDS: Final = (0.02, 1.0)
"""The first and the longest pause between two questions."""
ATTEMPTS: Final = 3


@dataclass(frozen=True)
class CopyCheck:
    """The result of checking one replica of a database. `str()` gives a readable summary."""

    node: str
    """The node's address."""
    is_equal: bool
    """Whether the replica is intact, and has exactly the same content as the majority."""
    finding: str = ""
    """Why it is not equal, or why it was not compared."""

    def __str__(self) -> str:
        return f"{self.node or 'the copy'}: {self.finding or 'equal'}"


async def check_copies(router: SqlRouter, name: str) -> list[CopyCheck]:
    """Do what `Database.check` says."""
    for attempt in range(ATTEMPTS):
        reports = (await ask_about(router, name)).get(name)
        if not reports:
            raise no_database(name)
        about = max(reports, key=lambda each: each.group)
        if any(each.version < CHECKS for each in reports):
            raise InvalidRequest(
                "a check requires all nodes to run the new release: upgrade them first"
            )
        begun = await router.ask(name, lambda request: CheckCopies(request, name, 0))
        answers = await _results(router, name, about.nodes or ("",), begun.index)
        states = {each.state for each in answers.values() if each is not None}
        is_settled = states & {CheckState.DIFFERS, CheckState.DAMAGED} or states == {
            CheckState.EQUAL
        }
        if is_settled or attempt == ATTEMPTS - 1:
            break
    return [_check_of(node, answer) for node, answer in answers.items()]


async def _results(
    router: SqlRouter, name: str, nodes: tuple[str, ...], index: int
) -> dict[str, CopyChecked | None]:
    """Ask until all nodes have a result, or none is left that could give the result.

    A large copy takes minutes, and its node may miss some questions meanwhile. So a silent node
    is asked again while others are at work. If it was at work itself, it has the client's timeout.
    """
    now = asyncio.get_running_loop().time
    answers: dict[str, CopyChecked | None] = {}
    awaited_until: dict[str, float] = {}
    pauses, open_nodes = backoffs(*PAUSE_SECONDS), list(nodes)
    leaderless = 0.0
    while open_nodes and leaderless < router.timeout:
        await asyncio.sleep(pause := next(pauses))
        for node in open_nodes:
            answers[node] = await _ask(router, name, node, index)
            if answers[node] is not None:
                awaited_until[node] = now() + router.timeout
        running = [n for n, e in answers.items() if e and e.state is CheckState.RUNNING]
        silent = [n for n, e in answers.items() if e is None]
        open_nodes = running + [n for n in silent if running or now() < awaited_until.get(n, -inf)]
        known = [each for each in answers.values() if each is not None]
        is_led = any(each.state is CheckState.EQUAL for each in known) or any(
            each.leads and each.state is CheckState.RUNNING for each in known
        )
        leaderless = 0.0 if is_led else leaderless + pause
    return answers


async def _ask(router: SqlRouter, name: str, node: str, index: int) -> CopyChecked | None:
    try:
        answer = await router.ask_node(node, lambda request: CheckCopies(request, name, index))
    except Unavailable, OutcomeUnknown:
        return None
    assert isinstance(answer, CopyChecked)
    return answer


def _check_of(node: str, answer: CopyChecked | None) -> CopyCheck:
    if answer is None:
        return CopyCheck(node, is_equal=False, finding="not compared: the node does not answer")
    if answer.state is CheckState.EQUAL:
        return CopyCheck(node, is_equal=True)
    finding = answer.finding or "not compared: it is being made, or the leader has changed"
    return CopyCheck(node, is_equal=False, finding=finding)
