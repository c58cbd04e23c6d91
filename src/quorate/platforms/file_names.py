"""Names from elsewhere as names of local files. Source: Microsoft, "Naming Files, Paths"."""

from __future__ import annotations

import glob
import re
import shlex
import sys
from collections.abc import Iterable
from typing import Final
from unicodedata import normalize

from quorate.errors import InvalidRequest

ARE_RESTRICTED: Final = sys.platform == "win32"
"""Whether paths follow Windows' rules."""
IGNORE_CASE: Final = sys.platform in ("win32", "darwin")
"""Whether the usual file system takes two spellings for one name. If not, `check` passes all."""
_SPECIAL: Final = (
    r'(?is).*[\x00-\x1f\\:*?"<>|].*|.*[. ]'
    r"|(con|prn|aux|nul|conin\$|conout\$|(com|lpt)[0-9¹²³]) *(\..*)?"
)
"""Names that lead to another directory, a drive, a device or a hidden stream, or get changed."""


def check(paths: Iterable[str]) -> None:
    """Raise InvalidRequest unless each path names a file of its own below a local directory.

    The paths are relative, with "/" between their names.
    """
    seen: dict[str, str] = {}
    system = "Windows" if ARE_RESTRICTED else "macOS"
    for path in paths if IGNORE_CASE else ():
        if ARE_RESTRICTED and any(re.fullmatch(_SPECIAL, name) for name in path.split("/")):
            raise InvalidRequest(
                f"Windows does not allow the name {path!r}: copy it alone, under another name"
            )
        # macOS also ignores whether an accent is a character of its own.
        if (other := seen.setdefault(normalize("NFD", path).casefold(), path)) != path:
            raise InvalidRequest(
                f"{other!r} and {path!r} are the same name on {system}: copy one of them alone, "
                "under another name"
            )


def expand(argument: str) -> list[str]:
    """Return the files that an argument matches. The shells of Windows leave that to programs."""
    if not ARE_RESTRICTED or not re.search(r"[*?]", argument):
        return [argument]
    pattern = argument.replace("[", "[[]")  # brackets are not special there
    return sorted(glob.glob(pattern)) or [argument]  # noqa: PTH207  it can be absolute


def split_words(line: str) -> list[str]:
    """Do as `shlex.split`, but keep the backslashes of Windows' paths. Raises ValueError."""
    words = shlex.shlex(line, posix=True)
    words.whitespace_split, words.commenters = True, ""
    if ARE_RESTRICTED:
        words.escape = ""
    return list(words)


def in_url(path: str) -> str:
    r"""Return a path as a `file:` URL has it: on Windows, `C:\data` becomes `/C:/data`."""
    if ARE_RESTRICTED:
        return re.sub(r"^(?=[A-Za-z]:/)", "/", path[:1] + path[1:].replace("\\", "/"))
    return path


def from_url(path: str) -> str:
    """Return the local path for that of a `file:` URL."""
    return re.sub(r"^/([A-Za-z]:)(/|$)", r"\1/", path) if ARE_RESTRICTED else path
