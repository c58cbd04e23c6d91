"""The error texts and codes that etcd's clients compare."""

from __future__ import annotations

import pytest

from quorate.codecs.etcd import error_codes
from quorate.codecs.etcd.error_codes import Failure

from .definitions import FAILURES, program_bytes

pytestmark = pytest.mark.peer

LATER = {error_codes.INVALID_SORT_OPTION}
"""What came with later servers than the one that the tests have."""


@pytest.mark.parametrize("failure", FAILURES.values(), ids=lambda each: str(each.text))
def test_the_server_has_these_texts(failure: Failure) -> None:
    assert (failure.text.encode() in program_bytes()) is (failure not in LATER)


def test_no_two_errors_have_the_same_text() -> None:
    named = [each for each in vars(error_codes).values() if isinstance(each, Failure)]
    assert len(named) == len(FAILURES)
