"""The databases of a node: opens those that the catalogue places here, and creates new ones.

The catalogue is a register of the store's replicated state. Only the store's leader changes it. A
database that nobody has used before is created by its first request.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import Final, TypeAlias

import msgspec

from quorate.errors import InvalidRequest
from quorate.kv.commands import Refusal, RefusalCode, SetSystem
from quorate.kv.refusals import refusal_of
from quorate.kv.requests import Failed
from quorate.node.database_copies import Copies
from quorate.node.hosted_database import FIGURES, HostedDatabase
from quorate.node.leadership import internal_envelope
from quorate.node.replay import Replay
from quorate.protocol.raft import Message, RaftConfig
from quorate.protocol.raft.messages import VoteRequest
from quorate.runtime.host import Journal, ProposalFailed, RaftGroup, RaftMailbox, ReadAnswer
from quorate.runtime.ports import Background, Ports
from quorate.runtime.prometheus import Metric, gauge
from quorate.runtime.tasks import TaskScope
from quorate.runtime.wal import RecoveredGroup
from quorate.sql.catalogue import (
    FIRST_GROUP,
    REGISTER,
    Catalogue,
    Place,
    check_name,
    decode_catalogue,
    encode_catalogue,
)
from quorate.sql.requests import (
    DatabaseAbout,
    DatabaseRequest,
    DatabasesListed,
    ListDatabases,
    SqlRequest,
)
from quorate.sql.server.write_queue import Tell

REPEAT_SECONDS: Final = 0.5
SHOWN_MAX: Final = 100
"""So many databases have metrics of their own, since monitoring keeps each series for long."""
REST_ELECTIONS: Final = 5
"""After so many election timeouts without work, a database falls silent."""

logger = logging.getLogger("quorate.sql")


class CreateDatabase(msgspec.Struct, array_like=True, frozen=True, tag=103):
    """Asks the store's leader for a new database, because a client wants to use it."""

    name: str


class Dismissed(msgspec.Struct, array_like=True, frozen=True, tag=104):
    """Tells a node that it does not belong to a database's group any more."""

    group: int


class Broken(msgspec.Struct, array_like=True, frozen=True, tag=107):
    """Tells the store's leader that the sender's copy of a database can't be used any more."""

    group: int


class Joins(msgspec.Struct, array_like=True, frozen=True, tag=108):
    """Tells the members of a group that the sender waits to join it, with an empty log.

    All messages that an earlier copy on that node may have sent have arrived before this one.
    """

    group: int


class AskSettled(msgspec.Struct, array_like=True, frozen=True, tag=105):
    """Asks whether a database has reached all its nodes. Only its leader answers."""

    group: int


class Settled(msgspec.Struct, array_like=True, frozen=True, tag=106):
    """Tells that the members of a database's group are these nodes, and no change is under way."""

    group: int
    nodes: tuple[int, ...]


DatabaseMessage: TypeAlias = CreateDatabase | Dismissed | Broken | Joins | AskSettled | Settled


class HostedDatabases:
    """The databases of one node. `recovered` has the entries of all groups in the log."""

    def __init__(  # noqa: PLR0913  assembled in one place, `Node`
        self,
        node: int,
        directory: str,
        store: RaftGroup,
        replay: Replay,
        recovered: dict[int, RecoveredGroup],
        *,
        journal: Journal,
        mailbox: RaftMailbox,
        post: Callable[[int, DatabaseMessage], None],
        ports: Ports,
        bulk: Background,
        scope: TaskScope,
        raft: RaftConfig,
        may_hold: Callable[[int], bool],
        snapshot_entries: int,
        cluster: int,
        on_fatal: Callable[[BaseException], None],
    ) -> None:
        self._node = node
        self._store = store
        self._replay = replay
        self._recovered = recovered
        self._journal = journal
        self._mailbox = mailbox
        self._post = post
        self._ports = ports
        self._bulk = bulk
        self._scope = scope
        self._raft = msgspec.structs.replace(raft, rest_ns=REST_ELECTIONS * raft.election_ns)
        self._may_hold = may_hold
        self._snapshot_entries = snapshot_entries
        self._cluster = cluster
        self._on_fatal = on_fatal
        self._version = 0
        self._catalogue = Catalogue()
        self._wanted: dict[str, None] = {}
        """The databases that the leader has to create."""
        self._proposing = False
        self._timer: asyncio.TimerHandle | None = None
        self._closed = False
        self._copies = Copies(directory, ports.files)
        self._deleting: dict[int, None] = {}
        """The groups whose copy is being deleted."""
        self._broken: dict[tuple[int, int], None] = {}
        """Groups and nodes whose copies can't be used, as these told the store's leader."""
        self._settled: dict[int, tuple[int, ...]] = {}
        """The nodes that each database's group has reached, as its leader told."""
        self._older: dict[int, None] = {}
        """Nodes whose release does not know prepared transactions."""
        self._hosted: dict[int, HostedDatabase] = {}
        """The databases on this node, by the number of their group."""

    def update(self) -> None:
        """Take over a new catalogue. Call it after every applied entry, and changes of the role."""
        version, encoded = self._replay.register(REGISTER)
        if version != self._version:
            is_first, self._version = not self._version, version
            # It is empty after a restore, which keeps only the store.
            self._catalogue = decode_catalogue(encoded) if encoded else Catalogue()
            self._open_new(at_start=is_first)
        if self._wanted or self._catalogue.places:
            self._advance()

    def serve(self, request: SqlRequest, tell: Tell, owner: object, *, may_write: bool) -> None:
        """Carry out a client's request here, or say where it has to go."""
        if isinstance(request, ListDatabases):
            self._list(request, tell)
            return
        place = self._catalogue.places.get(request.database)
        if place is None:
            self._ask_for(request, tell)
        elif place.group in self._hosted:
            self._hosted[place.group].serve(request, tell, owner, may_write=may_write)
        else:
            refusal = Refusal(RefusalCode.NOT_LEADER, "another node has this database")
            tell(Failed(request.id, refusal, self._address_of(place.nodes[0])))

    def _list(self, request: ListDatabases, tell: Tell) -> None:
        """Tell about databases, once the catalogue has everything that was committed."""

        def ready(answer: ReadAnswer) -> None:
            if answer is ReadAnswer.READY:
                self.update()
                tell(DatabasesListed(request.id, tuple(self._about(request.database))))
            else:
                refusal = Refusal(RefusalCode.UNAVAILABLE, "the cluster has no leader now")
                tell(Failed(request.id, refusal))

        self._store.read(ready)

    def received(self, sender: int, group: int, message: Message) -> None:
        """Process a message of a database's group. It is dropped until the database is open."""
        hosted = self._hosted.get(group)
        if hosted is None:
            return
        if type(message) is VoteRequest and not hosted.knows(sender):
            # A node that is not told of the log's end any more would ask for votes for ever.
            self._post(sender, Dismissed(group))
        else:
            hosted.received(sender, message)

    def asked_to_create(self, _: int, message: CreateDatabase) -> None:
        """Create a database for another node's client, if this node leads."""
        self._wanted[message.name] = None
        self._advance()

    def disk_full(self) -> None:
        """Let other nodes lead the databases, because this one's disk is full."""
        for hosted in self._hosted.values():
            hosted.disk_full()

    def met(self, node: int, *, prepares: bool) -> None:
        """Note whether the release of a node knows prepared transactions."""
        if prepares:
            self._older.pop(node, None)
        else:
            self._older[node] = None

    def disconnected(self, node: int) -> None:
        """Tell all groups that the connection to a node ended."""
        for hosted in self._hosted.values():
            hosted.disconnected(node)

    def left(self, owner: object) -> None:
        """Take back the open transactions of a client that is gone."""
        for hosted in self._hosted.values():
            hosted.left(owner)

    async def close(self) -> None:
        """Close all databases."""
        self._closed = True
        if self._timer is not None:
            self._timer.cancel()
        for hosted in self._hosted.values():
            hosted.close()
        for hosted in list(self._hosted.values()):
            await hosted.end_tasks()

    def dismissed(self, _: int, message: Dismissed) -> None:
        """Delete this node's copy of a database that others hold now."""
        place = next((e for e in self._catalogue.places.values() if e.group == message.group), None)
        if place is not None and self._node not in place.nodes:
            self._delete(message.group)

    def broken(self, sender: int, message: Broken) -> None:
        """Give up a node's copy of a database. It gets a new one, like any other node."""
        self._broken[message.group, sender] = None
        self._advance()

    def joins(self, sender: int, message: Joins) -> None:
        """Note that a node waits to join a group."""
        self._broken.pop((message.group, sender), None)  # that was its earlier copy
        hosted = self._hosted.get(message.group)
        if hosted is not None:
            hosted.joins(sender)

    def _delete(self, group: int) -> None:
        """Delete this node's copy of a database. If it shall hold one again, that is a new one."""
        if group in self._hosted and group not in self._deleting:
            self._deleting[group] = None
            self._scope.spawn(self._delete_copy(group), name="delete-database")

    async def _delete_copy(self, group: int) -> None:
        # First of all, so that a later copy never takes entries of this one for its own.
        self._copies.begin_next(group)
        await self._hosted[group].delete()
        del self._hosted[group], self._deleting[group]
        self._open_new()

    def why_stay(self, node: int) -> str:
        """Return why a member can't be removed now, or "".

        Otherwise a database could lose most of its copies before it has new ones.
        """
        for name, place in self._catalogue.places.items():
            if node in place.nodes and self._settled.get(place.group) != place.nodes:
                self._ask_settled(place)
                return (
                    f"the database {name!r} has not reached its new nodes yet: try again later, or "
                    "delete it if it has lost most of its nodes"
                )
        return ""

    def asked_settled(self, sender: int, message: AskSettled) -> None:
        """Answer the store's leader, if this node leads the database and all is at rest."""
        nodes = self.settled_on(message.group)
        if nodes:
            self._send(sender, Settled(message.group, nodes))

    def settled(self, _: int, message: Settled) -> None:
        """Note that a database has reached all its nodes."""
        before, self._settled[message.group] = self._settled.get(message.group), message.nodes
        if before != message.nodes:  # otherwise the question would be asked again at once
            self._advance()
        hosted = self._hosted.get(message.group)
        if (
            hosted
            and hosted.is_broken
            and self._node not in (*message.nodes, *hosted.place.founders)
        ):
            # The catalogue may have given up this copy and asked for a new one between two updates.
            self._delete(message.group)

    def settled_on(self, group: int) -> tuple[int, ...]:
        """Return the members of a group that this node leads, or () while they change."""
        hosted = self._hosted.get(group)
        return () if hosted is None else hosted.settled_on

    @property
    def places(self) -> tuple[int, tuple[Place, ...]]:
        """The version of the catalogue, and where all databases are."""
        return self._version, tuple(self._catalogue.places.values())

    def metrics(self, *, names: bool) -> Iterator[Metric]:
        """Return the metrics of the databases on this node; without `names`, only their sums."""
        places = self._catalogue.places.items()
        hosted = {
            name: self._hosted[each.group] for name, each in places if each.group in self._hosted
        }
        yield gauge("quorate_databases", "Databases that have a copy on this node.", len(hosted))
        yield gauge(
            "quorate_databases_unusable",
            "Databases whose copy on this node can't be used.",
            sum(bool(each.trouble) for each in hosted.values()),
        )
        if not names:
            return
        figures = {name: hosted[name].figures() for name in sorted(hosted)[:SHOWN_MAX]}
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

    def _open_new(self, *, at_start: bool = False) -> None:
        if self._closed:
            return
        for name, place in self._catalogue.places.items():
            self._wanted.pop(name, None)
            if place.group in self._hosted:
                self._hosted[place.group].move(place)
                if self._hosted[place.group].is_broken and self._node not in place.nodes:
                    self._delete(place.group)
            elif self._node in place.nodes or (at_start and self._copies.exists(place.group)):
                # A node that is giving its copy away still votes, until the group has removed it.
                logger.info("this node holds the database %r", name)
                directory, log_number = self._copies.current(place.group)
                hosted = self._hosted[place.group] = HostedDatabase(
                    self._node,
                    place,
                    directory,
                    self._recovered.pop(log_number, None),
                    journal=self._journal,
                    mailbox=self._mailbox,
                    ports=self._ports,
                    bulk=self._bulk,
                    raft=self._raft,
                    address_of=self._address_of,
                    older=self._older.keys(),
                    snapshot_entries=self._snapshot_entries,
                    log_number=log_number,
                    cluster=self._cluster,
                    on_broken=partial(self._report_broken, place.group),
                    on_joining=partial(self._report_joining, place.group),
                    on_left=partial(self._delete, place.group),
                    on_fatal=self._on_fatal,
                )
                hosted.open()

    def _send(self, node: int, message: DatabaseMessage) -> None:
        if node not in (self._node, 0):
            self._post(node, message)
        elif isinstance(message, AskSettled):
            self.asked_settled(node, message)
        elif isinstance(message, Settled):
            self.settled(node, message)
        elif isinstance(message, CreateDatabase):
            self.asked_to_create(node, message)
        elif isinstance(message, Broken):
            self.broken(node, message)

    def _report_broken(self, group: int) -> None:
        """Tell the store's leader of a broken copy, until the catalogue gives it up."""
        hosted = self._hosted.get(group)
        if hosted is not None and hosted.is_broken and self._node in hosted.place.nodes:
            self._send(self._store.raft.leader, Broken(group))
            self._ask_settled(hosted.place)
            loop = asyncio.get_running_loop()
            loop.call_later(REPEAT_SECONDS, self._report_broken, group)

    def _report_joining(self, group: int) -> None:
        # The leader may be a node that shall give its copy away.
        for node in self._store.raft.configuration.identifiers:
            if node != self._node:
                self._post(node, Joins(group))

    def _about(self, wanted: str) -> Iterator[DatabaseAbout]:
        """Tell what this node knows of a database, or of each one."""
        for name, place in self._catalogue.places.items():
            if wanted in ("", name):
                hosted = self._hosted.get(place.group)
                yield DatabaseAbout(
                    name,
                    tuple(map(self._address_of, place.nodes)),
                    self._address_of(hosted.leader) if hosted else "",
                    hosted.disk_bytes if hosted else -1,
                )

    def _ask_for(self, request: DatabaseRequest, tell: Tell) -> None:
        """Have a database created. The client comes back for it."""
        try:
            check_name(request.database)
        except InvalidRequest as error:
            tell(Failed(request.id, refusal_of(error)))
            return
        leader = self._store.raft.leader
        if leader:
            self._send(leader, CreateDatabase(request.database))
        refusal = Refusal(RefusalCode.UNAVAILABLE, "the database is being created: try again")
        tell(Failed(request.id, refusal))

    def _advance(self) -> None:
        """Propose the next change of the catalogue, if this node leads the store."""
        raft = self._store.raft
        if not raft.ready or self._store.applied_index < raft.core.term_start:
            self._wanted.clear()
            return
        if self._proposing or not (self._wanted or self._catalogue.places):
            return
        name = next((name for name in self._wanted if name not in self._catalogue.places), None)
        if name is not None:
            # Each change creates one database, so the version gives it a number of its own.
            group = FIRST_GROUP + self._version
            catalogue = self._catalogue.with_new(name, group, self._holders())
        else:
            self._wanted.clear()
            catalogue = self._next_move()
        if catalogue is self._catalogue:
            return
        self._proposing = True

        def answer(outcome: object) -> None:
            self._proposing = False
            if isinstance(outcome, ProposalFailed):
                logger.info("the databases were not changed yet: %s", outcome)

        command = SetSystem(REGISTER, self._version, encode_catalogue(catalogue))
        self._store.propose(internal_envelope([command]), answer)

    def _next_move(self) -> Catalogue:
        """Return the catalogue after its next step, which a settled group can take."""
        holders = self._holders()
        for name, place in self._catalogue.places.items():
            broken = [node for node in place.nodes if (place.group, node) in self._broken]
            moved = self._catalogue.moved(name, holders, broken)
            if moved is self._catalogue:
                continue
            if self._settled.get(place.group) == place.nodes:
                for node in broken:
                    del self._broken[place.group, node]
                return moved
            self._ask_settled(place)
            self._look_again()
        return self._catalogue

    def _look_again(self) -> None:
        """Call `_advance` after a while, since messages may get lost."""
        if self._timer is None and not self._closed:
            loop = asyncio.get_running_loop()
            self._timer = loop.call_later(REPEAT_SECONDS, self._look)

    def _look(self) -> None:
        self._timer = None
        self._advance()

    def _ask_settled(self, place: Place) -> None:
        for each in place.nodes:
            self._send(each, AskSettled(place.group))

    def _holders(self) -> Sequence[int]:
        """Return the members that may hold databases: voters that are not being drained."""
        return [node for node in self._store.raft.configuration.voters if self._may_hold(node)]

    def _address_of(self, node: int) -> str:
        member = self._store.raft.configuration.member(node)
        return member.address if member else ""
