"""Asks a cluster to bring back a Raft group that has lost its majority, for all kinds of data."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from datetime import UTC, datetime

from quorate.engines.cluster.pool import LeaderOf, NodePool, Retry
from quorate.errors import InvalidRequest, Unavailable
from quorate.kv.requests import AskStatus, GroupRecovered, RecoverGroup, Status
from quorate.kv.versions import HOSTING, RECOVERY_VERSION


@dataclass(frozen=True)
class GroupRecovery:
    """What a recovery did, or would do. `str()` gives a readable summary."""

    title: str
    """What was recovered, such as "shard 2"."""
    source: str
    """The address of the node with the best copy."""
    last_write_ms: int
    """The time of that copy's last write, in Unix milliseconds; 0 if unknown."""
    lost: tuple[str, ...]
    """The nodes whose copies can't be used. They may have later writes."""
    is_done: bool = False
    gaps: tuple[str, ...] = ()
    """Descriptions of the damage that the recovery found in that copy."""

    def __str__(self) -> str:
        verb = "was recovered" if self.is_done else "can be recovered"
        text = f"{self.title} {verb} from the copy on {self.source}"
        if self.last_write_ms:
            time = datetime.fromtimestamp(self.last_write_ms / 1000, UTC)
            text += f", whose last write is of {time:%Y-%m-%d %H:%M:%S} UTC"
        lost = (
            ", ".join(dict.fromkeys(node or "removed nodes" for node in self.lost)) or "other nodes"
        )
        text += f". Later writes that reached only {lost} are lost with that."
        return text + "".join(f" Also, {each}." for each in self.gaps)


async def recover_group(
    pool: NodePool,
    request: Callable[[int, str, bool, float], RecoverGroup],
    name: str,
    *,
    title: str,
    remedy: str,
    force: bool,
) -> GroupRecovery | None:
    """Recover a group, or without `force` only find its best copy. None: it needs no recovery.

    Raises InvalidRequest if a node runs an older release, and Unavailable with the `remedy` if no
    copy can be reached.
    """
    for status in (await pool.call_all(AskStatus, until=_soon(pool))).values():
        # It would only close the connection, again and again.
        if isinstance(status, Status) and status.services.get(HOSTING, 0) < RECOVERY_VERSION:
            raise InvalidRequest(
                f"a recovery requires all nodes to run the new release: upgrade {status.name} first"
            )
    route = LeaderOf()

    async def ask(*, force: bool) -> GroupRecovered:
        # The time must last for the surveys of two nodes: any one, and that with the best copy.
        answer: GroupRecovered = await pool.call(
            route,
            lambda number: request(number, name, force, pool.timeout / 4),
            retry=Retry.SAFE if force else Retry.READ,
            patient=True,
        )
        return answer

    found = await ask(force=False)
    if force and found.source:
        plan, found = found, await ask(force=True)
        if found.has_majority and found.group != plan.group:
            found = plan  # it was done, by an attempt whose answer was lost or by somebody else
    if found.has_majority or not found.group:
        return None
    if not found.source:
        raise Unavailable(
            f"no replica of {title} that has data is reachable: start one of its nodes, or {remedy}"
        )
    return GroupRecovery(title, found.source, found.last_write_ms, found.lost, force, found.gaps)


def _soon(pool: NodePool) -> float:
    """Return how long to wait for the status of nodes, some of which are gone."""
    return pool.deadline() - pool.timeout * 0.75
