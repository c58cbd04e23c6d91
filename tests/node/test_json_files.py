"""The small files of a node survive any flipped bit, and earlier releases can read them."""

from __future__ import annotations

import json

import pytest

from quorate.errors import ConfigurationError
from quorate.node.disk.json_files import COPY, read_json, repair_json, write_json
from quorate.simulation.disk import VirtualFiles

PATH = "/data/members.json"
MEMBERS = [17, 4711]


def written() -> VirtualFiles:
    files = VirtualFiles()
    files.make_directory("/data")
    write_json(files, PATH, MEMBERS)
    return files


@pytest.mark.parametrize("path", [PATH, PATH + COPY])
def test_any_flipped_bit_is_survived_and_repaired(path: str) -> None:
    intact = written()
    for bit in range(8 * len(intact.content(path))):
        files = intact.copy()
        files.flip(path, bit)
        assert read_json(files, PATH, list[int]) == MEMBERS
        assert repair_json(files, PATH)
        assert files.content(path) == intact.content(path)
    assert not repair_json(intact, PATH)


def test_damage_to_both_is_refused() -> None:
    files = written()
    for path in (PATH, PATH + COPY):
        files.flip(path, files.content(path).index(b"17") * 8 + 1)
    with pytest.raises(ConfigurationError, match="is damaged"):
        read_json(files, PATH, list[int])


def test_earlier_releases_read_it_and_what_they_write_counts() -> None:
    files = written()
    assert json.loads(files.content(PATH)) == MEMBERS
    files.create(PATH).write(0, b"[1, 2, 3]")
    assert read_json(files, PATH, list[int]) == [1, 2, 3]
    assert not repair_json(files, PATH)
    files.flip(PATH, 8)
    assert read_json(files, PATH, list[int]) == [1, 2, 3]
