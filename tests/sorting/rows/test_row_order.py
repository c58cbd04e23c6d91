"""The order of records is that of Python's own sort, whatever the keys are."""

from __future__ import annotations

from itertools import pairwise
from random import Random

import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st

from quorate.sorting.formats import Records
from quorate.sorting.rows.records import RecordTable
from quorate.sorting.rows.row_hashes import sum_of_hashes
from quorate.sorting.rows.row_order import equal_neighbours, first_disorder, stable_order

pytestmark = pytest.mark.slow


def table(keys: list[bytes]) -> RecordTable:
    length = len(keys[0])
    return RecordTable(np.frombuffer(b"".join(keys), np.uint8), Records(length, 0, length))


@st.composite
def key_lists(draw: st.DrawFn) -> list[bytes]:
    """Return keys of one length. With few letters and a common beginning, many are similar."""
    length = draw(st.integers(1, 30))
    common = draw(st.binary(max_size=length - 1))
    letters = draw(st.sampled_from([[0, 255], [0, 1, 2], list(range(256))]))
    rest = st.lists(
        st.sampled_from(letters), min_size=length - len(common), max_size=length - len(common)
    )
    return [common + bytes(each) for each in draw(st.lists(rest, min_size=1, max_size=60))]


@given(key_lists())
def test_the_order_is_that_of_a_stable_sort_in_python(keys: list[bytes]) -> None:
    expected = sorted(range(len(keys)), key=keys.__getitem__)
    assert stable_order(table(keys)).tolist() == expected


@given(key_lists())
def test_the_first_disorder_and_equal_neighbours_are_found(keys: list[bytes]) -> None:
    falls = [place for place, (a, b) in enumerate(pairwise(keys), 1) if a > b]
    assert first_disorder(table(keys)) == (falls[0] if falls else None)
    assert equal_neighbours(table(keys)) == sum(a == b for a, b in pairwise(keys))


@pytest.mark.parametrize("prefix", [b"", b"same for all, "])
def test_keys_that_differ_only_at_their_end_are_sorted(prefix: bytes) -> None:
    random = np.random.default_rng(1)
    tails = random.integers(0, 4, (200_000, 12), dtype=np.uint8)
    keys = [prefix + tail.tobytes() for tail in tails]
    assert stable_order(table(keys)).tolist() == sorted(range(len(keys)), key=keys.__getitem__)


@given(st.lists(st.binary(min_size=7, max_size=7), min_size=1), st.randoms())
def test_a_checksum_does_not_depend_on_the_order(rows: list[bytes], random: Random) -> None:
    before = sum_of_hashes(table(rows).rows)
    random.shuffle(rows)
    assert sum_of_hashes(table(rows).rows) == before


def test_a_checksum_reveals_changes_that_would_cancel_out_in_a_sum() -> None:
    size = 12
    rows = np.zeros((2, size), np.uint8)
    sums = {sum_of_hashes(rows)}
    for first in range(size * 8):
        for second in range(size * 8):
            changed = rows.copy()
            changed[0, first // 8] ^= 1 << first % 8
            changed[1, second // 8] ^= 1 << second % 8
            sums.add(sum_of_hashes(changed))
    # Two changes give the same two rows in either order.
    count = size * 8
    assert len(sums) == 1 + count * (count + 1) // 2
