"""Looks for words in a statement, which may have many megabytes.

A search holds the interpreter's lock. One pattern with alternatives that ignores case would stop
the whole node for seconds, while a pattern that begins with plain letters takes a few hundredths.
"""

from __future__ import annotations

import re


class AnyOf:
    """Some patterns in small letters, each of which begins with a literal."""

    def __init__(self, *patterns: str) -> None:
        self.patterns = patterns
        self._searches = [re.compile(each).search for each in patterns]

    def search(self, text: str) -> bool:
        """Return whether a text matches any of them, in any case."""
        lowered = text.lower()
        return any(search(lowered) for search in self._searches)


def whole_word(word: str) -> str:
    """Return the pattern for a word that is not a part of a longer one."""
    return rf"{word}(?!\w)(?<!\w{word})"
