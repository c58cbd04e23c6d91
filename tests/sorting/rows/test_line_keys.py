"""The order of lines by their fields is that of coreutils' `sort`."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from tests.examples import share_of

import quorate
from quorate.errors import ConfigurationError
from quorate.sorting import OrderedLines
from quorate.sorting.rows.line_keys import line_encoder, parse_line_key

WORDS = [
    "a",
    "B",
    "b",
    " ",
    "\t",
    ",",
    "-",
    ".",
    "0",
    "07",
    "10",
    "9",
    "1.5",
    "1.50",
    "é",
    "\0",
    "~",
]
LINES = st.lists(st.lists(st.sampled_from(WORDS), max_size=7).map("".join), min_size=1, max_size=12)
KEYS = st.lists(
    st.sampled_from(["1", "2", "2,2", "2n", "1,1nr", "2b,2", "1.2,1.3", "2.2b,3.1b", "1,2f", "3V"]),
    max_size=2,
)
FLAGS = st.sampled_from(["", "n", "r", "f", "fr", "nr", "b"])


@pytest.mark.slow
@settings(max_examples=share_of(100))
@given(
    LINES, KEYS, st.sampled_from(["", "n", "r", "f", "fr", "nr", "b"]), st.sampled_from(["", ","])
)
def test_lines_are_sorted_like_coreutils_sorts_them(
    lines: list[str], keys: list[str], flags: str, separator: str
) -> None:
    chosen = keys or (["1"] if set(flags) - {"r"} else [])
    kind = OrderedLines(
        tuple(parse_line_key(key, flags) for key in chosen), separator, reverse="r" in flags
    )
    options = [f"-{letter}" for letter in flags] + [f"-k{key}" for key in keys]
    options += ["-t", separator] if separator else []
    done = subprocess.run(
        ["sort", *options],
        input="".join(f"{line}\n" for line in lines).encode(),
        env={**os.environ, "LC_ALL": "C"},
        capture_output=True,
        check=True,
    )
    encode = line_encoder(kind)
    ordered = sorted(lines, key=lambda line: encode(line.encode()))
    assert "".join(f"{line}\n" for line in ordered) == done.stdout.decode()


def test_numbers_inside_versions_are_compared_by_value() -> None:
    versions = [b"", b"v1~rc", b"v1", b"v1.2", b"v1.9.tar", b"v1.10.tar", b"v1.10a", b"w"]
    encode = line_encoder(OrderedLines((parse_line_key("1V", ""),)))
    assert sorted(set(versions), key=encode) == versions


def test_keys_for_lines_are_checked() -> None:
    for text in ("", "0", "2,0", "a"):
        with pytest.raises(ConfigurationError, match="invalid key"):
            parse_line_key(text, "")
    with pytest.raises(ConfigurationError, match="unknown letter 'M'"):
        parse_line_key("2M", "")
    with pytest.raises(ConfigurationError, match="n and V can't be combined"):
        parse_line_key("2", "nV")


def test_unique_compares_only_the_fields(tmp_path: Path) -> None:
    path, output = tmp_path / "in", tmp_path / "out"
    path.write_text("b 1\na 2\nc 1\n\n")
    kind = OrderedLines((parse_line_key("2", "n"),), whole=False)
    quorate.sort(path, output, format=kind, unique=True)
    assert output.read_text() == "\nb 1\na 2\n"
