"""The error for a stale token says what happened and what to do."""

from __future__ import annotations

import pickle

from quorate import LockError, StaleToken


def test_the_error_names_the_resource_and_both_tokens() -> None:
    error = StaleToken("ledger", 6, 9)
    assert isinstance(error, LockError)
    assert (error.resource, error.token, error.highest) == ("ledger", 6, 9)
    for part in ("'ledger'", "6", "9", "Stop"):
        assert part in str(error)


def test_the_error_can_be_sent_to_another_process() -> None:
    error = pickle.loads(pickle.dumps(StaleToken("ledger", 6, 9)))
    assert (error.resource, error.token, error.highest) == ("ledger", 6, 9)
