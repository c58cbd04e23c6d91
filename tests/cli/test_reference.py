"""The tool that writes the command-line reference follows the parsers, and keeps the notes."""

from __future__ import annotations

import runpy
from pathlib import Path

import pytest

from quorate.cli.testing import cap

pytestmark = pytest.mark.slow

TOOL = runpy.run_path(str(Path(__file__).parents[2] / "tools/command_reference.py"))
PAGE = TOOL["PAGE"].read_text()
updated = TOOL["updated"]


def test_a_new_option_gets_an_item_and_all_else_stays(monkeypatch: pytest.MonkeyPatch) -> None:
    parser = cap.build_parser()
    parser.add_argument("--cut", default=12.0, metavar="S", help="as in [A|B], unless --seed")
    monkeypatch.setattr(cap, "build_parser", lambda: parser)
    item = "- `--cut` S: as in `[A|B]`, unless `--seed` (default: 12)\n"
    assert item in updated(PAGE)
    assert updated(PAGE).replace(item, "") == PAGE


def test_the_page_does_not_depend_on_the_machine(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("CERTIFICATE", "KEY", "AUTHORITY"):
        monkeypatch.setenv(f"QUORATE_TLS_{name}", "mine.pem")
    monkeypatch.setattr("os.cpu_count", lambda: 77)
    assert updated(PAGE) == PAGE


def test_the_notes_of_a_removed_command_are_not_dropped() -> None:
    with pytest.raises(SystemExit, match="`quorate burn` is no command"):
        updated(f"{PAGE}\n## `quorate burn`\n\nA note.\n")
