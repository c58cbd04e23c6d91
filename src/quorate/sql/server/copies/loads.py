"""A node's part in loads: it stages and publishes groups, and receives their seeds."""

from __future__ import annotations

from typing import Final

from quorate.hosting.groups.group_set import GroupSet
from quorate.hosting.groups.staging import GIVEN_UP
from quorate.hosting.host import Host
from quorate.hosting.service import Caller
from quorate.kv.commands import Refusal, RefusalCode
from quorate.kv.requests import Failed
from quorate.sql.requests import (
    LOADS,
    SERVICE,
    ControlLoad,
    FinishUpload,
    LoadStaged,
    Step,
    WriteUpload,
)
from quorate.sql.server.copies.group_replica import DatabaseReplica
from quorate.sql.server.copies.uploads import SEED, Upload

NOT_LEADER: Final = Refusal(RefusalCode.NOT_LEADER, "this node does not lead the cluster")


class Loads:
    """The loads that one node takes part in."""

    def __init__(self, host: Host, groups: GroupSet[DatabaseReplica]) -> None:
        self._host = host
        self._groups = groups
        self._uploads: dict[int, Upload] = {}

    def older_member(self) -> str:
        """Return the address of a member whose release can't load files, or ""."""
        host = self._host
        older = host.peers.older(host.store.configuration.identifiers, SERVICE, LOADS)
        return host.address_of(older[0]) if older else ""

    def control(self, request: ControlLoad, caller: Caller) -> None:
        """Take a step of a load, if this node leads the store."""
        host, staging, name = self._host, self._groups.staging, request.database

        def answer(refusal: Refusal | None) -> None:
            if refusal is not None:
                caller.reply(Failed(request.id, refusal, host.address_of(host.store.leader)))
            elif staged := self._groups.staged.get(name):
                nodes = tuple(map(host.address_of, staged.place.nodes))
                caller.reply(LoadStaged(request.id, staged.place.group, nodes))
            else:
                caller.reply(LoadStaged(request.id, 0, ()))

        if not host.store.leads:
            answer(NOT_LEADER)
        elif request.step is Step.RENEW:
            staging.renew(request.token)
            answer(None)
        elif request.step is Step.DISCARD:
            staging.discard(name, request.token, answer)
        elif older := self.older_member():
            message = (
                f"loading a file requires all nodes to run the new release: upgrade {older} first"
            )
            answer(Refusal(RefusalCode.INVALID_REQUEST, message))
        elif request.step is Step.STAGE:
            staging.stage(name, request.token, answer)
        else:
            staging.publish(name, request.group, request.replaces, answer)

    def upload(self, request: WriteUpload | FinishUpload, caller: Caller) -> None:
        """Receive a part of a seed, or complete it."""

        def serve(is_current: bool) -> None:  # noqa: FBT001  a callback
            if upload := self._upload_for(request):
                upload.serve(request, caller.reply)
            else:
                caller.reply(Failed(request.id, GIVEN_UP if is_current else NOT_LEADER))

        if upload := self._upload_for(request):
            upload.serve(request, caller.reply)
        else:
            self._groups.refresh(serve)

    def close(self) -> None:
        """End all uploads."""
        while self._uploads:
            self._uploads.popitem()[1].close()

    def _upload_for(self, request: WriteUpload | FinishUpload) -> Upload | None:
        host, staged = self._host, self._groups.staged.get(request.database)
        if not staged or staged.place.group != request.group:
            return None
        if request.group not in self._uploads and host.node_id in staged.place.nodes:
            directory = host.ports.local.directory(self._groups.reserve(request.group))
            self._uploads[request.group] = Upload(
                f"{directory}/{SEED}", staged.place.start, host.cluster_id, host.ports
            )
        return self._uploads.get(request.group)

    def end_uploads(self) -> None:
        """End the uploads whose groups are not staged any more."""
        staged = {each.place.group for each in self._groups.staged.values()}
        for group in sorted(self._uploads.keys() - staged):
            self._uploads.pop(group).close()
