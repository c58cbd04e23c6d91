"""Fetches a URL from a server of the tests."""

from __future__ import annotations

from urllib.error import HTTPError
from urllib.request import ProxyHandler, Request, build_opener


def fetch(url: str, method: str = "GET", *, seconds: float) -> bytes:
    """Return the body of the answer. Raises OSError, which is an HTTPError for a status."""
    try:
        with build_opener(ProxyHandler({})).open(Request(url, method=method), None, seconds) as got:
            return got.read()
    except HTTPError as error:
        error.close()  # it holds the connection, and the garbage collector would warn of that
        raise
