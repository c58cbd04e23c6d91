"""etcd's Maintenance service: status, alarms, hashes, backups, and moving the leader.

Defragmenting does nothing, because the store is in memory. A backup has the format of `quorate
snapshot save`, padded to blocks of 512 bytes and followed by its SHA-256: by these, etcd's tools
recognize a complete file. Source: etcd 3.5, `server/etcdserver/api/v3rpc/maintenance.go`.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable
from typing import Any, Final

from google_crc32c import extend

from quorate.codecs.etcd import error_codes
from quorate.codecs.etcd.messages import MESSAGES
from quorate.engines.cluster import ClusterStore
from quorate.gateways.etcd.auth import need_root
from quorate.gateways.etcd.errors import refuse
from quorate.gateways.etcd.node_state import OwnMember
from quorate.gateways.etcd.translation import Headers
from quorate.gateways.grpc.methods import Code, RpcError, StreamCall
from quorate.hosting.host import STORE_GROUP
from quorate.kv.commands import Alarm, AlarmKind
from quorate.runtime.disk.backup_file import padding
from quorate.runtime.disk.snapshots import SnapshotMeta, encode_chunk, encode_footer, encode_header

ETCD_VERSION: Final = "3.5.17"
"""The version of etcd's API that is served; some clients choose their requests by it."""
GET: Final = 0
ACTIVATE: Final = 1
NAMES: Final = {AlarmKind.NO_SPACE: "NOSPACE", AlarmKind.CORRUPT: "CORRUPT"}


class MaintenanceService:
    """The methods of etcd's Maintenance service, for one node."""

    def __init__(self, store: ClusterStore, headers: Headers, node: OwnMember) -> None:
        self._store = store
        self._headers = headers
        self._node = node

    async def alarm(self, request: Any) -> Any:
        """List alarms, or raise or clear one."""
        kinds = {kind.value: kind for kind in AlarmKind}
        if request.action == GET:
            raised = await self._store.alarms()
            return self._alarms(alarm for alarm in raised if request.alarm in (0, alarm.kind))
        if request.alarm not in kinds:
            return self._alarms(())
        alarm = Alarm(request.memberID, kinds[request.alarm])
        if request.action == ACTIVATE:
            await self._store.raise_alarm(alarm)
            return self._alarms((alarm,))
        there = alarm in await self._store.alarms()
        await self._store.disarm_alarm(alarm)
        return self._alarms((alarm,) if there else ())

    def _alarms(self, alarms: Iterable[Alarm]) -> Any:
        member = MESSAGES["AlarmMember"]
        return MESSAGES["AlarmResponse"](
            header=self._headers.latest(),
            alarms=[member(memberID=alarm.member, alarm=alarm.kind) for alarm in alarms],
        )

    async def status(self, _: Any) -> Any:
        """Return this member's status."""
        state = await self._node.state()
        status = state.status
        errors = [] if status.leader else [error_codes.NO_LEADER.text]
        alarms = dict.fromkeys(state.alarms)
        if status.store_bytes >= state.quota_bytes:
            alarms[Alarm(status.node_id, AlarmKind.NO_SPACE)] = None
        errors += [f"memberID:{each.member} alarm:{NAMES[each.kind]} " for each in alarms]
        return MESSAGES["StatusResponse"](
            header=self._headers.at(status.revision),
            version=ETCD_VERSION,
            dbSize=status.store_bytes,
            dbSizeInUse=status.store_bytes,
            leader=status.leader,
            raftIndex=status.commit_index,
            raftTerm=status.term,
            raftAppliedIndex=status.applied_index,
            errors=errors,
            isLearner=state.is_learner,
            dbSizeQuota=state.quota_bytes,
        )

    async def defragment(self, _: Any) -> Any:
        """Do nothing: the store is in memory."""
        await need_root(self._store)
        return MESSAGES["DefragmentResponse"](header=self._headers.latest())

    async def hash(self, _: Any) -> Any:
        """Return a hash of all keys on this member."""
        await need_root(self._store)
        found = await self._node.hash_keys(0)
        return MESSAGES["HashResponse"](header=self._headers.at(found.revision), hash=found.hash)

    async def hash_kv(self, request: Any) -> Any:
        """Return a hash of all keys on this member, at a revision."""
        await need_root(self._store)
        found = await self._node.hash_keys(max(0, request.revision))
        present = (await self._node.state()).status.revision
        return MESSAGES["HashKVResponse"](
            header=self._headers.at(present),
            hash=found.hash,
            compact_revision=found.compact_revision or -1,
            hash_revision=found.revision,
        )

    async def snapshot(self, call: StreamCall) -> None:
        """Stream a backup of the whole store."""
        await call.receive()
        stream = self._store.save_snapshot()
        start = await stream.begin()
        meta = SnapshotMeta(STORE_GROUP, start.index, start.term, start.configuration)
        digest = hashlib.sha256()
        size = body = checksum = 0
        response = MESSAGES["SnapshotResponse"]

        async def send(part: bytes) -> None:
            nonlocal size
            size += len(part)
            digest.update(part)
            header = self._headers.latest()
            await call.send(response(header=header, blob=part, version=ETCD_VERSION))

        header = encode_header(meta)
        checksum = extend(checksum, header)
        await send(header)
        async for chunk in stream:
            part = encode_chunk(chunk)
            checksum = extend(checksum, part)
            body += len(chunk)
            await send(part)
        await send(encode_footer(body, checksum))
        await send(padding(size))
        await call.send(response(header=self._headers.latest(), blob=digest.digest()))

    async def move_leader(self, request: Any) -> Any:
        """Make a voter the leader."""
        await need_root(self._store)
        members = (await self._store.members()).members
        voters = [member.id for member in members if member.part == "voter"]
        if request.targetID not in voters:
            raise refuse(error_codes.BAD_LEADER_TRANSFEREE)
        await self._store.transfer_leadership(request.targetID)
        return MESSAGES["MoveLeaderResponse"](header=self._headers.latest())

    async def downgrade(self, _: Any) -> Any:
        """Refuse: this is not an etcd, so it can't be downgraded."""
        await need_root(self._store)
        raise RpcError(
            Code.FAILED_PRECONDITION, "etcdserver: this is not an etcd server: no downgrade"
        )
