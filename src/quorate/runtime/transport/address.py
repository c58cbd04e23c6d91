"""Parses and writes network addresses: `host:port`, or `[host]:port` for IPv6."""

from __future__ import annotations

from quorate.errors import ConfigurationError

LARGEST_PORT = 65_535


def split_address(address: str, *, listens: bool = False) -> tuple[str, int]:
    """Return host and port. Raises ConfigurationError if the address is invalid.

    `listens` allows port 0, with which a server asks for any free port.
    """
    host, colon, port_text = address.rpartition(":")
    if host.startswith("[") and host.endswith("]"):
        host = host[1:-1]
    elif ":" in host:
        raise _invalid(address)
    if not colon or not host or not (port_text.isascii() and port_text.isdigit()):
        raise _invalid(address)
    port = int(port_text) if len(port_text) <= 5 else LARGEST_PORT + 1
    if port > LARGEST_PORT or (port == 0 and not listens):
        raise _invalid(address)
    return host, port


def join_address(host: str, port: int) -> str:
    """Return the address as text, as `split_address` reads it."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def _invalid(address: str) -> ConfigurationError:
    return ConfigurationError(
        f"{address!r} is not a valid address: expected host:port, or [host]:port for IPv6, with a "
        f"port from 1 to {LARGEST_PORT}"
    )
