"""Copies the persistent znodes of a running ZooKeeper into the cluster's tree."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Final

import msgspec

from quorate.engines.zookeeper.session import Servers
from quorate.errors import InvalidRequest, PermissionDenied
from quorate.runtime.real.ports import real_ports
from quorate.runtime.transport.tls import ReloadingContext, TlsConfig
from quorate.tree.acl import is_supported
from quorate.tree.client.znodes import Znodes, check_path, first_in_use
from quorate.tree.client.zookeeper_source import Source
from quorate.tree.znodes import BUILT_IN, RESERVED, ROOT, Znode, ancestors_of

WALKS_MAX: Final = 4


class ZnodesCopied(msgspec.Struct, frozen=True):
    """What a migration has copied, and what not."""

    path: str
    znodes: int
    ephemerals: int
    """How many were left out."""
    changing: list[str]
    """The znodes that still changed in the last walk. Without any, the copy is of one moment."""
    unknown_schemes: dict[str, list[str]]
    """The znodes whose ACLs have each scheme that the gateway lacks. No client matches it."""
    quotas: list[str]
    """The paths that have a quota in the source, and none here."""


async def copy_znodes(  # noqa: PLR0913  the options of a connection
    addresses: Sequence[str],
    target: Znodes,
    *,
    path: str = ROOT,
    logins: Sequence[tuple[str, str]] = (),
    tls: TlsConfig | None = None,
    replace: bool = False,
    may_change: bool = True,
    timeout: float = 10.0,  # noqa: ASYNC109  of each request, as a client has it
    on_progress: Callable[[int, int], None] = lambda _seen, _known: None,
) -> ZnodesCopied:
    """Copy the subtree at `path` of the ZooKeeper at `addresses` to the same path of `target`.

    It appears at once, or not at all. `logins` are users and passwords of the scheme digest, and
    `timeout` (seconds) limits each request. Raises InvalidRequest if the source lacks the path, or
    the target has it and it may not `replace` that, or znodes keep changing unless they
    `may_change`; PermissionDenied or LimitExceeded for a znode
    that can't be copied; and Unavailable.
    """
    check_path(path)
    if f"{path}/".startswith(f"{RESERVED}/"):
        raise InvalidRequest(f"{RESERVED} describes the ensemble itself, and is not copied")
    if (found := await first_in_use(target.router, path)) and not replace:
        raise InvalidRequest(
            f"the cluster already has the znode {found!r}: replace it, or delete it first"
        )
    context = None if tls is None else ReloadingContext.for_client(tls)
    servers = Servers(tuple(addresses), real_ports(), context, None)
    digests = [f"{user}:{password}".encode() for user, password in logins]
    source = Source(servers, path, digests, timeout, on_progress)
    try:
        quotas = []
        with suppress(PermissionDenied):  # they are only named
            quotas = await source.quotas()
        changing, zxid = await _walk_until_unchanged(source)
        above = await _ancestors(source, target, path)
    finally:
        await source.close()
    if path not in source.copied:
        raise InvalidRequest(f"ZooKeeper has no persistent znode {path!r}")
    if changing and not may_change:
        raise InvalidRequest(
            f"nothing was copied, since znodes such as {changing[0]!r} keep changing: stop the "
            "programs that write, or pass --copy for a trial with what can be read"
        )
    load, top = target.router.load(), path.removesuffix("/")
    for each, copied in source.copied.items():
        await load.add(each.removesuffix("/").removeprefix(top), copied.znode)
    await load.publish(path, replace=replace, zxid=zxid, above=above)
    count = sum(each not in BUILT_IN for each in source.copied)
    return ZnodesCopied(path, count, source.ephemerals, changing, _unknown_schemes(source), quotas)


async def _ancestors(source: Source, target: Znodes, path: str) -> list[Znode]:
    """Return those that the target lacks; else the parent, for its counter, if it is readable."""
    if missing := [each for each in ancestors_of(path) if not await target.get(each)]:
        return await source.without_data(missing)
    with suppress(PermissionDenied):
        return await source.without_data(ancestors_of(path)[:1])
    return []


async def _walk_until_unchanged(source: Source) -> tuple[list[str], int]:
    """Return what the last walk found changed, and the source's zxid after it."""
    changed, zxid = list[str](), await source.zxid()
    for _ in range(WALKS_MAX):
        before, changed = zxid, await source.walk()
        zxid = await source.zxid()
        if zxid == before or not changed:
            return [], zxid
    return changed, zxid


def _unknown_schemes(source: Source) -> dict[str, list[str]]:
    found: dict[str, list[str]] = {}
    for path, copied in source.copied.items():
        for scheme in {
            scheme for _, scheme, who in copied.znode.acl if not is_supported(scheme, who)
        }:
            found.setdefault(scheme, []).append(path)
    return {scheme: sorted(found[scheme]) for scheme in sorted(found)}
