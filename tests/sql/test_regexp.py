"""REGEXP finds what Python's `re` finds, and keeps the indexes of older files whole."""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import apsw
import pytest
from apsw import sqlite_extra
from hypothesis import example, given
from hypothesis import strategies as st

from quorate.sql.server.statements.functions import add_functions

ATOMS = (
    *(r"\w", r"\W", r"\d", r"\D", r"\s", r"\S", r"\b", r"\B", r"\A", r"\Z", "^", "$", ".", r"\n"),
    *("a", "ü", "Ü", "ß", "K", "1", r"\x61", r"\.", "[a-z]", "[^ü]", r"[\w-]", r"[^\d\s]", ""),
)
FORMS = ("({})", "(?:{})*", "(?:{})+?", "({})?", "(?:{}){{2}}", "({}){{,2}}", "(?i:{})", "(?a:{})")
parts = st.recursive(
    st.sampled_from(ATOMS),
    lambda inner: (
        st.lists(inner, max_size=4).map("".join)
        | st.lists(inner, min_size=2, max_size=3).map("|".join)
        | st.builds(str.format, st.sampled_from(FORMS), inner)
    ),
    max_leaves=8,
)
patterns = st.builds(str.__add__, st.sampled_from(("", "(?i)", "(?m)", "(?s)", "(?a)")), parts)
texts = st.text("aAüÜßk\u212a1٣_ \xa0\n.-\0😀", max_size=6)


def opened(path: str) -> apsw.Connection:
    connection = apsw.Connection(path)
    add_functions(connection)
    return connection


@pytest.fixture(scope="module")
def sqlite() -> Iterator[apsw.Connection]:
    with closing(opened(":memory:")) as connection:
        yield connection


@pytest.mark.slow
@given(patterns, st.lists(texts, min_size=5, max_size=10))
@example(r"^\w+$", ["Müller", "Müller\n", "Müller\n\n"])
@example(r"\bller", ["Müller"])
def test_it_finds_what_python_finds(sqlite: apsw.Connection, pattern: str, some: list[str]) -> None:
    for text in some:
        found = sqlite.execute("SELECT ?1 REGEXP ?2, ?1 REGEXP in_any_case(?2)", (text, pattern))
        # `search` skips ahead by the flags of the whole pattern, also where a group has others.
        assert found.get == tuple(
            any(re.compile(pattern, flags).match(text, at) for at in range(len(text) + 1))
            for flags in (0, re.IGNORECASE)
        )


@pytest.mark.parametrize(
    ("pattern", "reason"),
    [
        ("(?=a)", "lookaround"),
        (r"(a)\1", "backreferences"),
        ("(", "invalid"),
        ("(){99999}", "large"),
    ],
)
def test_other_patterns_are_refused(sqlite: apsw.Connection, pattern: str, reason: str) -> None:
    with pytest.raises(apsw.SQLError, match=reason):
        sqlite.execute("SELECT 'a' REGEXP ?", (pattern,))


@pytest.mark.parametrize(
    "stored",
    [
        r"CREATE INDEX i ON t(name) WHERE name REGEXP '^\w+$'",
        r"CREATE INDEX i ON t(regexp('^\w+$', name))",
        r"CREATE INDEX i ON t(name REGEXP '^\w+' || '$')",
        r"ALTER TABLE t ADD plain AS (name REGEXP ('^\w+$')); CREATE INDEX i ON t(plain)",
        r"ALTER TABLE t ADD other CHECK (name = 'Miller' OR name NOT REGEXP '^\w+$')",
    ],
)
@pytest.mark.parametrize("by_extension", [True, False])
def test_stored_results_stay_right(tmp_path: Path, stored: str, *, by_extension: bool) -> None:
    path = str(tmp_path / "file")
    with closing(opened(path)) as first:
        if by_extension:
            sqlite_extra.load(first, "regexp")
        first.execute(
            f"CREATE TABLE t(name); INSERT INTO t VALUES ('Müller'), ('Miller'); {stored}"
        )
    with closing(opened(path)) as sqlite:
        assert sqlite.pragma("integrity_check") == "ok"
        sqlite.execute("INSERT INTO t(name) VALUES ('Größe'); DELETE FROM t WHERE name = 'Müller'")
        assert sqlite.pragma("integrity_check") == "ok"
        assert sqlite.execute(r"SELECT count(*) FROM t WHERE name REGEXP '(?u)^\w+$'").get == 2


def test_other_patterns_than_the_stored_ones_mean_what_they_do_in_python() -> None:
    with closing(opened(":memory:")) as sqlite:
        sqlite.execute(r"""CREATE TABLE t(regexp, "a" DEFAULT 'regexp' CHECK (a REGEXP '\d'))""")
        assert sqlite.execute(r"SELECT 'ü' REGEXP '\w'").get == 1
