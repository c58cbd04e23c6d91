"""The error texts and codes that etcd's clients compare."""

from __future__ import annotations

import pytest

from quorate.codecs.etcd import error_codes
from quorate.codecs.etcd.error_codes import FAILURES, Failure

from .definitions import program_bytes

pytestmark = pytest.mark.peer

LATER = {
    error_codes.INVALID_CLIENT_API_VERSION,
    error_codes.INVALID_SORT_OPTION,
    error_codes.CLUSTER_ID_MISMATCH,
    error_codes.AUTH_OLD_REVISION,
    error_codes.TIMEOUT_WAIT_APPLIED_INDEX,
}
"""What came with later servers than the one that the tests have."""


def test_every_error_of_etcds_list_is_here() -> None:
    assert sum(text.startswith("etcdserver: ") for text in FAILURES) == 63


@pytest.mark.parametrize("failure", FAILURES.values(), ids=lambda each: str(each.text))
def test_the_server_has_these_texts(failure: Failure) -> None:
    assert (failure.text.encode() in program_bytes()) is (failure not in LATER)


def test_an_error_is_found_by_its_text() -> None:
    found = FAILURES["etcdserver: mvcc: required revision has been compacted"]
    assert found is error_codes.COMPACTED
    assert found.code == 11


def test_no_two_errors_have_the_same_text() -> None:
    named = [each for each in vars(error_codes).values() if isinstance(each, Failure)]
    assert len(named) == len(FAILURES)
