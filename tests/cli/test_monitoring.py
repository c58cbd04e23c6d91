"""`quorate monitoring` never takes away what a user has changed."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from quorate.cli.operate.monitoring import NAMES, RECORD, write_files

from .commands import here


def test_files_stay_once_they_were_changed(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    directory = tmp_path / "new" / "monitoring"
    command = ("monitoring", str(directory), "--json")
    assert json.loads(here(capsys, *command).out) == {"written": list(NAMES), "kept": []}
    changed = directory / "prometheus.yml"
    original = changed.read_text()
    changed.write_text(original.replace("10.0.0.1", "10.1.1.1"))
    others = [name for name in NAMES if name != changed.name]
    for _ in range(2):
        assert json.loads(here(capsys, *command).out) == {"written": others, "kept": [changed.name]}
        assert "10.1.1.1" in changed.read_text()
    assert "--force replaces it" in here(capsys, "monitoring", str(directory)).out
    assert here(capsys, *command, "--force").code == 0
    assert changed.read_text() == original


def test_files_of_an_earlier_version_are_replaced(tmp_path: Path) -> None:
    write_files(tmp_path, force=False)
    alerts = tmp_path / "alerts.yml"
    current = alerts.read_bytes()
    alerts.write_bytes(b"old")
    record = tmp_path / RECORD
    # sha256sum of what the earlier version wrote
    old = "cba06b5736faf67e54b07b561eae94395e774c517a7d910a54369e1263ccfbd4  alerts.yml"
    lines = [
        old if line.endswith(alerts.name) else line for line in record.read_text().splitlines()
    ]
    record.write_text("\n".join(lines))
    assert write_files(tmp_path, force=False) == (list(NAMES), [])
    assert alerts.read_bytes() == current


def test_a_file_that_was_there_before_stays(tmp_path: Path) -> None:
    (tmp_path / "prometheus.yml").write_text("mine")
    assert write_files(tmp_path, force=False)[1] == ["prometheus.yml"]
    assert (tmp_path / "prometheus.yml").read_text() == "mine"
