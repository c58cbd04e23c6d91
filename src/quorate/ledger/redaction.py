"""Makes texts about transactions fit for records, logs and screens: short, without passwords."""

from __future__ import annotations

import re
import traceback
from typing import Final

from quorate.store.credentials import without_password

CHARACTERS_MAX: Final = 1000
TRACEBACK_BYTES_MAX: Final = 8000
_CONTROL: Final = re.compile(r"[\x00-\x08\x0b-\x1f\x7f-\x9f]")
"""What a terminal would obey in a log."""
_LOGIN: Final = re.compile(r"(://[^\s:/@]*):\S*@")
_PARAMETER: Final = re.compile(r"(?i)([?&;][\w-]*(?:password|pwd|secret|token|key)=)[^\s&'\")]+")


class ReportedError(Exception):
    """Stands for an error of which only the description and the traceback are known."""

    def __init__(self, description: str, traceback: str) -> None:
        super().__init__(description)
        self.traceback = traceback


def redacted(text: str, *urls: str) -> str:
    """Return a text without the passwords of URLs. Those of `urls` may have any character."""
    for url in urls:
        if is_url(url):
            text = text.replace(url, shown_url(url))
    text = _PARAMETER.sub(r"\1...", _LOGIN.sub(r"\1@", text))
    text = _CONTROL.sub(lambda found: repr(found[0])[1:-1], text)
    text = text.encode(errors="backslashreplace").decode()
    return text if len(text) <= CHARACTERS_MAX else f"{text[:CHARACTERS_MAX]}..."


def traceback_of(error: BaseException, *urls: str) -> str:
    """Return an error's traceback from the user's first frame on, redacted.

    A long one keeps its beginning, which has the first cause, and its end.
    """
    if isinstance(error, ReportedError):
        return error.traceback
    frame = error.__traceback__
    while frame is not None and frame.tb_frame.f_globals.get("__name__", "").startswith("quorate."):
        frame = frame.tb_next
    if frame is None:
        return ""
    pieces = traceback.format_exception(type(error), error, frame)
    whole = "".join(redacted(each, *urls) for each in pieces).encode()
    if len(whole) > TRACEBACK_BYTES_MAX:
        half = TRACEBACK_BYTES_MAX // 2
        whole = whole[:half] + b"\n  ...\n" + whole[-half:]
    return whole.decode(errors="ignore").rstrip()


def described(error: BaseException, *urls: str) -> str:
    """Return an error's type and text, redacted."""
    if isinstance(error, ReportedError):
        return redacted(str(error), *urls)
    try:
        text = str(error)
    except Exception:  # noqa: BLE001  a user's `__str__` must not keep a transaction from its end
        text = ""
    return redacted(f"{type(error).__name__}: {text}".removesuffix(": "), *urls)


def shown_url(url: str) -> str:
    """Return a URL without its password and its query, which may have a token."""
    address, mark, _ = without_password(url).partition("?")
    return f"{address}?..." if mark else address


def is_url(target: str) -> bool:
    """Return whether a target is a service, and not the path of a function."""
    return target.startswith(("http://", "https://"))
