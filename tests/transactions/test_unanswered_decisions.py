"""A decision that got no answer may still arrive, so nothing is undone because of a later error."""

from __future__ import annotations

from functools import partial

import pytest

from quorate import Client
from quorate.errors import OutcomeUnknown, Unavailable
from quorate.ledger.ledger import Ledger


def test_a_retry_that_is_never_sent_leaves_the_outcome_unknown(monkeypatch) -> None:
    attempt, late = Ledger._attempt, []

    async def delayed(ledger, when, then, unknown):
        if not any(getattr(each, "key", None) == b"paid" for each in then):
            return await attempt(ledger, when, then, unknown)
        late.append(partial(ledger._store.commit, when=when, then=then))

        async def fail(**_):
            raise OutcomeUnknown("no answer") if len(late) == 1 else Unavailable("no connection")

        with monkeypatch.context() as network:
            network.setattr(ledger._store, "commit", fail)
            return await attempt(ledger, when, then, unknown)

    monkeypatch.setattr(Ledger, "_attempt", delayed)
    with Client("memory:") as client:
        bank = client.database("bank")
        bank.execute("CREATE TABLE payment (cents)")
        with pytest.raises(OutcomeUnknown), client.transaction() as tx:
            tx.enlist(bank).execute("INSERT INTO payment VALUES (500)")
            tx.put("paid", "yes")
        assert len(late) == 2
