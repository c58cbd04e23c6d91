from __future__ import annotations

from pathlib import Path

import pytest
from tests.ownership.shop import Operator

from quorate.engines import seal_check
from quorate.handover import sealing


@pytest.fixture
def run(capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> Operator:
    """An operator whose handovers wait less. All clients are in this process, and follow suit."""
    monkeypatch.setattr(seal_check, "FRESH_SECONDS", 0.1)
    monkeypatch.setattr(seal_check, "WATCHED_SECONDS", 0.2)
    for module in (seal_check, sealing):
        monkeypatch.setattr(module, "VALID_SECONDS", 0.3)
    return Operator(capsys)


@pytest.fixture
def old(tmp_path: Path) -> str:
    return f"file:{tmp_path}/old"


@pytest.fixture
def new(tmp_path: Path) -> str:
    return f"file:{tmp_path}/new"


@pytest.fixture
def place(tmp_path: Path) -> str:
    (tmp_path / "objects").mkdir()
    return f"file:{tmp_path}/objects"
