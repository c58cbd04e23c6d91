"""`GroupService`: a service whose data is in Raft groups. It routes, recovers and spreads them.

A kind of data supplies its `Replica`, the reader of its files for a recovery, and its requests.
"""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Iterable, Mapping, Sequence
from functools import partial
from typing import Any, ClassVar, Generic

from quorate.hosting.groups.groups import Groups
from quorate.hosting.groups.hosted_group import ReplicaT
from quorate.hosting.groups.leaders import LeaderSpreading
from quorate.hosting.groups.recovery.offline import CopyFiles, recover_groups
from quorate.hosting.groups.recovery.online import OnlineRecovery
from quorate.hosting.groups.replica import Base, GroupKind
from quorate.hosting.groups.routing import NO_LEADER, detour, is_lost
from quorate.hosting.host import Host
from quorate.hosting.recovery import ServiceRecovery, Survivors
from quorate.hosting.service import Caller, Service
from quorate.hosting.status import ReplicaSet, ServiceStatus
from quorate.kv.commands import Refusal, RefusalCode
from quorate.kv.requests import Failed
from quorate.runtime.transport.connection import Connection


class GroupService(Service, Generic[ReplicaT]):
    """One kind of groups on one node. `serve` passes the requests for a group to `route`."""

    kind: ClassVar[GroupKind]
    files: ClassVar[type[CopyFiles[Any]]]

    def __init__(self, host: Host, groups: Groups) -> None:
        super().__init__(host, groups)
        self.all = groups.define(self.kind, self.new_replica)
        self.recovery = OnlineRecovery(host, self.all, self.seed)
        self.all.on_recovery = self.recovery.received
        self._spreading = LeaderSpreading(host, self.all, self.status)
        self._held: dict[tuple[object, str], list[tuple[Any, Caller]]] = {}
        """By client and group, the requests that wait for the store. They keep their order."""

    @abstractmethod
    def new_replica(self, host: Host, directory: str) -> ReplicaT:
        """Return this node's copy of a group. It must not block."""

    @abstractmethod
    def serve_here(self, request: Any, replica: ReplicaT, caller: Caller) -> None:
        """Carry out a request on this node's copy, or send it to the group's leader."""

    @abstractmethod
    def serve_missing(self, name: str, request: Any, caller: Caller) -> None:
        """Answer a request for a group that does not exist."""

    @abstractmethod
    async def seed(self, replica: ReplicaT, directory: str, base: Base) -> Sequence[str]:
        """Write the first files of a new group at `base`: a copy, with all entries of its log.

        The copy stays as it is. Return what is damaged in it, in sentences. Raises
        QuorateError and OSError.
        """

    def knows(self, request: Any) -> bool:  # noqa: ARG002  a hook
        """Return False if this node's store lacks something else that a request names."""
        return True

    def serve_lost(self, name: str, request: Any, caller: Caller) -> None:
        """Answer a request for a group that no member holds."""
        message = f"the {self.kind.noun} {name!r} is lost: {self.remedy(name)}"
        caller.reply(Failed(request.id, Refusal(RefusalCode.UNAVAILABLE, message)))

    def route(
        self,
        name: str,
        request: Any,
        caller: Caller,
        *,
        may_be_stale: bool = False,
        is_bound: bool = False,
    ) -> None:
        """Serve a request for a group, or say where it has to go, once the catalogue is fresh.

        A request that `is_bound` to this node is never sent away for a slow store. Nor is one that
        took long to arrive: when it came again, the catalogue would be stale once more.
        """
        if name not in self.all.places or may_be_stale or self.all.freshness.is_fresh():
            self._check(name, request, caller)
        else:
            is_bound |= isinstance(caller.client, Connection) and caller.client.is_moving
            refuse = None if is_bound else partial(caller.reply, Failed(request.id, NO_LEADER))
            self.all.freshness.wait(partial(self._check, name, request, caller), refuse)

    def _check(self, name: str, request: Any, caller: Caller) -> None:
        """Ask the store first, if another node may know more of what a request names."""
        if self._held and (caller.client, name) in self._held:
            self._held[caller.client, name].append((request, caller))
        elif self._is_known(name, request):
            self._decide(name, request, caller)
        else:
            self._hold(caller.client, name, [(request, caller)])

    def _is_known(self, name: str, request: Any) -> bool:
        return name in self.all.places and name not in self.all.staged and self.knows(request)

    def _hold(self, client: object, name: str, requests: list[tuple[Any, Caller]]) -> None:
        self._held[client, name] = requests
        self.all.refresh(partial(self._release, client, name, len(requests)))

    def _release(self, client: object, name: str, count: int, is_current: bool) -> None:  # noqa: FBT001  a callback
        """Decide the `count` requests that came before the store was asked, and check the rest."""
        held = self._held.pop((client, name))
        for at, (request, caller) in enumerate(held):
            if not is_current:
                caller.reply(Failed(request.id, NO_LEADER))
            elif at < count or self._is_known(name, request):
                self._decide(name, request, caller)
            else:
                self._hold(client, name, held[at:])
                return

    def _decide(self, name: str, request: Any, caller: Caller) -> None:
        place, copy = self.all.places.get(name), self.all.copy_of(name)
        if place is None:
            self.serve_missing(name, request, caller)
        elif copy is not None and copy.serves:
            self.serve_here(request, copy.replica, caller)
        elif is_lost(self.host, place):
            self.serve_lost(name, request, caller)
        else:
            caller.reply(Failed(request.id, *detour(self.host, place, copy, self.kind.noun)))

    def open_replicas(self) -> list[ReplicaT]:
        """Return the copies that are open now."""
        return [copy.replica for copy in self.all.hosted.values() if not copy.trouble]

    def start(self) -> None:
        """Begin to take back the lead of groups after failovers."""
        self.host.scope.spawn(self._spreading.run(), "spread-leaders")

    def status(self) -> ServiceStatus:
        """Return the state of this node's copies."""
        return self.all.status()

    async def replica_sets(self, statuses: Mapping[int, ServiceStatus]) -> Iterable[ReplicaSet]:
        """Return the nodes of each group."""
        return list(self.all.replica_sets(statuses))

    @classmethod
    def recover(cls, survivors: Survivors) -> ServiceRecovery:
        """Take the best copy of each group, with the entries of its log."""
        return recover_groups(survivors, cls.kind, cls.files(survivors))

    async def close(self) -> None:
        """Do nothing: the node closes the groups."""
