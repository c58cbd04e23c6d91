"""The log in memory: sizes, terms and tails."""

from __future__ import annotations

import pytest

from quorate.protocol.raft import Entry, EntryKind
from quorate.protocol.raft.log import OBJECT_BYTES, Log


def log(*sizes: int, base: int = 10) -> Log:
    entries = [
        Entry(3, base + place, EntryKind.NORMAL, bytes(size)) for place, size in enumerate(sizes, 1)
    ]
    return Log(base, 2, entries)


@pytest.mark.parametrize(
    ("bytes_max", "start"), [(0, 14), (29, 14), (30, 13), (50, 12), (59, 12), (60, 11), (900, 11)]
)
def test_the_tail_that_fits_is_found_from_its_end(bytes_max: int, start: int) -> None:
    assert log(10, 20, 30).tail_of(13, bytes_max) == start


def test_the_tail_of_a_missing_index_starts_at_the_last_entry() -> None:
    assert log(10, 20, 30).tail_of(99, 30) == 13
    assert log().tail_of(99, 30) == 11
    assert log(10).tail_of(5, 30) == 6


def test_the_size_follows_every_cut() -> None:
    kept = log(10, 20, 30)
    kept.compact(11)
    assert (kept.base_index, kept.base_term, kept.memory_bytes) == (11, 3, 50 + 2 * OBJECT_BYTES)
    kept.truncate_from(13)
    assert (kept.last_index, kept.memory_bytes) == (12, 20 + OBJECT_BYTES)


def test_a_term_is_known_from_the_base_to_the_end() -> None:
    kept = log(1)
    assert [kept.term(index) for index in (9, 10, 11, 12)] == [None, 2, 3, None]


@pytest.mark.parametrize(("bytes_max", "end"), [(0, 11), (29, 11), (30, 12), (60, 13), (900, 13)])
def test_the_head_that_fits_has_at_least_one_entry(bytes_max: int, end: int) -> None:
    assert log(10, 20, 30).head_of(11, bytes_max) == end


def test_evicted_entries_keep_their_terms_and_sizes() -> None:
    kept = log(10, 20, 30)
    kept.evict(12, 0)
    assert (kept.evicted_index, kept.memory_bytes) == (12, 30 + OBJECT_BYTES)
    assert [kept.term(index) for index in range(9, 15)] == [None, 2, 3, 3, 3, None]
    assert kept.size_of(11, 13, 1) == 63
    assert kept.head_of(11, 900) == 12
    kept.compact(11)
    assert (kept.evicted_index, kept.size_of(12, 13, 0)) == (12, 50)
