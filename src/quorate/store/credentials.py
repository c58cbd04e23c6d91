"""A client's login: user and password, or a token. Hides passwords in URLs."""

from __future__ import annotations

import os
import re
from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path

import msgspec

from quorate.errors import ConfigurationError, InvalidRequest


class Credentials(msgspec.Struct, frozen=True, kw_only=True):
    """A user and its password, or a token.

    `token` may be a function that returns a fresh token, or an async one. The client calls it
    before the last token expires, and when a node refuses that.

    Raises `ConfigurationError` if both or neither are given.
    """

    user: str = ""
    password: str = ""
    token: str | Callable[[], str | Awaitable[str]] = ""

    def __post_init__(self) -> None:
        if bool(self.user) is bool(self.token):
            raise ConfigurationError("credentials need either a user and its password, or a token")

    def __repr__(self) -> str:
        # Passwords and tokens must not get into logs or tracebacks.
        return f"Credentials(user={self.user!r})" if self.user else "Credentials(token=...)"

    def __rich_repr__(self) -> list[tuple[str, str]]:
        # Rich, which prints tracebacks with their variables, prefers this to `repr`.
        return [("user", self.user)]

    @classmethod
    def of_environment(cls) -> Credentials | None:
        """Read QUORATE_USER and QUORATE_PASSWORD, or QUORATE_TOKEN; None if neither is set.

        QUORATE_TOKEN_FILE names a file with a token, which is read again for each fresh one.
        """
        user, token = os.environ.get("QUORATE_USER", ""), os.environ.get("QUORATE_TOKEN", "")
        if not token and (path := os.environ.get("QUORATE_TOKEN_FILE")):
            return cls(user=user, token=partial(Path(path).absolute().read_text, "utf-8-sig"))
        if not user and not token:
            return None
        return cls(user=user, password=os.environ.get("QUORATE_PASSWORD", ""), token=token)


def check_new_password(password: str | None) -> None:
    """Raise InvalidRequest for an empty password, which is mostly the output of a failed script."""
    if password == "":
        raise InvalidRequest("a password can't be empty")


def without_password(url: str) -> str:
    """Return a URL without its password, to show it. The URL may be malformed.

    A password may contain any character, so it reaches up to the last "@". If a shell has cut the
    URL before that, the password stands where a port would.
    """
    # First, since such a parameter may have an "@" in it.
    url = re.sub(
        r"((?:^|[?&;\s'\"])"
        r"(?:\w*password|\w+_secret|scram_\w+_key|authMechanismProperties)\s*=).*",
        r"\1...",
        url,
        flags=re.IGNORECASE | re.DOTALL,
    )
    login, _, hosts = url.rpartition("@")
    if login and not re.match(r"(file|memory):(?!//[^/])", url):
        scheme = re.match(r"[^:]*://", login)
        start = scheme.end() if scheme else 0
        url = f"{login[:start]}{login[start:].partition(':')[0]}@{hosts}"
    elif not login:
        url = re.sub(r"(?s)^(\W?[\w+]+://[^:/\[,]*):(?!\d*(?:[/,?'\"]|$)).*", r"\1:...", url)
    return url
