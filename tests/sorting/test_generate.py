"""Generated records equal those of the sort benchmark, byte for byte."""

from __future__ import annotations

import zlib
from pathlib import Path

import pytest

from quorate.sorting import KEYS, Records, check_sorted, generate_records


@pytest.mark.slow
def test_the_first_records_have_the_right_checksum(tmp_path: Path) -> None:
    path = tmp_path / "records"
    generate_records(path, 100_000)
    assert check_sorted(path, format=Records()).crc_sum == "c3068574c6ff"


@pytest.mark.soak
def test_ten_million_records_have_the_published_checksum(tmp_path: Path) -> None:
    path = tmp_path / "records"
    total = 0
    # Any range can be made separately: a tenth at a time needs less disk space.
    for first in range(0, 10_000_000, 1_000_000):
        generate_records(path, 1_000_000, first=first)
        total += int(check_sorted(path, format=Records()).crc_sum or "", 16)
    assert f"{total:x}" == "4c4e32cca7d315"


def test_the_checksum_is_the_sum_of_all_crcs(tmp_path: Path) -> None:
    path = tmp_path / "records"
    generate_records(path, 1000, first=123_456_789_012)
    data = path.read_bytes()
    expected = sum(zlib.crc32(data[start : start + 100]) for start in range(0, len(data), 100))
    assert check_sorted(path, format=Records()).crc_sum == f"{expected:x}"


@pytest.mark.parametrize("keys", KEYS)
def test_only_keys_differ_between_distributions(tmp_path: Path, keys: str) -> None:
    plain, other = tmp_path / "plain", tmp_path / "other"
    generate_records(plain, 100)
    generate_records(other, 100, keys=keys)
    records = [other.read_bytes()[start : start + 100] for start in range(0, 10_000, 100)]
    same = [plain.read_bytes()[start + 10 : start + 100] for start in range(0, 10_000, 100)]
    assert [record[10:] for record in records] == same
    distinct = len({record[:10] for record in records})
    assert distinct == {"two": 2, "equal": 1}.get(keys, distinct)
    assert (check_sorted(other, format=Records()).first_disorder is None) == (
        keys in ("equal", "ascending")
    )
