"""A service registry: instances register their addresses, and clients find and pick them.

An instance is a member of a group, on its client's lease, so a dead instance disappears after its
ttl. If an instance loses its lease, it is registered again with the same id. (A lock can't do this,
since another client may have taken it.)

The member's data is a small JSON document. Unknown fields of newer releases are ignored. Members
with other data are skipped, so that one wrong key can't hide the others.
"""

from __future__ import annotations

import asyncio
import hashlib
import logging
import math
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Coroutine, Mapping
from contextlib import asynccontextmanager
from typing import Annotated, Any, Final, NamedTuple, TypeAlias

import msgspec

from quorate.errors import InvalidRequest, LeaseNotFound, LimitExceeded, NoInstance, QuorateError
from quorate.recipes.changes import deadline, in_time
from quorate.recipes.claim import DEFAULT_TTL_SECONDS
from quorate.recipes.context import ClaimContext
from quorate.recipes.ephemeral_key import new_id
from quorate.recipes.groups import ChangeKind, Group, MemberChange, members_prefix
from quorate.recipes.leases import RETRY_SECONDS, Hold, SharedLease
from quorate.runtime.concurrency.changes import Changes, singly
from quorate.runtime.interpreter.callbacks import finished, refuse_generator
from quorate.runtime.interpreter.process_bound import not_picklable
from quorate.runtime.interpreter.renamed import deprecated, renamed
from quorate.runtime.ports import Clock, Randomness
from quorate.store.arguments import checked

Check: TypeAlias = Callable[[], Awaitable[bool] | bool]

CHECK: Final = "register(): check"
CHECK_SECONDS: Final = 5.0
DOWN_SECONDS: Final = 30.0
SECOND: Final = 1_000_000_000

logger: logging.Logger = logging.getLogger("quorate.registry")


@checked
class Registry:
    """The registry of one service. Instances register here, and clients discover them."""

    def __init__(
        self,
        workshop: ClaimContext,
        randomness: Randomness,
        name: str,
        *,
        ttl: float = DEFAULT_TTL_SECONDS,
    ) -> None:
        if not name:
            raise InvalidRequest("a registry needs the name of a service")
        self._workshop = workshop
        self._randomness = randomness
        self._name = name
        self._ttl = ttl
        self._group = Group(workshop, name, ttl=ttl)

    @asynccontextmanager
    async def register(
        self,
        address: str,
        *,
        metadata: Mapping[str, str] | None = None,
        weight: int = 1,
        check: Check | None = None,
        interval: float = CHECK_SECONDS,
    ) -> AsyncIterator[Registration]:
        """Publish an instance at `address` ("host:port") while the body runs.

        `check` is a health check, async or not. It is called every `interval` seconds, and must
        answer within this time. If it returns False, raises an exception or is late, the instance
        is withdrawn until the next True. An instance that lost its lease is registered again in the
        background; `registration.registered` says whether it is registered now. Raises
        InvalidRequest, and the store's errors of the first attempt.
        """
        if interval <= 0:
            raise InvalidRequest(
                f"the interval must be a positive number of seconds, not {interval}"
            )
        refuse_generator(check, CHECK)
        document = make_document(address, metadata or {}, weight)
        lease = await self._workshop.keeper.lease(self._ttl)
        kept = KeptRegistration(
            self._workshop, members_prefix(self._name), self._ttl, lease, document
        )
        await kept.begin(check, interval)
        try:
            yield Registration(kept)
        finally:
            await kept.end()

    async def instances(self) -> list[Instance]:
        """Return the current instances, sorted by id."""
        found = (instance_of(*member) for member in await self._group.members())
        return [instance for instance in found if instance is not None]

    def watch(self, *, timeout: float | None = None) -> AsyncGenerator[InstanceChange]:
        """Iterate over all current instances as joined, and then each change.

        A loop ends after `timeout` seconds without a change, and the next loop resumes where it
        stopped.
        """
        return Changes(singly(self._changes()), timeout)

    @deprecated("use watch", category=None)
    def changes(self, *, timeout: float | None = None) -> AsyncGenerator[InstanceChange]:
        """Call `watch`."""
        return self.watch(timeout=timeout)

    async def _changes(self) -> AsyncGenerator[InstanceChange]:
        table = InstanceTable()
        async for change in self._group.watch():
            meant = table.take(change)
            if meant is not None:
                yield meant

    @asynccontextmanager
    async def view(self) -> AsyncIterator[InstanceView]:
        """Provide a live view of the instances, which is populated before the block starts."""
        view = InstanceView(self._name, self._workshop.clock, self._randomness)
        async with self._group.follow(view.follow):
            yield view


@checked
class Registration:
    """This client's registered instance. It ends with the body of `register`."""

    @renamed(seat="kept")
    def __init__(self, kept: KeptRegistration) -> None:
        self.id: str = kept.id
        self._kept = kept

    @property
    def registered(self) -> bool:
        """Whether the instance is guaranteed to be visible: lease valid and check passing."""
        return self._kept.taken

    @property
    def instance(self) -> Instance:
        """The instance as others see it, or will see it when it is registered again."""
        return self._kept.document.instance(self.id)

    async def update(
        self, *, metadata: Mapping[str, str] | None = None, weight: int | None = None
    ) -> None:
        """Change the published metadata or weight. None leaves a value unchanged.

        If the instance is not registered now, the change is published with the next registration.
        """

        def change(before: Document) -> Document:
            return make_document(
                before.address,
                before.metadata if metadata is None else metadata,
                before.weight if weight is None else weight,
            )

        await self._kept.say(change)


class Document(msgspec.Struct, frozen=True, omit_defaults=True):
    """The data of a registered instance. The address is host:port, or [host]:port for IPv6."""

    address: str
    metadata: dict[str, str] = {}
    weight: Annotated[int, msgspec.Meta(ge=0)] = 1

    def encoded(self) -> bytes:
        """Return the document as JSON."""
        return msgspec.json.encode(self)

    def instance(self, identifier: str) -> Instance:
        """Return the instance with this document. Raises InvalidRequest for an invalid address."""
        host, port = parse_address(self.address)
        return Instance(identifier, host, port, self.metadata, self.weight)


class Instance(msgspec.Struct, frozen=True):
    """One instance of a service. An instance with weight 0 is visible, but never picked."""

    id: str
    host: str
    port: int
    metadata: dict[str, str] = {}
    weight: int = 1

    @property
    def address(self) -> str:
        """The address as host:port, or [host]:port for IPv6."""
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"


class InstanceChange(NamedTuple):
    """One change of a service. If an instance left, `instance` is its last state."""

    kind: ChangeKind
    instance: Instance


def parse_address(address: str) -> tuple[str, int]:
    """Return host and port of "host:port" or "[host]:port". Raises InvalidRequest."""
    host, _, port = address.rpartition(":")
    bracketed = host.startswith("[") and host.endswith("]")
    name = host[1:-1] if bracketed else host
    right = name and port.isascii() and port.isdigit() and 0 < int(port) < 65536
    if not right or (":" in name) != bracketed:
        raise InvalidRequest(
            f"{address!r} is not a valid address: expected host:port, or [host]:port for IPv6"
        )
    return name, int(port)


def make_document(address: str, metadata: Mapping[str, str], weight: int) -> Document:
    """Return the document for an instance. Raises InvalidRequest if a value is invalid."""
    parse_address(address)
    try:
        return msgspec.convert(
            {"address": address, "metadata": dict(metadata), "weight": weight}, Document
        )
    except msgspec.ValidationError as error:
        raise InvalidRequest(
            "metadata must map strings to strings, and the weight must be a whole number >= 0: "
            f"{error}"
        ) from error


def instance_of(identifier: str, data: bytes) -> Instance | None:
    """Return the instance for a member's data, or None if it is not a valid document."""
    try:
        return msgspec.json.decode(data, type=Document).instance(identifier)
    except msgspec.MsgspecError, InvalidRequest, UnicodeDecodeError:
        return None


class InstanceTable:
    """The instances of one service, built from the changes of its group."""

    def __init__(self) -> None:
        self.instances: dict[str, Instance] = {}

    def take(self, change: MemberChange) -> InstanceChange | None:
        """Apply a change of the group. Return the change of the service, if there is one."""
        member = change.member
        before = self.instances.get(member.id)
        now = None if change.kind is ChangeKind.LEFT else instance_of(member.id, member.data)
        # One step, so that other threads never miss an instance that only changes.
        if now is None:
            self.instances.pop(member.id, None)
        else:
            self.instances[member.id] = now
        if now == before:
            return None
        if now is None:
            return None if before is None else InstanceChange(ChangeKind.LEFT, before)
        kind = ChangeKind.JOINED if before is None else ChangeKind.CHANGED
        return InstanceChange(kind, now)


@not_picklable
class InstanceView:
    """The instances of a service, updated in the background. Reading it is a local operation.

    While the store can't be reached, it answers with the last known instances.
    """

    def __init__(self, service: str, clock: Clock, randomness: Randomness) -> None:
        self._service = service
        self._clock = clock
        self._randomness = randomness
        self._table = InstanceTable()
        self._changed = asyncio.Event()
        self._turns: dict[str, float] = {}
        """The credit of each instance. Each pick adds its weight, and being picked costs the sum of
        weights."""
        self._down: dict[str, int] = {}
        """Until when an instance is skipped, by its id."""

    @property
    def instances(self) -> list[Instance]:
        """The current instances, sorted by id."""
        known = self._table.instances.copy()
        return [known[identifier] for identifier in sorted(known)]

    def pick(self) -> Instance:
        """Return the next instance, by weighted round robin. Raises NoInstance."""
        best, most, total = None, -math.inf, 0
        for instance in self._pickable():
            total += instance.weight
            owed = self._turns.get(instance.id)
            if owed is None:
                # A random start, so that many new clients don't all pick the same instance.
                owed = self._randomness.uniform(0, instance.weight)
            owed += instance.weight
            self._turns[instance.id] = owed
            if owed > most:
                best, most = instance, owed
        if best is None:
            raise self._nobody()
        self._turns[best.id] -= total
        return best

    def pick_for(self, key: str | bytes) -> Instance:
        """Return the same instance for the same key, in every client. Raises NoInstance.

        If an instance comes or goes, only its own keys move. Instances with more weight get more
        keys.
        """
        text = key.encode() if isinstance(key, str) else key
        pickable = self._pickable()
        if not pickable:
            raise self._nobody()
        return min(pickable, key=lambda instance: (_distance(text, instance), instance.id))

    def report_down(self, instance: Instance, seconds: float = DOWN_SECONDS) -> None:
        """Skip an instance for some seconds, in this view only.

        If the instance publishes something new, it is used again at once. If all instances are
        reported down, all are used again, since one of them may work.
        """
        if instance.id in self._table.instances:
            self._down[instance.id] = self._clock.monotonic() + int(seconds * SECOND)

    async def wait(self, count: int = 1, *, timeout: float | None = None) -> None:  # noqa: ASYNC109  as with a lock
        """Wait until at least `count` instances can be picked.

        Raises WaitTimeout if that takes more than `timeout` seconds.
        """
        what = f"the service {self._service!r} did not have enough instances ({count})"
        await in_time(self._wait(count), deadline(timeout), what)

    async def _wait(self, count: int) -> None:
        while sum(instance.weight > 0 for instance in self.instances) < count:
            await self._changed.wait()

    def follow(self, change: MemberChange) -> None:
        """Apply one change of the group."""
        meant = self._table.take(change)
        if meant is None:
            return
        self._down.pop(meant.instance.id, None)
        if meant.kind is ChangeKind.LEFT:
            self._turns.pop(meant.instance.id, None)
        changed, self._changed = self._changed, asyncio.Event()
        changed.set()

    def _pickable(self) -> list[Instance]:
        willing = [instance for instance in self.instances if instance.weight > 0]
        now = self._clock.monotonic()
        up = [instance for instance in willing if self._down.get(instance.id, 0) <= now]
        return up or willing

    def _nobody(self) -> NoInstance:
        return NoInstance(
            f"the service {self._service!r} has no instances: wait for one with view.wait(), or "
            "start one"
        )


def _distance(key: bytes, instance: Instance) -> float:
    """Return the distance between a key and an instance (weighted rendezvous hashing).

    It is the same in every client.
    """
    # The address is used, not the id, so that a restarted instance keeps its keys.
    place = hashlib.blake2b(key, digest_size=8, person=b"quorate", salt=_salt(instance)).digest()
    return -math.log((int.from_bytes(place) + 1) / 2**64) / instance.weight


def _salt(instance: Instance) -> bytes:
    return hashlib.blake2b(instance.address.encode(), digest_size=16).digest()


class KeptRegistration:
    """Keeps the key of one instance: writes it, removes it, and writes it again if needed.

    Running requests to the store are never cancelled, so that a removal always comes after the
    write that it must undo.
    """

    def __init__(
        self,
        workshop: ClaimContext,
        prefix: bytes,
        ttl: float,
        lease: SharedLease,
        document: Document,
    ) -> None:
        self._store, self._keeper, turns, self._scope, *_ = workshop
        self.id: str = new_id(lease, turns)
        self.document: Document = document
        self._key = prefix + self.id.encode()
        self._ttl = ttl
        self._lease = lease
        self._attempted = False
        """Whether the key may exist."""
        self._hold: Hold | None = None
        """The key, once it was written with the current lease."""
        self._wanted = True
        """Whether the last health check passed."""
        self._ended = False
        self._busy = asyncio.Lock()
        self._keeping: asyncio.Task[None] | None = None

    @property
    def taken(self) -> bool:
        """Whether others certainly see the instance."""
        hold = self._hold  # other threads read this while the instance is withdrawn
        return hold is not None and not hold.lost

    async def begin(self, check: Check | None, interval: float) -> None:
        """Register if the health check passes, and keep the registration in the background."""
        self._wanted = await self._passes(check, interval)
        try:
            error = await self._uncancelled(self._reconcile())
        except BaseException:
            self._give_up()
            raise
        if error is not None:
            self._give_up()
            raise error
        self._keeping = self._scope.spawn(self._keep(check, interval), name="registry-keep")

    async def say(self, change: Callable[[Document], Document]) -> None:
        """Replace the document by `change(document)`, now or with the next registration."""
        error = await self._uncancelled(self._say(change))
        if error is not None:
            raise error

    async def end(self) -> None:
        """Remove the registration for good."""
        self._ended = True
        if self._keeping is not None:
            self._keeping.cancel()
        if self._lease.proven or self._busy.locked():
            await self._uncancelled(self._leave_for_good())

    def _give_up(self) -> None:
        """Remove the registration in the background, since the key may have been written."""
        self._ended = True
        self._scope.clean_up(self._leave_for_good(), name="registry-leave")

    async def _keep(self, check: Check | None, interval: float) -> None:
        while True:
            await self._pause(None if check is None else interval)
            self._wanted = await self._passes(check, interval)
            error = await self._uncancelled(self._reconcile())
            if error is not None:
                logger.warning(
                    "the registration of the instance %s failed and will be retried: %s",
                    self.id,
                    error,
                )
            while error is not None:
                await asyncio.sleep(RETRY_SECONDS)
                error = await self._uncancelled(self._reconcile())

    async def _pause(self, interval: float | None) -> None:
        """Wait for the next health check, or until the key is lost."""
        try:
            async with asyncio.timeout(interval):
                if self._hold is not None:
                    await self._hold.wait_lost()
                else:
                    # A withdrawn instance has none.
                    await asyncio.Event().wait()
        except TimeoutError:
            return

    async def _passes(self, check: Check | None, interval: float) -> bool:
        if check is None:
            return True
        try:
            async with asyncio.timeout(interval):
                return bool(await finished(check(), CHECK))
        except Exception as error:
            # Only the first of several failures is logged.
            if self._wanted:
                logger.warning(
                    "the health check of the instance %s failed", self.id, exc_info=error
                )
            return False

    async def _reconcile(self) -> QuorateError | None:
        """Register or withdraw the instance, as needed. Return the error, if any."""
        try:
            if self._wanted and not self.taken:
                await self._take()
            elif not self._wanted and self._attempted:
                await self._leave()
        except QuorateError as error:
            return error
        return None

    async def _say(self, change: Callable[[Document], Document]) -> QuorateError | None:
        async with self._busy:
            try:
                document = change(self.document)
                self._check_size(document)
                if self.taken:
                    await self._store.put(self._key, document.encoded(), lease=self._lease.id)
            except LeaseNotFound:
                # The instance is registered again, with this document.
                self._lease.lost.set()
            except QuorateError as error:
                return error
            self.document = document
            return None

    def _check_size(self, document: Document) -> None:
        """Raise LimitExceeded now, because the store might see the document only later."""
        size, limit = len(document.encoded()), self._store.limits_value_bytes
        if size > limit:
            raise LimitExceeded(
                f"the data of an instance can be at most {limit} bytes, not {size}: put the rest "
                "into another key"
            )

    async def _take(self) -> None:
        async with self._busy:
            while not self._ended:
                lease = await self._keeper.lease(self._ttl)
                self._lease, self._attempted, self._hold = lease, True, None
                with lease:
                    try:
                        await self._store.put(self._key, self.document.encoded(), lease=lease.id)
                        written = await self._store.get(self._key)
                    except LeaseNotFound:
                        lease.lost.set()
                    else:
                        if written is not None:
                            self._hold = Hold(self._key, written.create_revision, lease)
                            return

    async def _leave(self) -> None:
        async with self._busy:
            await self._store.delete(self._key)
            if self._hold is not None:
                self._hold.release()
            self._attempted, self._hold = False, None

    async def _leave_for_good(self) -> None:
        while True:
            try:
                return await self._leave()
            except QuorateError:
                if not self._lease.proven:
                    return None
            await asyncio.sleep(RETRY_SECONDS)

    async def _uncancelled[Result](self, work: Coroutine[Any, Any, Result]) -> Result:
        """Wait for the work. If the caller is cancelled, the work continues."""
        return await self._scope.wait(self._scope.spawn(work, name="registry-request"))
