"""Listings have S3's order and pages, whatever the directories behind them look like."""

from __future__ import annotations

import random
from collections.abc import Iterable
from functools import partial
from itertools import pairwise
from typing import Any

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st
from tests.examples import share_of
from tests.gateways.s3.gateway import Served, client_of

from quorate.files.client.tree import Stage
from quorate.files.entries import Entry, Kind, decode_entry

KEYS = ["a-b", "a.txt", "a/b", "a/b-c", "a/c/d", "a/c/e", "a0", "b/", "c d/x", "é/ü", "z"]


def pages_of(s3: Any, bucket: str, **arguments: Any) -> tuple[list[str], list[str]]:
    """Return all keys, and all common prefixes."""
    keys: list[str] = []
    groups: list[str] = []
    token: dict[str, str] = {}
    while True:
        page = s3.list_objects_v2(Bucket=bucket, **arguments, **token)
        keys += [each["Key"] for each in page.get("Contents", [])]
        groups += [each["Prefix"] for each in page.get("CommonPrefixes", [])]
        if not page["IsTruncated"]:
            return keys, groups
        token = {"ContinuationToken": page["NextContinuationToken"]}


def expected(keys: list[str], prefix: str, delimiter: str) -> tuple[list[str], list[str]]:
    """Return what S3 says that it lists."""
    found: list[str] = []
    groups: dict[str, None] = {}
    for key in sorted(key for key in keys if key.startswith(prefix)):
        head, middle, _ = key[len(prefix) :].partition(delimiter or "\0")
        if middle:
            groups[prefix + head + middle] = None
        else:
            found.append(key)
    return found, list(groups)


@pytest.fixture(scope="module")
def filled(address: str) -> str:
    s3 = client_of(address)
    s3.create_bucket(Bucket="filled")
    for key in KEYS:
        s3.put_object(Bucket="filled", Key=key, Body=b"")
    s3.close()
    return "filled"


@pytest.mark.parametrize("delimiter", ["", "/", "-", "c"])
@pytest.mark.parametrize("prefix", ["", "a", "a/", "a/c", "a/c/", "b/", "x", "a-b/", "a//", "é"])
def test_keys_are_listed_by_prefix_and_delimiter(
    s3: Any, filled: str, prefix: str, delimiter: str
) -> None:
    wanted = expected(KEYS, prefix, delimiter)
    for size in (1, 2, 1000):
        shown = pages_of(s3, filled, Prefix=prefix, Delimiter=delimiter, MaxKeys=size)
        assert shown == wanted


@pytest.mark.slow
def test_a_listing_can_begin_after_any_key(s3: Any, filled: str) -> None:
    for after in [*KEYS, "a", "a/", "a//", "a/c", "a/c/", "..", "b", "é", "zz"]:
        wanted = [key for key in sorted(KEYS) if key > after]
        assert pages_of(s3, filled, StartAfter=after) == (wanted, [])


def test_the_first_version_of_listings_has_markers(s3: Any, filled: str) -> None:
    paginator = s3.get_paginator("list_objects")
    pages = list(paginator.paginate(Bucket=filled, PaginationConfig={"PageSize": 3}))
    assert [each["Key"] for page in pages for each in page["Contents"]] == sorted(KEYS)
    assert len(pages) == 4
    pages = list(paginator.paginate(Bucket=filled, Delimiter="/", PaginationConfig={"PageSize": 1}))
    groups = [each["Prefix"] for page in pages for each in page.get("CommonPrefixes", [])]
    assert groups == ["a/", "b/", "c d/", "é/"]


def test_nothing_of_an_empty_page_follows(s3: Any, filled: str) -> None:
    page = s3.list_objects_v2(Bucket=filled, MaxKeys=0)
    assert (page["KeyCount"], page["IsTruncated"]) == (0, False)


NAMES = st.text("-.0a", min_size=1, max_size=3).filter(lambda name: name not in (".", ".."))
TREES = st.lists(st.lists(NAMES, min_size=1, max_size=3).map("/".join), max_size=12, unique=True)


@pytest.mark.slow
@settings(max_examples=share_of(25), suppress_health_check=[HealthCheck.function_scoped_fixture])
@given(TREES, st.integers(1, 4), st.text("-./0a", max_size=4), st.sampled_from(["", "/"]))
def test_any_tree_is_listed_in_order(
    s3: Any, bucket: str, keys: list[str], size: int, prefix: str, delimiter: str
) -> None:
    # No key can be below another one: of each such pair only the longer one is kept.
    ordered = sorted(f"{key}/" for key in keys)
    above = {one for one, other in pairwise(ordered) if other.startswith(one)}
    kept = [key.removesuffix("/") for key in ordered if key not in above]
    for key in kept:
        s3.put_object(Bucket=bucket, Key=key, Body=b"")
    shown = pages_of(s3, bucket, Prefix=prefix, Delimiter=delimiter, MaxKeys=size)
    if kept:
        s3.delete_objects(Bucket=bucket, Delete={"Objects": [{"Key": key} for key in kept]})
    assert shown == expected(kept, prefix, delimiter)
    assert s3.list_objects_v2(Bucket=bucket)["KeyCount"] == 0


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_large_trees_are_listed_in_order(served: Served, s3: Any, bucket: str, seed: int) -> None:
    chance = random.Random(seed)

    def name() -> str:
        return "a" + "".join(chance.choices("-.0a", k=chance.randint(0, 3)))

    keys = {
        "/".join([name() for _ in range(chance.randint(0, 2))] + [name() + "!"]) for _ in range(400)
    }
    put_empty(served, bucket, keys)
    for _ in range(6):
        prefix, delimiter = (
            chance.choice(["", "a", "a-", "a/"]),
            chance.choice(["", "/", "0", "-/"]),
        )
        shown = pages_of(
            s3, bucket, Prefix=prefix, Delimiter=delimiter, MaxKeys=chance.choice([23, 150])
        )
        assert shown == expected(list(keys), prefix, delimiter)


@pytest.mark.parametrize("key", ["{0:05}", "{1:04}/{0:05}", "{0:05}/a"])
def test_a_page_reads_no_more_of_a_larger_bucket(
    served: Served, s3: Any, bucket: str, key: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    put_empty(served, bucket, [key.format(number, number // 10) for number in range(1500)])
    read: list[bytes] = []

    def decode(value: bytes) -> Entry:
        read.append(value)
        return decode_entry(value)

    monkeypatch.setattr("quorate.gateways.s3.keys.decode_entry", decode)
    for after in ("", key.format(777, 77)):
        read.clear()
        assert s3.list_objects_v2(Bucket=bucket, StartAfter=after, MaxKeys=50)["KeyCount"] == 50
        assert 50 <= len(read) <= 200


def put_empty(served: Served, bucket: str, keys: Iterable[str]) -> None:
    async def put(some: list[str], stage: Stage) -> None:
        for key in some:
            await stage.put((bucket, *key.split("/")), Entry(Kind.FILE))

    ordered = sorted(keys)
    for start in range(0, len(ordered), 200):
        served.run(served.files.tree.change(partial(put, ordered[start : start + 200])))
