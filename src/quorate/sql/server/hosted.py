"""`Databases`: SQL databases as a service of a node. Each is a Raft group with a SQLite file."""

from __future__ import annotations

import asyncio
import shlex
from collections.abc import Iterator, Mapping, Sequence
from functools import partial
from shutil import rmtree
from typing import ClassVar, Final, TypeAlias

import msgspec

from quorate.errors import InvalidRequest, QuorateError
from quorate.hosting.groups.groups import Groups
from quorate.hosting.groups.hosted_group import HostedGroup
from quorate.hosting.groups.replica import Base, GroupKind
from quorate.hosting.groups.routing import NO_LEADER
from quorate.hosting.groups.service import GroupService
from quorate.hosting.host import Host
from quorate.hosting.service import Caller
from quorate.hosting.status import ServiceStatus
from quorate.kv.accounts import Rights
from quorate.kv.commands import Refusal, RefusalCode
from quorate.kv.refusals import refusal_of
from quorate.kv.requests import Failed
from quorate.runtime.monitoring.prometheus import Metric, gauge
from quorate.sql.names import check_name, no_database
from quorate.sql.requests import (
    CHECKS,
    SERVICE,
    VOTES,
    AskChangedRows,
    CheckCopies,
    CheckState,
    ControlLoad,
    CopyChecked,
    DatabaseAbout,
    DatabaseRequest,
    DatabasesListed,
    DeleteDatabase,
    ExportCopy,
    FinishUpload,
    InspectCopy,
    ListDatabases,
    OpenStream,
    PinState,
    ReadStream,
    RecoverDatabase,
    RunInTransaction,
    RunStatements,
    SavePinned,
    SetDatabaseCopies,
    SqlRequest,
    StatementsRan,
    Step,
    UnpinState,
    WriteUpload,
)
from quorate.sql.server.branch_rights import BranchRights
from quorate.sql.server.copies.group_replica import DatabaseReplica
from quorate.sql.server.copies.kept_copies import kept_files, kept_path
from quorate.sql.server.copies.loads import Loads
from quorate.sql.server.copies.recovery import DatabaseFiles, write_seed
from quorate.sql.server.copies.uploads import SEED
from quorate.sql.server.legacy.recovery import export_copy, inspect_copy, revive_abandoned
from quorate.sql.server.legacy.refusals import reply_to
from quorate.sql.server.messages import Vote
from quorate.sql.server.missing import MissingDatabases
from quorate.sql.server.prepared.watch import PreparedTransactions
from quorate.sql.server.reading.pins import Pins
from quorate.sql.server.rights import check_request, may_read, may_write
from quorate.sql.server.service import refuse_write
from quorate.sql.server.statements.allowed_functions import ALLOWED
from quorate.sql.server.statements.growth import may_grow
from quorate.store.types import ReadConsistency

Routed: TypeAlias = DatabaseRequest | PinState | CheckCopies
"""The requests that go to a node with a copy."""
SHOWN_MAX: Final = 100
"""So many databases have metrics of their own, since monitoring keeps each series for long."""
FIGURES: Final = {
    "usable": "1 if the copy of the database on this node can be used.",
    "is_leader": "1 on the node that leads the database.",
    "committed_index": "Index of the database's last committed log entry.",
    "applied_index": "Index of the last entry applied to this replica.",
    "size_bytes": "Disk space used by this replica.",
    "requests_total": "Client requests for the database.",
}
"""The metrics of a copy, with what they say."""
CREATION_POLL_SECONDS: Final = 0.002
CHANGES: Final = {DeleteDatabase: "drop database", SetDatabaseCopies: "set copies of database"}
CREATION_POLLS: Final = 100
STALE: Final = ReadConsistency.STALE


class Databases(GroupService[DatabaseReplica]):
    """The databases of one node."""

    name = SERVICE
    kind = GroupKind(SERVICE, 0, "database")
    files = DatabaseFiles
    unit = "databases"
    version = VOTES
    requests: ClassVar[Mapping[type, str]] = {
        RunStatements: "sql",
        RunInTransaction: "sql_transaction",
        OpenStream: "sql_stream",
        ReadStream: "sql_stream",
        **dict.fromkeys((AskChangedRows, ListDatabases, DeleteDatabase, SetDatabaseCopies), ""),
        **dict.fromkeys((ControlLoad, WriteUpload, FinishUpload, InspectCopy, ExportCopy), ""),
        **dict.fromkeys((PinState, SavePinned, UnpinState, CheckCopies, RecoverDatabase), ""),
    }
    waiting_reads = (
        OpenStream,
        ReadStream,
        AskChangedRows,
        SavePinned,
        ExportCopy,
        RecoverDatabase,
    )
    direct_requests = (RunStatements, RunInTransaction)
    messages = (Vote,)

    def __init__(self, host: Host, groups: Groups) -> None:
        super().__init__(host, groups)
        ALLOWED.load(host.settings.sql_functions)
        self._branches = BranchRights(host.machine)
        self._differences: dict[int, tuple[int, str]] = {}
        """By group: at which entry this node's copy has differed last, and how."""
        self._damaged: dict[int, str] = {}
        """The groups whose damage is reported, with the names of their databases."""
        new_thread = partial(host.ports.background, "quorate-sql-query")
        self._missing = MissingDatabases(new_thread)
        self._loads = Loads(host, self.all)
        self.all.on_change = self._catalogue_changed
        sending = partial(host.ports.local.directory, f"{host.directory}/{SERVICE}/sending")
        rmtree(sending(), ignore_errors=True)  # copies that the last process was sending
        self._pins = Pins(sending, new_thread)
        self._prepared = PreparedTransactions(host, self.all)

    def new_replica(self, host: Host, directory: str) -> DatabaseReplica:
        """Return a copy that reports its faults here."""
        return DatabaseReplica(host, directory, reports=self)

    def start(self) -> None:
        """Begin the background work."""
        super().start()
        self.host.scope.spawn(self._prepared.run(), "prepared")
        self.host.scope.spawn(revive_abandoned(self.all, self.recovery), "revival")

    async def seed(self, replica: DatabaseReplica, directory: str, base: Base) -> Sequence[str]:
        """Write a checked copy of the file, which keeps its prepared transaction."""
        host = self.host
        target = f"{host.ports.local.directory(directory)}/{SEED}"
        await host.bulk.run(write_seed, replica.path, replica.unapplied(), host, target, base.index)
        return ()

    def authorize(self, request: SqlRequest, rights: Rights) -> None:
        """Check the right to read. Only a statement shows whether it writes."""
        check_request(request, rights)

    def may_see(self, name: str, rights: Rights) -> bool:
        """Return whether a user may read a database."""
        return may_read(name, rights)

    def serve(self, request: SqlRequest, caller: Caller) -> None:
        """Carry out a client's request here, or say where it has to go."""
        self._branches.check(request, caller.rights)
        if isinstance(request, ListDatabases):
            self.all.refresh(partial(self._list, request, caller))
        elif isinstance(request, DeleteDatabase | SetDatabaseCopies):
            self._change(request, caller)
        elif isinstance(request, ControlLoad):
            self._loads.control(request, caller)
        elif isinstance(request, WriteUpload | FinishUpload):
            self._loads.upload(request, caller)
        elif isinstance(request, CheckCopies) and request.index:
            self._report_check(request, caller)
        elif isinstance(request, RecoverDatabase):
            self.recovery.serve(request, caller)
        elif isinstance(request, InspectCopy):
            inspect_copy(request, self.all.copy_of(request.database), self.host, caller)
        elif isinstance(request, ExportCopy):
            export_copy(request, self.all.copy_of(request.database), self.host, self._pins, caller)
        elif isinstance(request, SavePinned | UnpinState) or (
            isinstance(request, ReadStream)
            and self._pins.has_stream(request.database, caller.client)
        ):
            self._pins.serve(request, caller.reply, caller.client)
        else:
            self._serve_database(request, caller)

    def _serve_database(self, request: Routed, caller: Caller) -> None:
        if isinstance(request, OpenStream):
            self._pins.end_stream(caller.client)
        elif isinstance(request, PinState):
            self._pins.expect(caller.client)
        if isinstance(request, ReadStream) and self._missing.has_stream(caller.client):
            self.serve_missing(request.database, request, caller)
            return
        self.route(
            request.database,
            request,
            caller,
            may_be_stale=getattr(request, "consistency", None) is STALE,
            # No other node could go on with a transaction or a stream.
            is_bound=isinstance(request, ReadStream) or not getattr(request, "begins", True),
        )

    def change_in(self, request: SqlRequest) -> dict[str, str] | None:
        """Return how a request changes a whole database."""
        action = CHANGES.get(type(request))
        if isinstance(request, ControlLoad) and request.step is Step.PUBLISH:
            action = "load database"
        elif isinstance(request, RecoverDatabase) and request.force:
            action = "recover database"
        return {"action": action, "name": request.database} if action else None

    def adds_data(self, request: SqlRequest) -> bool:
        """Return whether a request may make a database larger."""
        if isinstance(request, RunStatements | RunInTransaction):
            return any(may_grow(each.text) for each in request.statements)
        return isinstance(request, ControlLoad) and request.step is Step.STAGE

    def status(self) -> ServiceStatus:
        """Return the state of this node's copies."""
        self._forget_given_up_copies()
        names = {place.group: name for name, place in self.all.places.items()}
        directory = self.host.ports.local.directory(f"{self.host.directory}/{SERVICE}")
        kept = {path: names.get(group, "") for group, path in kept_files(directory)[:SHOWN_MAX]}
        return msgspec.structs.replace(
            self.all.status(), kept=kept, blocked=dict(self._prepared.blocked)
        )

    async def scrub(self) -> None:
        """Verify all pages of all copies."""
        for copy in list(self.all.hosted.values()):
            if not copy.trouble:
                await copy.replica.scrub()

    def received(self, sender: int, message: Vote) -> None:
        """Count a vote in a comparison of the copies."""
        copy = self.all.hosted.get(message.group)
        if copy is not None and not copy.trouble and copy.replica.service is not None:
            copy.replica.service.count_vote(sender, message.index, message.tables)

    async def close(self) -> None:
        """Stop to answer for missing databases. The node closes the groups."""
        self._missing.close()
        self._loads.close()
        self._pins.close()

    def title(self, name: str, count: int) -> str:
        """Return what messages call a database."""
        return f"the database {name!r}" if name else super().title(name, count)

    def remedy(self, name: str) -> str:
        """Return the commands that bring a database back, or give it up."""
        place, word = self.all.places.get(name), shlex.quote(name)
        restore = (
            f"restore it with quorate backup restore PLACE --database {word} --replace, "
            f"or drop it with quorate database drop {word}"
        )
        if place is not None and not any(map(self.host.address_of, place.nodes)):
            return f"it has no copy: {restore}"
        if place is not None and len(place.nodes) == 1:
            return f"if its only copy is damaged or permanently lost, {restore}"
        return f"if its nodes are permanently lost, run quorate database recover {word}"

    def commits_for(self, client: object) -> bool:
        """Return whether any database does: a short statement may change very much."""
        services = (replica.service for replica in self.open_replicas())
        return any(each is not None and each.commits_for(client) for each in services)

    def on_client_lost(self, client: object) -> None:
        """Roll back the open transactions of a client, and end its stream."""
        self._missing.left(client)
        self._pins.left(client)
        for replica in self.open_replicas():
            if replica.service is not None:
                replica.service.left(client)

    def metrics(self, *, names: bool) -> Iterator[Metric]:
        """Return the metrics of the databases on this node; without `names`, only their sums."""
        places, hosted = self.all.places.items(), self.all.hosted
        copies = {name: hosted[each.group] for name, each in places if each.group in hosted}
        yield gauge("quorate_databases", "Databases with a replica on this node.", len(copies))
        yield gauge(
            "quorate_databases_unusable",
            "Databases whose replica on this node is unusable.",
            sum(bool(each.trouble) for each in copies.values()),
        )
        if not names:
            return
        figures = {name: self._figures(copies[name]) for name in sorted(copies)[:SHOWN_MAX]}
        for figure, about in FIGURES.items():
            yield Metric(
                f"quorate_database_{figure}",
                "counter" if figure.endswith("_total") else "gauge",
                f"{about} Only the first {SHOWN_MAX} databases by name are shown.",
                [
                    ({"database": name}, found[figure])
                    for name, found in figures.items()
                    if figure in found
                ],
            )

    def note_difference(self, replica: DatabaseReplica) -> None:
        """Remember that a copy differs, for the check that has found it."""
        text = f"{replica.fault}; it is replaced, and kept as {kept_path(replica.path)}"
        if copy := self.all.hosted.get(replica.group):
            self._differences[replica.group] = copy.group.raft.commit_index, text

    def note_damage(self, replica: DatabaseReplica, text: str) -> None:
        """Report what is damaged in a copy, or with "" that nothing is any more."""
        group = replica.group
        if text and group not in self._damaged:
            for name, place in self.all.places.items():
                if place.group == group:
                    self._damaged[group] = name
                    self.host.damage.found(SERVICE, name, group, text)
        elif not text and group in self._damaged:
            self.host.damage.healed(SERVICE, self._damaged.pop(group), group)

    def _catalogue_changed(self) -> None:
        self._loads.end_uploads()
        self._forget_given_up_copies()

    def _forget_given_up_copies(self) -> None:
        """Count damage as healed if its copy is deleted, and this node need not get another."""
        host = self.host
        for group, name in list(self._damaged.items()):
            place = self.all.places.get(name)
            if place is not None and place.group == group:
                wanted = place.copies or host.replication.copies
                is_short = len(place.nodes) < min(wanted, len(host.placement.voting_holders()))
                if is_short or group in self.all.hosted or host.node_id in place.nodes:
                    continue
            host.damage.healed(SERVICE, self._damaged.pop(group), group)

    def _report_check(self, request: CheckCopies, caller: Caller) -> None:
        """Report the result of this node's copy, even if that was replaced since."""
        place, copy = self.all.places.get(request.database), self.all.copy_of(request.database)
        index, text = self._differences.get(place.group if place else 0, (0, ""))
        is_open = copy is not None and not (copy.trouble or copy.is_joining)
        if index >= request.index or (copy and is_open and copy.replica.differs):
            caller.reply(CopyChecked(request.id, CheckState.DIFFERS, text))
        elif copy and is_open and (service := copy.replica.wake()):
            service.check(request, caller.reply)
        else:
            caller.reply(CopyChecked(request.id, CheckState.UNKNOWN))

    def serve_here(self, request: Routed, replica: DatabaseReplica, caller: Caller) -> None:
        """Wake a copy, and let it carry out a request."""
        replica.requests += 1
        service = replica.wake()
        if service is None:
            caller.reply(Failed(request.id, Refusal(RefusalCode.UNAVAILABLE, replica.wake_error)))
        elif isinstance(request, PinState):
            pin = partial(self._pins.pin, request, caller.reply, caller.client)
            service.when_current(request, caller.reply, pin)
        elif isinstance(request, CheckCopies):
            service.check(request, caller.reply)
        else:
            writes = may_write(request.database, caller.rights)
            writes = writes or self._branches.completes_for_backup(request, caller.rights)
            service.serve(request, reply_to(caller), caller.client, may_write=writes)

    def serve_missing(self, name: str, request: Routed, caller: Caller) -> None:
        """Answer as for an empty database. A write creates it."""
        if isinstance(request, PinState | CheckCopies):
            caller.reply(Failed(request.id, refusal_of(no_database(name))))
            return

        def create() -> None:
            if not may_write(request.database, caller.rights):
                refuse_write(request, caller.reply)
                return
            self.all.create(request.database)
            self.record_change(caller, {"action": "create database", "name": name})
            self._refuse_when_created(request, caller, CREATION_POLLS)

        try:
            check_name(request.database)
        except InvalidRequest as error:
            caller.reply(Failed(request.id, refusal_of(error)))
        else:
            self._missing.serve(request, caller.reply, caller.client, create)

    def _refuse_when_created(self, request: DatabaseRequest, caller: Caller, polls: int) -> None:
        """Send a client to the leader of a new database. Its own pauses would be longer."""
        copy = self.all.copy_of(request.database)
        leader = copy.leader if copy else 0
        if polls and not leader and (copy or request.database not in self.all.places):
            again = partial(self._refuse_when_created, request, caller, polls - 1)
            asyncio.get_running_loop().call_later(CREATION_POLL_SECONDS, again)
        else:
            refusal = Refusal(RefusalCode.UNAVAILABLE, "the database is being created: try again")
            caller.reply(Failed(request.id, refusal, self.host.address_of(leader)))

    def _change(self, request: DeleteDatabase | SetDatabaseCopies, caller: Caller) -> None:
        def answer(refusal: Refusal | None) -> None:
            leader = self.host.address_of(self.host.store.leader)
            done = StatementsRan(request.id, 0, b"")
            caller.reply(done if refusal is None else Failed(request.id, refusal, leader))

        try:
            if isinstance(request, DeleteDatabase):
                self.all.delete(request.database, request.group, answer)
            else:
                self.all.set_copies(request.database, request.copies, answer)
        except QuorateError as error:
            answer(refusal_of(error))

    def _list(self, request: ListDatabases, caller: Caller, is_current: bool) -> None:  # noqa: FBT001  a callback
        if not is_current:
            caller.reply(Failed(request.id, NO_LEADER))
            return
        places = self.all.places
        names = [request.database] if request.database else places
        visible = (name for name in names if name in places and may_read(name, caller.rights))
        can_load = not self._loads.older_member()
        caller.reply(DatabasesListed(request.id, tuple(map(self._about, visible)), can_load))

    def _about(self, name: str) -> DatabaseAbout:
        place = self.all.places[name]
        copy = self.all.hosted.get(place.group)
        members = self.host.store.configuration.identifiers
        return DatabaseAbout(
            name,
            tuple(map(self.host.address_of, place.nodes)),
            self.host.address_of(copy.leader) if copy else "",
            copy.replica.size_bytes if copy and not copy.trouble else -1,
            place.group,
            place.copies or self.host.replication.copies,
            place.copies,
            0 if self.host.peers.older(members, SERVICE, CHECKS) else CHECKS,
        )

    def _figures(self, copy: HostedGroup[DatabaseReplica]) -> dict[str, float]:
        """Return the values of `FIGURES` for a copy, as far as it has them."""
        if copy.trouble:
            return {"usable": 0, "requests_total": copy.replica.requests}
        return {
            "usable": 1,
            "is_leader": float(copy.leader == self.host.node_id),
            "committed_index": copy.group.raft.commit_index,
            "applied_index": copy.replica.applied,
            "size_bytes": copy.replica.size_bytes,
            "requests_total": copy.replica.requests,
        }
