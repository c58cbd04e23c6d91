"""Keeps web pages of other origins away from a node's HTTP port, and names that port."""

from __future__ import annotations

import ipaddress
import socket
from collections.abc import Container
from urllib.parse import urlsplit

from aiohttp import web

from quorate.node.node import Node
from quorate.runtime.transport.address import join_address, split_address


def refusal_of_page(request: web.Request, node: Node) -> str:
    """Return why a request may come from a stranger's page, or nothing.

    While no login is needed, it must name an address or a name of this machine: a stranger's name
    that leads here would have its own origin.
    """
    if node.machine.accounts.enabled:
        return refusal_of_stranger(request, own_names=None)
    host, url = split_address(node.config.address)[0], urlsplit(node.config.http_url)
    return refusal_of_stranger(request, (socket.gethostname().lower(), host.lower(), url.hostname))


def refusal_of_stranger(request: web.BaseRequest, own_names: Container[str | None] | None) -> str:
    """Return why a request may come from a stranger's page, or nothing.

    Its host must be an address, `localhost`, or one of `own_names`. None allows every name.
    """
    origin = request.headers.get("Origin")
    hosts = {request.host, request.headers.get("X-Forwarded-Host", request.host)}
    try:
        if origin is not None and urlsplit(origin).netloc not in hosts:
            return "a page of another origin can't use this node"
        name = urlsplit(f"//{request.host}").hostname or ""
    except ValueError:
        return "the request's Origin or Host is malformed"
    if own_names is not None and name not in own_names and not _is_address(name):
        return (
            "while accounts are off, use the address of the node or localhost, not another host "
            "name"
        )
    return ""


def reachable(address: str, member: str) -> str:
    """Return an address with the member's host, if it stands for all of a machine's addresses."""
    host, port = split_address(address, listens=True)
    if host not in ("", "0.0.0.0", "::"):  # noqa: S104  compared, not listened at
        return address
    return join_address(split_address(member)[0], port)


def _is_address(name: str) -> bool:
    if name == "localhost":
        return True
    try:
        ipaddress.ip_address(name)
    except ValueError:
        return False
    return True
