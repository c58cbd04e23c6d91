"""Each fuzz target still fits the parsers that it calls."""

from __future__ import annotations

from importlib import import_module
from importlib.util import find_spec

import pytest
from tests.fuzz.target import Target, however_cut
from tools.units import FUZZ_TARGETS


@pytest.mark.parametrize("name", FUZZ_TARGETS)
def test_each_parser_accepts_its_seeds_and_survives_half_of_one(name: str) -> None:
    target = import_module(f"tests.fuzz.targets.{name}").TARGET
    assert all(map(find_spec, target.modules))
    for number, parser in enumerate(target.parsers):
        seeds = list(parser.seeds())
        for seed in seeds:
            parser.read(seed)
        target.run(bytes([number]) + seeds[0][: len(seeds[0]) // 2])


def test_only_the_stated_errors_count_as_refusals() -> None:
    target = Target()
    target.parser(list, ValueError)(lambda data: 1 / int(data))
    target.run(b"\0no number")
    with pytest.raises(ZeroDivisionError):
        target.run(b"\0" + b"0")


def test_a_result_that_depends_on_the_pieces_is_a_finding() -> None:
    assert however_cut(b"".join, bytes(100)) == bytes(100)
    with pytest.raises(AssertionError):
        however_cut(len, bytes(100))
