"""etcd's Cluster service: lists, adds, removes, updates and promotes members.

A member of etcd has peer URLs; one of Quorate has a single address and a name. A member that is
added by this API has its address as name, until its node starts with another name. As in etcd, a
change is refused if the cluster could lose its majority by it. Source: etcd 3.5,
`server/etcdserver/server.go` and `api/membership/cluster.go`.
"""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from typing import Any, Final
from urllib.parse import urlsplit

from quorate.codecs.etcd import error_codes
from quorate.codecs.etcd.messages import MESSAGES
from quorate.engines.cluster import ClusterStore
from quorate.engines.cluster.probe import probe
from quorate.engines.cluster.store import wait_for_member
from quorate.errors import (
    ConfigurationError,
    MembershipRefused,
    OutcomeUnknown,
    QuorateError,
    Unavailable,
)
from quorate.gateways.etcd.auth import need_root
from quorate.gateways.etcd.errors import refuse
from quorate.gateways.etcd.translation import Headers
from quorate.kv.requests import MemberStatus, Status
from quorate.protocol.raft.membership import (
    AddLearner,
    Change,
    Member,
    Promote,
    Remove,
    UpdateAddress,
)
from quorate.runtime.concurrency.tasks import TaskScope
from quorate.runtime.transport.address import split_address
from quorate.runtime.transport.tls import TlsConfig

PROBE_TIMEOUT_SECONDS: Final = 0.5


class MemberProbes:
    """Asks members for their status, and remembers each one's last answer."""

    def __init__(self, cluster: int, tls: TlsConfig | None) -> None:
        self._cluster = cluster
        self._tls = tls
        self._known: dict[int, Status] = {}

    async def look(self, members: Sequence[MemberStatus]) -> dict[int, Status]:
        """Return the status of each member that answers, by its id."""
        found = await asyncio.gather(*(self._ask(member) for member in members))
        answers = {
            member.id: status
            for member, status in zip(members, found, strict=True)
            if status is not None and status.node_id == member.id
        }
        self._known |= answers
        return answers

    def etcd_address(self, member: int) -> str:
        """Return the address at which a member last served etcd's API; empty if none is known."""
        known = self._known.get(member)
        return known.etcd if known else ""

    def name(self, member: MemberStatus) -> str:
        """Return a member's name; empty if it was added without one and has never run."""
        if member.name != member.address:
            return member.name
        known = self._known.get(member.id)
        return known.name if known else ""

    async def _ask(self, member: MemberStatus) -> Status | None:
        try:
            return await probe(
                member.address, self._cluster, tls=self._tls, patience=PROBE_TIMEOUT_SECONDS
            )
        except QuorateError, OSError:
            return None


_Member: Final = MESSAGES["Member"]
SETTLED_SECONDS: Final = 5.0
PROMOTION_SECONDS: Final = 0.5
"""How often a new member is asked whether it has caught up."""
LAG_ENTRIES_SHARE: Final = 0.9
"""The share of the leader's log that a learner needs to be promoted (etcd's readyPercent)."""


class DeferredPromotions:
    """Gives a vote to the second member of a cluster as soon as its node has caught up.

    With an earlier vote, the first member could do nothing alone, until the second one runs. If
    this node stops before, the new member stays a learner, which `member promote` changes.
    """

    def __init__(
        self, open_store: Callable[[], ClusterStore], neighbours: MemberProbes, scope: TaskScope
    ) -> None:
        self._open_store = open_store
        self._neighbours = neighbours
        self._scope = scope

    def begin(self, identifier: int) -> None:
        """Promote this member later, if it is still a learner then."""
        self._scope.spawn(self._promote(identifier), f"promotion of the member {identifier:x}")

    async def _promote(self, identifier: int) -> None:
        store = self._open_store()
        try:
            waits = True
            while waits:
                await asyncio.sleep(PROMOTION_SECONDS)
                with suppress(Unavailable, OutcomeUnknown, MembershipRefused):
                    waits = await self._try(store, identifier)
        finally:
            await store.close()

    async def _try(self, store: ClusterStore, identifier: int) -> bool:
        """Promote the member if it is ready; return whether to try again."""
        members = (await store.members()).members
        found = [member for member in members if member.id == identifier]
        if not found or found[0].part != "learner":
            return False
        if await has_caught_up(store, self._neighbours, found[0]):
            await store.change_members(Promote(identifier))
        return True


async def has_caught_up(
    store: ClusterStore, neighbours: MemberProbes, learner: MemberStatus
) -> bool:
    """Return whether a learner runs and has nearly all of the leader's log."""
    leader = await store.status()
    status = (await neighbours.look([learner])).get(learner.id)
    return status is not None and status.applied_index >= leader.commit_index * LAG_ENTRIES_SHARE


class ClusterService:
    """The methods of etcd's Cluster service. `scheme` is used for the members' URLs."""

    def __init__(
        self,
        store: ClusterStore,
        headers: Headers,
        neighbours: MemberProbes,
        scheme: str,
        promotions: DeferredPromotions,
    ) -> None:
        self._promotions = promotions
        self._store = store
        self._headers = headers
        self._neighbours = neighbours
        self._scheme = scheme

    async def list(self, _: Any) -> Any:
        """List the members."""
        return self._answer("MemberListResponse", await self._members())

    async def add(self, request: Any) -> Any:
        """Add a member; its node starts later."""
        await need_root(self._store)
        address = _address_of(request.peerURLs)
        members = await self._members()
        if any(member.address == address for member in members):
            raise refuse(error_codes.PEER_URL_EXISTS)
        if request.isLearner and any(member.part == "learner" for member in members):
            raise refuse(error_codes.TOO_MANY_LEARNERS)
        identifier = secrets.randbits(62) + 1
        is_second = sum(member.part == "voter" for member in members) == 1
        if not request.isLearner and not is_second:
            await self._check_majority(members, voters=1)
        await self._change(AddLearner(Member(identifier, address, address)))
        await self._converged(identifier, "learner", "voter")
        if is_second and not request.isLearner:
            self._promotions.begin(identifier)
        elif not request.isLearner:
            await self._change(Promote(identifier))
            await self._converged(identifier, "voter")
        members = await self._members()
        added = next(member for member in members if member.id == identifier)
        answer = self._answer("MemberAddResponse", members)
        answer.member.CopyFrom(self._member(added))
        return answer

    async def remove(self, request: Any) -> Any:
        """Remove a member for good."""
        await need_root(self._store)
        members = await self._members()
        found = _find(members, request.ID)
        if found.part == "voter":
            rest = [member for member in members if member.id != found.id]
            await self._check_majority(rest, voters=0)
        await self._change(Remove(request.ID))
        await self._converged(request.ID, "")
        return self._answer("MemberRemoveResponse", await self._members())

    async def update(self, request: Any) -> Any:
        """Change a member's address."""
        await need_root(self._store)
        address = _address_of(request.peerURLs)
        members = await self._members()
        found = _find(members, request.ID)
        if any(member.address == address and member is not found for member in members):
            raise refuse(error_codes.PEER_URL_EXISTS)
        if found.address != address:
            await self._change(UpdateAddress(request.ID, address))
        return self._answer("MemberUpdateResponse", await self._members())

    async def promote(self, request: Any) -> Any:
        """Give a learner a vote, if it has caught up."""
        await need_root(self._store)
        found = _find(await self._members(), request.ID)
        if found.part != "learner":
            raise refuse(error_codes.MEMBER_NOT_LEARNER)
        if not await has_caught_up(self._store, self._neighbours, found):
            raise refuse(error_codes.LEARNER_NOT_READY)
        await self._change(Promote(request.ID))
        await self._converged(request.ID, "voter")
        return self._answer("MemberPromoteResponse", await self._members())

    async def _members(self) -> Sequence[MemberStatus]:
        """Return the members, and ask each for its etcd address."""
        members = (await self._store.members()).members
        await self._neighbours.look(members)
        return members

    async def _check_majority(self, members: Sequence[MemberStatus], *, voters: int) -> None:
        """Refuse a change after which no majority would run; `voters` new ones don't run yet."""
        running = await self._neighbours.look(members)
        voting = [member for member in members if member.part == "voter"]
        alive = sum(member.id in running for member in voting)
        if alive < (len(voting) + voters) // 2 + 1:
            raise refuse(error_codes.MEMBER_NOT_ENOUGH_STARTED)

    async def _change(self, change: Change) -> None:
        try:
            await self._store.change_members(change)
        except MembershipRefused:
            raise refuse(error_codes.MEMBER_NOT_ENOUGH_STARTED) from None

    async def _converged(self, identifier: int, *parts: str) -> None:
        try:
            async with asyncio.timeout(SETTLED_SECONDS):
                await wait_for_member(self._store, identifier, parts)
        except TimeoutError:
            raise refuse(error_codes.TIMEOUT) from None

    def _answer(self, name: str, members: Sequence[MemberStatus]) -> Any:
        return MESSAGES[name](
            # As in etcd, answers about members have no revision.
            header=self._headers.at(0),
            members=[self._member(member) for member in members],
        )

    def _member(self, member: MemberStatus) -> Any:
        etcd = self._neighbours.etcd_address(member.id)
        return _Member(
            ID=member.id,
            name=self._neighbours.name(member),
            peerURLs=[f"{self._scheme}://{member.address}"],
            clientURLs=[f"{self._scheme}://{etcd}"] if etcd else [],
            isLearner=member.part == "learner",
        )


def _find(members: Iterable[MemberStatus], identifier: int) -> MemberStatus:
    for member in members:
        if member.id == identifier:
            return member
    raise refuse(error_codes.MEMBER_NOT_FOUND)


def _address_of(urls: Sequence[str]) -> str:
    """Return the address in a member's only URL; etcd allows several URLs."""
    if len(urls) != 1:
        raise refuse(error_codes.BAD_MEMBER_URLS)
    parts = urlsplit(urls[0])
    try:
        split_address(parts.netloc)
    except ConfigurationError:
        raise refuse(error_codes.BAD_MEMBER_URLS) from None
    if parts.scheme not in ("http", "https") or parts.path not in ("", "/"):
        raise refuse(error_codes.BAD_MEMBER_URLS)
    return parts.netloc
