"""Records are sorted like in Python, in many runs and buckets. Truncated files are refused."""

from __future__ import annotations

import tempfile
from itertools import pairwise
from pathlib import Path

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

import quorate
from quorate.errors import ConfigurationError, InvalidRequest
from quorate.sorting import Records, check_sorted, generate_records
from quorate.sorting.report import Manifest

from .inline import left_beside, sort_inline


@st.composite
def record_files(draw: st.DrawFn) -> tuple[Records, list[list[bytes]]]:
    size = draw(st.integers(1, 12))
    offset = draw(st.integers(0, size - 1))
    kind = Records(size, offset, draw(st.integers(1, size - offset)))
    letters = draw(st.sampled_from([b"\0\1", bytes(range(256))]))
    record = st.lists(st.sampled_from(letters), min_size=size, max_size=size).map(bytes)
    return kind, draw(st.lists(st.lists(record, max_size=40), min_size=1, max_size=4))


@pytest.mark.slow
@given(record_files(), st.integers(1, 20), st.integers(1, 10))
def test_records_are_sorted_like_python_sorts_them(
    files: tuple[Records, list[list[bytes]]], run_records: int, samples: int
) -> None:
    kind, contents = files
    with tempfile.TemporaryDirectory() as name:
        paths = [Path(name) / str(number) for number in range(len(contents))]
        for path, records in zip(paths, contents, strict=True):
            path.write_bytes(b"".join(records))
        output = Path(name) / "out"
        report = sort_inline(
            kind,
            paths,
            output,
            run_size=run_records * kind.size,
            samples=samples,
        )
        end = kind.key_offset + kind.key_length
        everything = [record for records in contents for record in records]
        expected = sorted(everything, key=lambda record: record[kind.key_offset : end])
        assert output.read_bytes() == b"".join(expected)
        assert report.rows == len(everything)
        checked = check_sorted(output, format=kind)
        assert checked.fine
        assert checked.as_manifest


@pytest.mark.slow
@pytest.mark.parametrize("keys", ["uniform", "zipf", "two", "equal", "ascending", "descending"])
def test_buckets_have_similar_sizes_for_all_distributions_of_keys(
    tmp_path: Path, keys: str
) -> None:
    path, output = tmp_path / "in", tmp_path / "out"
    generate_records(path, 20_000, keys=keys)
    sort_inline(Records(), [path], output, run_size=100_000, samples=50)
    manifest = msgspec.json.decode(
        output.with_name("out.manifest.json").read_bytes(), type=Manifest
    )
    assert len(manifest.parts) == 20
    # For each run, a bucket can have one distance between samples more than planned.
    assert max(part.size for part in manifest.parts) <= 100_000 + 20 * 2000
    assert sum(part.rows for part in manifest.parts) == 20_000
    assert all(before.last_key <= after.first_key for before, after in pairwise(manifest.parts))


def test_a_truncated_record_is_refused_with_its_offset(tmp_path: Path) -> None:
    path = tmp_path / "in"
    path.write_bytes(bytes(250))
    with pytest.raises(
        InvalidRequest, match=r"in ends in the middle of a record: after 2 .* offset 200"
    ):
        quorate.sort(path, tmp_path / "out", format=Records())
    with pytest.raises(InvalidRequest, match="ends in the middle of a record"):
        check_sorted(path, format=Records())
    assert sorted(tmp_path.iterdir()) == [path]


def test_empty_files_become_an_empty_file(tmp_path: Path) -> None:
    path, output = tmp_path / "in", tmp_path / "out"
    path.touch()
    assert quorate.sort([path, path], output, format=Records()).rows == 0
    assert output.read_bytes() == b""
    assert check_sorted(output, format=Records()).fine


def test_a_file_can_be_sorted_in_place_through_a_link(tmp_path: Path) -> None:
    path, link = tmp_path / "in", tmp_path / "link"
    generate_records(path, 1000)
    link.symlink_to(path)
    quorate.sort(link, link, format=Records())
    assert link.is_symlink()
    assert check_sorted(path, format=Records()).fine
    assert not left_beside(path)


def test_invalid_settings_and_files_are_refused(tmp_path: Path) -> None:
    path, output = tmp_path / "in", tmp_path / "out"
    path.write_bytes(bytes(100))
    with pytest.raises(ConfigurationError, match="does not fit inside"):
        Records(10, 5, 6)
    with pytest.raises(ConfigurationError, match="at least"):
        quorate.sort(path, output, memory=1 << 20, format=Records())
    with pytest.raises(ConfigurationError, match="is a directory"):
        quorate.sort(path, tmp_path, format=Records())
    with pytest.raises(ConfigurationError, match="no output can be written"):
        quorate.sort(path, tmp_path / "absent" / "out", format=Records())
    with pytest.raises(InvalidRequest, match="can't be read"):
        quorate.sort(tmp_path / "absent", output, format=Records())
    with pytest.raises(InvalidRequest, match="not a regular file"):
        quorate.sort("/dev/zero", output, format=Records())
    assert sorted(tmp_path.iterdir()) == [path]
