"""Sets of key ranges give the same results as checking each key."""

from __future__ import annotations

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from tests.examples import share_of

from quorate.kv.key_ranges import KeyRanges
from quorate.store import prefix_end

LETTERS = [b"", b"a", b"a\0", b"aa", b"ab", b"b", b"b\0", b"ba", b"\xff"]
letters = st.sampled_from(LETTERS)
ranges = st.one_of(
    st.tuples(letters, letters),
    letters.map(lambda start: (start, prefix_end(start))),
    st.sampled_from(LETTERS[1:]).map(lambda key: (key, None)),
)


def holds(start: bytes, end: bytes | None, key: bytes) -> bool:
    if end is None:
        return key == start
    return start <= key and (not end or key < end)


@pytest.mark.slow
@given(st.lists(ranges, max_size=8), ranges)
@settings(max_examples=share_of(1000))
def test_a_range_is_covered_if_all_its_keys_are(
    allowed: list[tuple[bytes, bytes | None]], asked: tuple[bytes, bytes | None]
) -> None:
    # If a key is missing, so is the first of the range, or the first behind what is allowed.
    behind = [start + b"\0" if end is None else end for start, end in allowed]
    keys = [key for key in (asked[0] or b"\0", *behind) if key and holds(*asked, key)]
    every = all(any(holds(*each, key) for each in allowed) for key in keys)
    assert KeyRanges(allowed).covers(*asked) == every


def test_ranges_that_touch_are_merged() -> None:
    both = KeyRanges([(b"a", b"b"), (b"b", b"c")])
    assert both.covers(b"a", b"c")
    assert not both.covers(b"a", b"c\0")


def test_a_single_key_does_not_cover_the_keys_after_it() -> None:
    one = KeyRanges([(b"k", None)])
    assert one.covers(b"k", None)
    assert not one.covers(b"k", b"")
    assert not one.covers(b"k", prefix_end(b"k"))


def test_only_an_empty_prefix_covers_everything() -> None:
    assert KeyRanges([(b"", b"")]).covers(b"", b"")
    assert not KeyRanges([(b"a", b"")]).covers(b"", b"")
    assert not KeyRanges([]).covers(b"a", None)
