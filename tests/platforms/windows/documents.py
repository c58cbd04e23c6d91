"""The README's example and the tutorial run as they stand."""

from __future__ import annotations

import pytest
from tests.documents.blocks import block_with, blocks_of
from tests.platforms.windows.engines import on, python

TUTORIAL = [each.code for each in blocks_of("docs/tutorial.md") if each.language == "python"]


@on("memory", "cluster", "postgresql")
def test_the_readme(url: str) -> None:
    done = python("-c", block_with("README.md", "shipping.take()").code, url=url)
    assert (done.returncode, done.stdout, done.stderr) == (0, b"b'kettle'\r\n", b"")


@on("memory", "cluster", "postgresql")
@pytest.mark.parametrize("code", TUTORIAL, ids=range(len(TUTORIAL)))
def test_the_tutorial(url: str, code: str, monkeypatch) -> None:
    monkeypatch.setenv("QUORATE_URL", url)
    exec(code, {"__name__": "__main__"})


@on("memory", "cluster")
@pytest.mark.parametrize(
    ("page", "words"),
    [("sql-drivers", "connection.row_factory"), ("streams", "def notify")],
    ids=["dbapi", "topics"],
)
def test_a_guide(url: str, page: str, words: str, monkeypatch) -> None:
    monkeypatch.setenv("QUORATE_URL", url)
    exec(block_with(f"docs/how-to/{page}.md", words).code, {"__name__": "__main__"})
