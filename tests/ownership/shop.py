"""A shop with a service that must be called once, and the commands of its operator."""

from __future__ import annotations

from collections import Counter
from contextlib import suppress
from uuid import uuid4

import pytest
from tests.cli.commands import Done, here
from tests.waiting import until

from quorate import Client
from quorate.errors import TransactionMissing
from quorate.transactions import Plan

CHARGES: Counter[str] = Counter()


def charge(order: str) -> None:
    CHARGES[order] += 1


def queue_order(url: str) -> str:
    """Leave a plan to the workers. Return the order that it charges for."""
    order, plan = uuid4().hex, Plan()
    plan.step(charge, order)
    with Client(url) as client:
        client.transactions.start(plan, here=False)
    return order


def work_off(url: str) -> None:
    """Run a worker until it has run a plan that was queued after all others."""
    last = queue_order(url)
    with Client(url) as client:

        def is_done() -> bool:
            with suppress(TransactionMissing):
                client.transactions.work(timeout=0.2)
            return last in CHARGES

        until(is_done)


class Operator:
    """Runs commands in this process."""

    def __init__(self, capsys: pytest.CaptureFixture[str]) -> None:
        self._capsys = capsys

    def __call__(self, *words: object) -> Done:
        done = here(self._capsys, *map(str, words))
        assert done.code == 0, done
        return done

    def refusal(self, *words: object) -> str:
        done = here(self._capsys, *map(str, words))
        assert done.code != 0, done
        return done.error
