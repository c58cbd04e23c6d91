"""Finds the code in the pages: fenced blocks, and indented ones that begin with a command."""

from __future__ import annotations

import re
import textwrap
from pathlib import Path
from typing import NamedTuple

ROOT = Path(__file__).parents[2]
BLOCK = re.compile(
    r"^ *```(?P<language>\w*)[^\n]*\n(?P<fenced>.*?)^ *```"
    r"|(?<=\n\n)(?P<indented>(?:    [^\n]*\n)+)",
    re.DOTALL | re.MULTILINE,
)
COMMAND = re.compile(
    r"(quorate|python|pip|make|sudo|ssh|curl|docker|kubectl|export|uvicorn|gunicorn|celery) "
    r"|tools/|[A-Z_]+="
)


class Block(NamedTuple):
    page: str
    language: str
    """That of its fence, or `indented`."""
    code: str


def blocks_of(page: str, text: str = "") -> list[Block]:
    blocks = []
    for found in BLOCK.finditer(text or (ROOT / page).read_text("utf-8")):
        code = textwrap.dedent(found["indented"] or found["fenced"])
        if not found["indented"] or COMMAND.match(code):
            blocks.append(Block(page, "indented" if found["indented"] else found["language"], code))
    return blocks


def block_with(page: str, words: str) -> Block:
    """Return the only block of a page that has these words."""
    found = {block for block in blocks_of(page) if words in block.code}
    assert len(found) == 1, f"{page} has {len(found)} blocks with {words!r}"
    return found.pop()


def pages() -> list[str]:
    paths = [*ROOT.glob("*.md"), *(ROOT / "docs").rglob("*.md")]
    return sorted(str(path.relative_to(ROOT)) for path in paths)
