"""How long the ledger accepts an element of a set whose addition got no answer."""

from __future__ import annotations

from contextlib import suppress

import pytest
from tests.operations.ledger import Ledger, Thing

from quorate.errors import OutcomeUnknown

ELEMENT = (Thing("merging map", "tags"), "x")


@pytest.fixture
def ledger() -> Ledger:
    """The addition may lie on one node: a read has not seen it."""
    ledger = Ledger()
    with suppress(OutcomeUnknown), ledger.writing({ELEMENT: [1]}):
        raise OutcomeUnknown("no answer")
    ledger.confirm(ELEMENT, None, keeps_doubts=True)
    return ledger


def remove(ledger: Ledger) -> None:
    with ledger.writing({ELEMENT: [None]}):
        pass


def test_it_may_outlive_a_removal_while_the_copies_differ(ledger: Ledger) -> None:
    remove(ledger)
    ledger.replicated()
    ledger.compare(ELEMENT, 1)
    ledger.compare(ELEMENT, None)


def test_it_may_not_outlive_a_removal_once_the_copies_were_equal(ledger: Ledger) -> None:
    ledger.replicated()
    remove(ledger)
    with pytest.raises(AssertionError, match="has 1 at 'x'"):
        ledger.compare(ELEMENT, 1)


def test_it_may_not_appear_after_equal_copies_were_read_without_it(ledger: Ledger) -> None:
    ledger.replicated()
    ledger.confirm(ELEMENT, None, keeps_doubts=True)
    with pytest.raises(AssertionError, match="has 1 at 'x'"):
        ledger.compare(ELEMENT, 1)
