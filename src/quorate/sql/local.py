"""Databases of `memory:`, which end with the process.

They run the same service as a node of a cluster. Their files are in a temporary directory, and
nobody else reads their log.
"""

from __future__ import annotations

import asyncio
import logging
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from copy import copy
from functools import partial
from itertools import count
from typing import Final, NamedTuple
from weakref import finalize

from quorate.engines.cluster.pool import OnDoubt, Retry
from quorate.errors import CLIENT_CLOSED, OutcomeUnknown, Unavailable
from quorate.hosting.groups.catalogue import GENERATION
from quorate.hosting.groups.staging import ANY_GROUP, GIVEN_UP, OVERTAKEN
from quorate.hosting.proposals import Proposals
from quorate.kv.commands import Refusal
from quorate.kv.refusals import error_of
from quorate.kv.requests import Failed
from quorate.runtime.concurrency.loop_local import LoopLocal
from quorate.runtime.concurrency.tasks import result_of
from quorate.runtime.disk.scratch import ScratchDirectory
from quorate.runtime.host import ReadAnswer
from quorate.runtime.ports import Background, Ports
from quorate.sql.client.router import Make, SqlRouter, StreamLink
from quorate.sql.names import check_name, no_database
from quorate.sql.requests import (
    CHECKS,
    CheckCopies,
    ControlLoad,
    DatabaseAbout,
    DatabaseRequest,
    DatabasesListed,
    DeleteDatabase,
    FinishUpload,
    ListDatabases,
    LoadStaged,
    PinRequest,
    PinState,
    ReadStream,
    RecoveryRequest,
    Reply,
    RowsChanged,
    SavePinned,
    SetDatabaseCopies,
    SqlAnswer,
    SqlRequest,
    SqlResponse,
    StatementsRan,
    Step,
    UnpinState,
    WriteUpload,
)
from quorate.sql.server.applying.replica import Replica, remove
from quorate.sql.server.copies.uploads import Upload
from quorate.sql.server.missing import MissingDatabases
from quorate.sql.server.reading.pins import Pins
from quorate.sql.server.service import DatabaseService
from quorate.sql.server.writing.rejections import STILL_THERE

logger = logging.getLogger("quorate.client")
RECENT_MAX: Final = 1_000
"""How many entries are kept."""


class LocalLog:
    """Commits every entry at once. It keeps some, for those who follow the changes."""

    leads = may_write = is_alone = True
    is_full = is_giving_way = False
    leader_address = ""

    def __init__(self, index: int) -> None:
        self._index = index
        self._recent: deque[tuple[int, bytes]] = deque(maxlen=RECENT_MAX)
        self._loop = asyncio.get_running_loop()
        self.on_entry: Callable[[int, bytes], None]

    def propose(self, entry: bytes, answer: Callable[[Refusal | None], None]) -> None:
        """Commit an entry in the next turn of the event loop."""
        self._loop.call_soon(self._commit, entry, answer)

    def read(self, answer: Callable[[ReadAnswer], None]) -> None:
        """Let a query run: there is no other leader."""
        answer(ReadAnswer.READY)

    def older_member(self, service: str, version: int) -> str:  # noqa: ARG002  of the protocol
        """Return "": there is no other node."""
        return ""

    def may_upgrade(self, service: str, version: int) -> bool:  # noqa: ARG002  of the protocol
        """Return True: there is no other node."""
        return True

    def step_aside(self) -> None:
        """Do nothing: there is no other node."""

    def hand_over(self) -> None:
        """Do nothing: there is no other node."""

    def head_of(self, start: int, bytes_max: int) -> int:  # noqa: ARG002  of the protocol
        """Return `start`: no local replica follows this log."""
        return start

    def load(self, start: int, end: int, done: Callable[[Proposals | None], None]) -> None:
        """Pass the entries from `start` to `end` to `done`, or None if the first one is gone."""
        first = self._recent[0][0] if self._recent else self._index + 1
        done(None if start < first else [each for each in self._recent if start <= each[0] <= end])

    def _commit(self, entry: bytes, answer: Callable[[Refusal | None], None]) -> None:
        self._index += 1
        self._recent.append((self._index, entry))
        self.on_entry(self._index, entry)
        answer(None)


def open_local(
    path: str, ports: Ports, on_broken: Callable[[BaseException], None], group: int = 0
) -> DatabaseService:
    """Open the database in the file `path`. Raises ConfigurationError and StorageFailed."""
    replica = Replica(path, ports.local.sync)
    log = LocalLog(replica.index)
    service = DatabaseService(replica, log, ports, on_broken=on_broken, group=group)
    log.on_entry = service.arrived
    return service


class _Load(NamedTuple):
    """A file that is being loaded."""

    token: int
    group: int
    upload: Upload


class Databases:
    """The databases that some clients share. The files are deleted with this object."""

    def __init__(self) -> None:
        directory = ScratchDirectory("quorate-")
        self._directory = directory.path
        finalize(self, directory.remove)
        self._groups: dict[str, int] = {}
        self._numbers = count(1)
        self._missing: MissingDatabases | None = None
        self._services: dict[str, DatabaseService] = {}
        self._copies: dict[str, int] = {}
        self._loads: dict[str, _Load] = {}
        self._pins: Pins | None = None
        self._users = 0

    def enter(self) -> None:
        """Add a client."""
        self._users += 1

    def serve(self, request: SqlRequest, reply: Reply, owner: object, ports: Ports) -> None:
        """Carry out a request of `owner`. Raises InvalidRequest for an invalid name."""
        name = request.database
        check_name(name)
        assert not isinstance(request, ListDatabases | RecoveryRequest)
        if isinstance(request, DeleteDatabase):
            if self._groups.get(name) == request.group:
                self._delete(name)
                self._copies.pop(name, None)
            reply(StatementsRan(request.id, 0, b""))
        elif isinstance(request, SetDatabaseCopies):
            self._copies[name] = request.copies
            reply(StatementsRan(request.id, 0, b""))
        elif isinstance(request, ControlLoad):
            reply(self._control(request, ports))
        elif isinstance(request, WriteUpload | FinishUpload):
            if name in self._loads and self._loads[name].group == request.group:
                self._loads[name].upload.serve(request, reply)
            else:
                reply(Failed(request.id, GIVEN_UP))
        elif isinstance(request, CheckCopies):
            self._existing(name, ports).check(request, reply)
        elif isinstance(request, PinState | SavePinned | UnpinState) or (
            isinstance(request, ReadStream) and self._pins and self._pins.has_stream(name, owner)
        ):
            self._serve_pin(request, reply, owner, ports)
        else:
            self._serve_database(request, reply, owner, ports)

    def _control(self, request: ControlLoad, ports: Ports) -> SqlResponse:
        name, old = request.database, self._groups.get(request.database)
        load = self._loads.get(name)
        if request.step is Step.STAGE:
            self._discard(name)
            reached = self._service(name, ports).applied if old else 0
            group, start = next(self._numbers), (reached // GENERATION + 1) * GENERATION
            load = _Load(request.token, group, Upload(self._path(group), start, 0, ports))
            self._loads[name] = load
        elif load is None or load.token != request.token:
            return Failed(request.id, GIVEN_UP)
        elif request.step is Step.DISCARD:
            self._discard(name)
        elif request.step is Step.PUBLISH:
            if old and request.replaces not in (ANY_GROUP, old):
                return Failed(request.id, OVERTAKEN)
            if old:
                self._delete(name)
            self._loads.pop(name).upload.close()
            self._groups[name] = load.group
        return LoadStaged(request.id, load.group, ("",))

    def _discard(self, name: str) -> None:
        if load := self._loads.pop(name, None):
            load.upload.close()
            self._remove(load.group)

    def _serve_pin(
        self, request: PinRequest | ReadStream, reply: Reply, owner: object, ports: Ports
    ) -> None:
        if self._pins is None:
            sending = partial(str, f"{self._directory}/sending")
            self._pins = Pins(sending, partial(ports.background, "quorate-sql-query"))
        if not isinstance(request, PinState):
            self._pins.serve(request, reply, owner)
        else:
            service = self._existing(request.database, ports)
            self._pins.expect(owner)
            service.when_current(request, reply, partial(self._pins.pin, request, reply, owner))

    def _serve_database(
        self, request: DatabaseRequest, reply: Reply, owner: object, ports: Ports
    ) -> None:
        name = request.database
        if self._missing is None:
            self._missing = MissingDatabases(partial(ports.background, "quorate-sql-query"))

        def serve_it() -> None:
            self._service(name, ports).serve(request, reply, owner)

        if name in self._groups and not self._missing.has_stream(owner):
            serve_it()
        else:
            self._missing.serve(request, reply, owner, serve_it)

    def about(self, wanted: str, ports: Ports) -> tuple[DatabaseAbout, ...]:
        """Return what is known of a database, or of all."""
        return tuple(
            DatabaseAbout(
                name,
                (),
                "",
                self._service(name, ports).disk_bytes,
                group,
                1,
                self._copies.get(name, 0),
                CHECKS,
            )
            for name, group in self._groups.items()
            if wanted in ("", name)
        )

    def _existing(self, name: str, ports: Ports) -> DatabaseService:
        if name not in self._groups:
            raise no_database(name)
        return self._service(name, ports)

    def _service(self, name: str, ports: Ports) -> DatabaseService:
        """Return the service of a database. Create or open it if needed."""
        service = self._services.get(name)
        if service is None:
            group = self._groups.get(name) or self._groups.setdefault(name, next(self._numbers))
            report = partial(_report, name)
            service = self._services[name] = open_local(self._path(group), ports, report, group)
        return service

    def _delete(self, name: str) -> None:
        if service := self._services.pop(name, None):
            service.close()
        self._remove(self._groups.pop(name))

    def _remove(self, group: int) -> None:
        # Windows deletes no file that a snapshot has open. It then goes with the directory.
        with suppress(PermissionError):
            remove(self._path(group))

    def _path(self, group: int) -> str:
        return f"{self._directory}/{group}.db"

    def left(self, owner: object) -> None:
        """Roll back the transactions of a client or a stream that is gone, and end its stream."""
        if self._missing is not None:
            self._missing.left(owner)
        if self._pins is not None:
            self._pins.left(owner)
        for service in self._services.values():
            service.left(owner)

    def leave(self, client: object) -> None:
        """Remove a client, and roll back its transactions. The files stay for the next one."""
        self.left(client)
        self._users -= 1
        if not self._users:
            services, self._services = self._services, {}
            for service in services.values():
                service.close()
            if self._missing is not None:
                self._missing.close()
                self._missing = None
            if self._pins is not None:
                self._pins.close()


_named: LoopLocal[Databases] = LoopLocal()
"""The shared databases by the store's name, for each event loop; they live as long as the loop."""


class LocalRouter(SqlRouter):
    """Sends SQL requests to databases in this process."""

    def __init__(self, name: str, ports: Ports, *, timeout: float) -> None:
        self.timeout = timeout
        self._ports = ports
        self._databases = Databases()
        if name:
            named = _named.of_running_loop()
            self._databases = named.setdefault(name, self._databases)
        self._databases.enter()
        self._closed = False

    async def ask(
        self,
        database: str,
        make: Make,
        *,
        retry: Retry = Retry.SAFE,
        until: float = 0.0,
        patient: bool = False,
        on_doubt: OnDoubt = None,
    ) -> StatementsRan:
        """Return the answer of the database."""
        del database, retry, on_doubt  # there is no connection to lose, and no node to find
        answer = await self.serve(make, self, patient=patient, until=until)
        assert isinstance(answer, StatementsRan)
        return answer

    @property
    def is_closed(self) -> bool:
        """Whether all requests fail, for good."""
        return self._closed

    async def ask_changes(self, database: str, make: Make) -> RowsChanged:
        """Return the changes that the database tells."""
        del database  # the request names it
        answer = await self.serve(make, self)
        assert isinstance(answer, RowsChanged)
        return answer

    async def open_line(
        self, database: str, make: Make, *, patient: bool = False
    ) -> tuple[StreamLink, SqlAnswer]:
        """Return the answer of the database, and a line to it for more."""
        del database, patient  # the request names it, and it is never behind
        line = LocalStreamLink(self)
        return line, await line.ask(make)

    async def ask_cluster(self, make: Make, *, retry: Retry) -> SqlAnswer:
        """Return the answer of the databases."""
        del retry  # there is no connection to lose
        return await self.serve(make, self)

    async def ask_node(self, address: str, make: Make) -> SqlAnswer:
        """Return the answer of the databases."""
        del address  # there are no nodes
        return await self.serve(make, self)

    async def find_node(self, database: str, make: Make) -> str:
        """Send a request, and return "": there are no nodes."""
        await self.ask(database, make)
        return ""

    async def line_to(self, address: str, make: Make) -> tuple[StreamLink, SqlAnswer]:
        """Return the answer of the databases, and a line to them for more."""
        return await self.open_line(address, make)

    async def recover(self, database: str, *, force: bool) -> None:
        """Do nothing: the only copy is always a majority."""
        del database, force

    def new_thread(self) -> Background:
        """Return a thread for work on files."""
        return self._ports.background("quorate-sql-file")

    def with_timeout(self, seconds: float) -> LocalRouter:
        """Return another router to the same databases, whose requests may take so long."""
        router = copy(self)
        router.timeout = seconds
        self._databases.enter()
        return router

    async def ask_all(self, make: Make) -> list[SqlAnswer]:
        """Return the only answer."""
        request = make(0)
        if not isinstance(request, ListDatabases):
            return [await self.serve(make, self)]
        found = self._databases.about(request.database, self._ports)
        return [DatabasesListed(request.id, found, can_load=True)]

    async def serve(
        self, make: Make, owner: object, *, patient: bool = False, until: float = 0.0
    ) -> SqlAnswer:
        """Return the answer to a request of `owner`, by the loop's time `until` if it is given."""
        if self._closed:
            raise Unavailable(CLIENT_CLOSED)
        serve = partial(self._databases.serve, make(0), owner=owner, ports=self._ports)
        seconds = until - asyncio.get_running_loop().time() if until else self.timeout
        try:
            async with asyncio.timeout(None if patient else seconds):
                answer: SqlResponse = await result_of(serve)
                while isinstance(answer, Failed) and answer.refusal is STILL_THERE:
                    answer = await result_of(serve)
        except TimeoutError:
            raise OutcomeUnknown(f"no answer within {round(seconds, 1):g} s") from None
        if isinstance(answer, Failed):
            raise error_of(answer.refusal)
        return answer

    def left(self, owner: object) -> None:
        """End the stream of `owner`."""
        self._databases.left(owner)

    async def close(self) -> None:
        """Roll back this client's transactions, and leave."""
        self._closed = True
        self._databases.leave(self)


class LocalStreamLink(StreamLink):
    """Asks a database in this process for the parts of one stream."""

    def __init__(self, router: LocalRouter) -> None:
        self._router = router

    async def ask(self, make: Make) -> SqlAnswer:
        """Return the answer of the database."""
        return await self._router.serve(make, self)

    async def close(self) -> None:
        """End the stream."""
        self._router.left(self)


def _report(name: str, error: BaseException) -> None:
    logger.error(
        "the in-memory database %r has failed, and can't be used any more", name, exc_info=error
    )
