"""A table never returns a damaged entry, never hides one, and salvages the others."""

from __future__ import annotations

import os
import shutil
import signal
import struct
import traceback
from collections import Counter
from contextlib import closing
from pathlib import Path
from random import Random

import lmdb
import pytest
from google_crc32c import value as checksum

from quorate.errors import TableDamaged
from quorate.runtime.ports import EVERYTHING
from quorate.runtime.real.lmdb_table import READERS, LmdbTable

ROWS = {b"key-%04d" % number: b"v" * (20 if number % 100 else 9_000) for number in range(600)}
PAGE = 4096
ENTRY_COUNT = 12
"""Where a page says how many entries it has."""


def opened(path: Path, *, upgrades: bool = True) -> closing[LmdbTable]:
    table = LmdbTable(str(path))
    table.may_upgrade = lambda: upgrades
    return closing(table)


def fill(path: Path, *, upgrades: bool = True) -> None:
    with opened(path, upgrades=upgrades) as table:
        for start in range(3):
            table.write(list(ROWS.items())[start::3])


def change(path: Path, old: bytes, new: bytes) -> None:
    with (path / "data.mdb").open("r+b") as file:
        content = file.read()
        assert old in content
        file.seek(0)
        file.write(content.replace(old, new))


def scrub(table: LmdbTable) -> None:
    start = b""
    while (start := table.check(start)) is not None:
        pass


def content(table: LmdbTable) -> dict[bytes, bytes]:
    return dict(table.scan(*EVERYTHING, len(ROWS) + 1))


def is_in_gap(table: LmdbTable, key: bytes) -> bool:
    return any(before < key < after for before, after in table.gaps)


@pytest.mark.parametrize("flipped", [b"key-0171", b"key-0570", b"kex-0170"])
def test_an_entry_with_a_flipped_key_is_neither_absent_nor_another_one(
    tmp_path: Path, flipped: bytes
) -> None:
    fill(tmp_path)
    change(tmp_path, b"key-0170", flipped)
    with opened(tmp_path) as table:
        for read in (lambda: table.get(b"key-0170"), lambda: content(table), lambda: scrub(table)):
            with pytest.raises(TableDamaged):
                read()
        table.salvage()
        assert content(table) == {key: each for key, each in ROWS.items() if key != b"key-0170"}
    with opened(tmp_path) as table:
        assert is_in_gap(table, b"key-0170")
        table.close_gaps()
        scrub(table)
    with opened(tmp_path) as table:
        assert not table.gaps


def test_a_flipped_value_costs_only_its_own_entry(tmp_path: Path) -> None:
    fill(tmp_path)
    with opened(tmp_path) as table:
        table.write([(b"key-0170", b"EUR 1000")])
        change(tmp_path, b"EUR 1000", b"EUR 9000")
        assert table.get(b"key-0171") == ROWS[b"key-0171"]
        kept = []  # more than LMDB has places for readers
        for _ in range(2 * READERS):
            with pytest.raises(TableDamaged, match="key-0170") as raised:
                table.get(b"key-0170")
            kept.append(raised)
        table.salvage()
        assert table.gaps == ((b"key-0169", b"key-0171"),)


def test_earlier_releases_can_read_it_until_it_may_be_upgraded(tmp_path: Path) -> None:
    fill(tmp_path, upgrades=False)
    with opened(tmp_path, upgrades=False) as table:
        scrub(table)
    with lmdb.open(str(tmp_path)) as environment, environment.begin() as transaction:
        for key, value in ROWS.items():
            assert transaction.get(key) == struct.pack("<I", checksum(value)) + value


def test_a_scrub_brings_the_keys_of_an_earlier_release_under_checksums(tmp_path: Path) -> None:
    with lmdb.open(str(tmp_path)) as environment, environment.begin(write=True) as transaction:
        for key, value in ROWS.items():
            transaction.put(key, struct.pack("<I", checksum(value)) + value)
    with opened(tmp_path) as table:
        assert content(table) == ROWS
        scrub(table)
        assert content(table) == ROWS
    change(tmp_path, b"key-0170", b"key-0171")
    with opened(tmp_path) as table, pytest.raises(TableDamaged):
        table.get(b"key-0170")


@pytest.mark.parametrize("is_gone", [False, True])
def test_a_file_that_lacks_its_last_write_is_damaged(tmp_path: Path, *, is_gone: bool) -> None:
    fill(tmp_path)
    older = (tmp_path / "data.mdb").read_bytes()
    with opened(tmp_path) as table:
        table.write([(b"key-0001", b"newer")])
    (tmp_path / "data.mdb").write_bytes(b"" if is_gone else older)
    with opened(tmp_path) as table:
        with pytest.raises(TableDamaged, match="missing its latest writes"):
            table.get(b"key-0001")
        table.salvage()
        assert table.gaps == (EVERYTHING,)


def test_a_scrub_notices_a_page_that_counts_too_few_entries(tmp_path: Path) -> None:
    with opened(tmp_path) as table:
        table.write(list(ROWS.items()))
    pages = bytearray((tmp_path / "data.mdb").read_bytes())
    pages[pages.index(b"key-0150") // PAGE * PAGE + ENTRY_COUNT] -= 2
    (tmp_path / "data.mdb").write_bytes(pages)
    with opened(tmp_path) as table:
        with pytest.raises(TableDamaged):
            scrub(table)
        table.salvage()
        assert table.gaps == (EVERYTHING,)


def run_on(path: Path, while_open: bytes) -> int:
    """Use a table as a node does. Return 0 if it is intact, and 1 if it was salvaged."""
    with opened(path) as table:
        with (path / "data.mdb").open("r+b") as file:
            file.write(while_open)
        try:
            for key, value in ROWS.items():
                assert table.get(key) in ((value, None) if while_open else (value,))
            assert content(table).items() <= ROWS.items()
            scrub(table)
        except TableDamaged:
            table.salvage()
        kept = content(table)
        assert kept.items() <= ROWS.items()
        assert all(is_in_gap(table, key) for key in ROWS.keys() - kept.keys())
        scrub(table)
        return bool(table.gaps)


def exit_code_of_run_on(path: Path, while_open: bytes) -> int:
    if not (child := os.fork()):
        for number in (signal.SIGBUS, signal.SIGSEGV, signal.SIGABRT):
            signal.signal(number, signal.SIG_DFL)  # pytest would print the stack
        try:
            os._exit(run_on(path, while_open))
        except BaseException:  # noqa: BLE001  the child must not go on with the tests
            traceback.print_exc()
        os._exit(2)
    return os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])


@pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")
@pytest.mark.parametrize(
    "flips", [pytest.param(40, marks=pytest.mark.slow), pytest.param(800, marks=pytest.mark.soak)]
)
def test_no_flipped_bit_of_its_pages_gives_a_wrong_answer_or_crashes_for_good(
    tmp_path: Path, flips: int
) -> None:
    fill(tmp_path / "intact")
    intact, draw, outcomes = (tmp_path / "intact/data.mdb").read_bytes(), Random(flips), Counter()
    while outcomes.total() < flips:
        # Mostly where the structure is: at the start of a page.
        at = draw.randrange(len(intact) // PAGE) * PAGE + draw.randrange(draw.choice((160, PAGE)))
        if intact[at] == ord("v"):
            continue
        damaged = bytearray(intact)
        damaged[at] ^= 1 << draw.randrange(8)
        shutil.rmtree(tmp_path / "table", ignore_errors=True)
        shutil.copytree(tmp_path / "intact", tmp_path / "table")
        while_open = draw.choice((b"", bytes(damaged)))
        if not while_open:
            (tmp_path / "table/data.mdb").write_bytes(damaged)
        # A service manager starts a process again that a signal has ended.
        codes = (exit_code_of_run_on(tmp_path / "table", each) for each in (while_open, b"", b""))
        outcome = next((code for code in codes if code >= 0), None)
        assert outcome in (0, 1), f"byte {at % PAGE} of page {at // PAGE}"
        outcomes[outcome] += 1
    assert outcomes[1]


def test_a_large_neighbour_is_checked_once_and_hides_no_damage(tmp_path: Path, monkeypatch) -> None:
    rows = [(b"large-%d" % number, bytes(100_000)) for number in (2, 4, 6, 8)]
    with opened(tmp_path) as table:
        table.write(rows)
        checked, check = [], table._checked
        monkeypatch.setattr(table, "_checked", lambda *e: checked.append(e[0]) or check(*e))
        for number in range(50):
            assert not table.scan(b"large-7-%02d" % number, b"large-7-%02d~" % number, 10)
        assert sorted(checked) == [b"large-6", b"large-8"]
        change(tmp_path, b"large-4", b"large-6")
        with pytest.raises(TableDamaged):
            table.scan(b"large-3", b"large-5", 10)
