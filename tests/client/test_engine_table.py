"""The scheme of a URL chooses the engine, also one that another package adds."""

from __future__ import annotations

from pathlib import Path

import pytest

import quorate
from quorate.errors import ConfigurationError, InvalidRequest, UnsupportedByEngine

ENGINE = """
from quorate.engines.memory import MemoryStore

opened = []

def open_store(url, options):
    opened.append((url, options.timeout))
    return MemoryStore()
"""


@pytest.fixture(autouse=True)
def _installed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "paper_engine.py").write_text(ENGINE)
    record = tmp_path / "paper_engine-1.dist-info"
    record.mkdir()
    (record / "METADATA").write_text("Metadata-Version: 2.1\nName: paper-engine\nVersion: 1\n")
    (record / "entry_points.txt").write_text(
        "[quorate.engines]\npaper = paper_engine:open_store\ntorn = no_such_module:open_store\n"
    )
    monkeypatch.syspath_prepend(tmp_path)


def test_an_entry_point_adds_an_engine() -> None:
    with quorate.Client("paper://desk", timeout=3) as client:
        assert client.counter("n").add() == 1
        with pytest.raises(UnsupportedByEngine, match="can't store maps"):
            client.map("m")
    import paper_engine

    assert paper_engine.opened == [("paper://desk", 3)]


def test_an_unknown_scheme_is_told_all_known_ones() -> None:
    with pytest.raises(InvalidRequest, match=r"unsupported URL.*postgresql://.*paper: or torn:"):
        quorate.Client("stone://desk")


def test_an_engine_that_cannot_be_loaded_says_why() -> None:
    with pytest.raises(ConfigurationError, match="no_such_module"):
        quorate.Client("torn://desk")


def test_a_connection_string_of_libpq_is_refused_without_its_password() -> None:
    with pytest.raises(InvalidRequest, match="unsupported URL") as caught:
        quorate.Client("host=127.0.0.1 password=s3cr3t dbname=app")
    assert "s3cr3t" not in str(caught.value)
