"""Lets a node carry out the lifecycle rules of buckets: once a day, and when they have changed.

This runs whether or not the gateway has had a client. It loads the rest only if a bucket has rules,
so that other nodes stay small.
"""

from __future__ import annotations

import asyncio
import logging
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from quorate.errors import InvalidRequest, QuorateError
from quorate.files.entries import ENTRIES, ROOT, RULES, Kind, decode_entry, name_in
from quorate.loading import LazyModule
from quorate.store import accounts
from quorate.store.backup_keys import RESTORING
from quorate.store.ownership import OWNERSHIP, seal_in
from quorate.store.types import prefix_end

if TYPE_CHECKING:
    import quorate.gateways.s3.expiry  # noqa: F401  for the import rules
    from quorate.gateways.user_clients import UserClients

logger: Final = logging.getLogger("quorate.gateway")

POLL_SECONDS: Final = 30.0
EXPIRY: Final = LazyModule("quorate.gateways.s3.expiry")


async def run(users: UserClients) -> None:
    """Carry out the rules of all buckets, until the task is cancelled."""
    day_seconds = users.node.config.s3_day_seconds
    done: dict[str, tuple[int, bytes]] = {}
    while True:
        await asyncio.sleep(min(POLL_SECONDS, day_seconds / 10))
        if not _has_all_files(users):
            continue
        today = users.node.time.passed_ms // (day_seconds * 1000)
        due = {name: (today, rules) for name, rules in _rules_by_bucket(users).items()}
        done = {name: state for name, state in done.items() if due.get(name) == state}
        for name in sorted(due.keys() - done.keys()):
            if await _expire(users, name, day_seconds):
                done[name] = due[name]


def _has_all_files(users: UserClients) -> bool:
    """Return False while a restore or a migration fills the store, and once that is sealed.

    A version would look like an orphan before its object has come, and free before its lock has.
    """
    keys = users.node.machine.history.live
    ownership = seal_in(keys.get(OWNERSHIP))
    return not (RESTORING in keys or ownership.is_unfinished or ownership.successor)


def _rules_by_bucket(users: UserClients) -> dict[str, bytes]:
    """Return the rules as this node has them. They may be old: each deletion reads them again."""
    found = {}
    tops = ENTRIES + ROOT
    for version in users.node.machine.history.live_ascending(tops, prefix_end(tops)):
        if RULES.encode() in version.value:
            with suppress(InvalidRequest, UnicodeError):
                entry = decode_entry(version.value)
                if entry.kind is Kind.DIRECTORY and RULES in entry.attributes:
                    found[name_in(version.key)] = entry.attributes[RULES]
    return found


async def _expire(users: UserClients, bucket: str, day_seconds: int) -> bool:
    """Carry out the rules of a bucket. Return False if that has to be tried again."""
    user = accounts.ROOT if users.node.machine.accounts.enabled else ""
    try:
        expiry = await asyncio.to_thread(EXPIRY.load)
        async with users.client_of(user) as client:
            now_ms = users.node.time.passed_ms
            await expiry.expire(client.files.tree, bucket, now_ms, day_seconds * 1000)
    except QuorateError as error:
        logger.warning(
            "can't apply the lifecycle rules of %s, and will try again: %s", bucket, error
        )
        return False
    except Exception:
        logger.exception("the lifecycle rules of %s failed", bucket)
    return True
