"""The recipes for threads: locks, elections, queues, the service registry and others.

Made from the async classes by `python tools/blocking_classes.py`: edit those.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from typing import Generic

from quorate.client.portal import Portal, entered, follow
from quorate.client.sync_mixins import ClaimBody, in_thread
from quorate.recipes.barriers import Barrier, DoubleBarrier
from quorate.recipes.claim import Claim, Claimant, HeldLock
from quorate.recipes.config import Config, Value, Version
from quorate.recipes.counters import Counter, Latch, RateLimiter, Sequence
from quorate.recipes.election import Election, Leader
from quorate.recipes.groups import Group, Member, MemberChange, Membership, View
from quorate.recipes.locks import ReentrantLock, Semaphore
from quorate.recipes.queues import PRIORITY, Element, FailedElement, Queue
from quorate.recipes.registry import (
    CHECK_SECONDS,
    DOWN_SECONDS,
    Instance,
    InstanceChange,
    InstanceView,
    Registration,
    Registry,
)
from quorate.runtime.renamed import deprecated, renamed
from quorate.store.types import Compare, Put


class SyncClaim(ClaimBody):
    """A lock: take it with `with lock as held:`, or with `acquire` and `release`.

    A thread can't be cancelled when the lock is lost: look at `held.lost`.
    """

    @renamed(lock="wrapped")
    def __init__(self, portal: Portal, wrapped: Claim | ReentrantLock) -> None:
        self._portal = portal
        self._wrapped: Claim | ReentrantLock = wrapped

    def acquire(self, *, timeout: float | None = None) -> HeldLock:
        """Wait for the lock and return it.

        Raises LockTimeout if others have it for `timeout` seconds; with 0 it does not wait for
        them. Raises Unavailable if the store does not answer. If the call fails or is cancelled,
        its place in the queue is removed.
        """
        return self._portal.call(lambda: self._wrapped.acquire(timeout=timeout), self._undo)

    def try_acquire(self) -> HeldLock | None:
        """Return the lock if it is free now, else None. Does not wait for others."""
        return self._portal.call(self._wrapped.try_acquire, self._undo)

    def release(self) -> None:
        """Release the lock. Raises LockNotHeld if nobody holds it through this object.

        Like a `threading.Lock`, another task than the holder may release it. Raises LockLost if
        the store has lost the grant in a failover. If another error is raised, the lock may still
        be taken. It is then released in the background, or when its lease ends.
        """
        self._portal.call(self._wrapped.release)

    def holder(self) -> Claimant | None:
        """Return the client that holds the lock, or None. Of several holders, the first one."""
        return self._portal.call(self._wrapped.holder)

    def queue(self) -> list[Claimant]:
        """Return all clients that hold the lock or wait for it, the first to come first."""
        return self._portal.call(self._wrapped.queue)


class SyncSemaphore(SyncClaim):
    """A lock that `permits` clients can hold at once.

    All clients must name the same number: while others hold it or wait for it with another one,
    `acquire` raises InvalidRequest. After a `resize`, the new number counts for all clients.
    """

    def __init__(self, portal: Portal, wrapped: Semaphore) -> None:
        self._portal = portal
        self._wrapped: Semaphore = wrapped

    def resize(self, permits: int) -> None:
        """Set the number of permits for all clients, whatever number they were created with.

        Nobody loses a permit. If there are too many holders, released permits are not given to
        others.
        """
        self._portal.call(lambda: self._wrapped.resize(permits))


class SyncElection(SyncClaim):
    """An election. Clients may take part, or only observe it.

    `acquire` (or `with`) takes part, and `release` resigns.
    """

    def __init__(self, portal: Portal, wrapped: Election) -> None:
        self._portal = portal
        self._wrapped: Election = wrapped

    def leader(self) -> Leader | None:
        """Return the current leader, or None."""
        return self._portal.call(self._wrapped.leader)

    def proclaim(self, value: bytes | str) -> None:
        """Publish a new value as the leader. Raises LockNotHeld and LockLost."""
        self._portal.call(lambda: self._wrapped.proclaim(value))

    def observe(self, *, timeout: float | None = None) -> Iterator[Leader | None]:
        """Iterate over the current leader, and then each new one, or None while there is none.

        If leaders change quickly, some may be skipped, but not the last. A loop ends after
        `timeout` seconds without a new leader, and another one goes on where it ended.
        """
        return follow(self._portal, self._wrapped.observe(timeout=timeout))


class SyncCounter:
    """A shared number. It starts at 0, and may be negative."""

    def __init__(self, portal: Portal, wrapped: Counter) -> None:
        self._portal = portal
        self._wrapped: Counter = wrapped

    def get(self) -> int:
        """Return the current number."""
        return self._portal.call(self._wrapped.get)

    def change(self, amount: int) -> tuple[Compare, Put]:
        """Return what adds `amount` in a commit of your own, and the condition for it."""
        return self._portal.call(lambda: self._wrapped.change(amount))

    def add(self, amount: int = 1) -> int:
        """Add `amount`, and return the new number."""
        return self._portal.call(lambda: self._wrapped.add(amount))


class SyncSequence:
    """Unique ids. They rise within each client, which takes them from the cluster in batches.

    The unused ids of a batch are lost, so there are gaps.
    """

    def __init__(self, portal: Portal, wrapped: Sequence) -> None:
        self._portal = portal
        self._wrapped: Sequence = wrapped

    def next(self) -> int:
        """Return a new id. The first one is 1."""
        return self._portal.call(self._wrapped.next)


class SyncLatch:
    """Opens after `count` calls of `count_down`, and stays open.

    The first client sets the count.
    """

    def __init__(self, portal: Portal, wrapped: Latch) -> None:
        self._portal = portal
        self._wrapped: Latch = wrapped

    def count_down(self) -> int:
        """Count down once, and return how many calls are still needed."""
        return self._portal.call(self._wrapped.count_down)

    def wait(self, *, timeout: float | None = None) -> None:
        """Wait until the latch is open.

        Raises WaitTimeout if that takes more than `timeout` seconds.
        """
        self._portal.call(lambda: self._wrapped.wait(timeout=timeout))


class SyncRateLimiter:
    """Allows `rate` tokens per second on average, and at most `burst` at once.

    The limit is for all clients together.
    """

    def __init__(self, portal: Portal, wrapped: RateLimiter) -> None:
        self._portal = portal
        self._wrapped: RateLimiter = wrapped

    def try_acquire(self, tokens: int = 1) -> bool:
        """Take tokens if they are available now. Return whether they were."""
        return self._portal.call(lambda: self._wrapped.try_acquire(tokens))

    def acquire(self, tokens: int = 1, *, timeout: float | None = None) -> None:
        """Take tokens, and wait until they are available. Earlier callers come first.

        Raises WaitTimeout at once, and takes none, if this would take longer than `timeout`
        seconds. A call that is cancelled while it waits returns its tokens, unless others wait
        behind it.
        """
        self._portal.call(lambda: self._wrapped.acquire(tokens, timeout=timeout))


class SyncBarrier:
    """While the barrier is up, `wait` blocks. Every client may raise and lift it."""

    def __init__(self, portal: Portal, wrapped: Barrier) -> None:
        self._portal = portal
        self._wrapped: Barrier = wrapped

    def raise_(self) -> None:
        """Close the barrier: later calls of `wait` block."""
        self._portal.call(self._wrapped.raise_)

    def lift(self) -> None:
        """Open the barrier: all waiting clients continue."""
        self._portal.call(self._wrapped.lift)

    def wait(self, *, timeout: float | None = None) -> None:
        """Wait until the barrier is lifted. Returns at once if it is not up.

        Raises WaitTimeout if that takes more than `timeout` seconds.
        """
        self._portal.call(lambda: self._wrapped.wait(timeout=timeout))


class SyncDoubleBarrier:
    """Several parties enter together and leave together. Each party needs its own object.

    Use a name for one meeting only: a party that came back at once would be taken for one that has
    not left yet. A party that dies no longer counts after its `ttl`, so that the others can leave.
    """

    def __init__(self, portal: Portal, wrapped: DoubleBarrier) -> None:
        self._portal = portal
        self._wrapped: DoubleBarrier = wrapped

    def enter(self, *, timeout: float | None = None) -> None:
        """Wait until all parties have arrived.

        Raises WaitTimeout if that takes more than `timeout` seconds, and LockLost if this party's
        lease ended meanwhile. A party whose call failed or was
        cancelled no longer counts, and may try again. Raises InvalidRequest while another call of
        this object is entering.
        """
        self._portal.call(lambda: self._wrapped.enter(timeout=timeout))

    def leave(self, *, timeout: float | None = None) -> None:
        """Wait until all parties have left.

        Raises WaitTimeout if that takes more than `timeout` seconds. This party has left then, too.
        """
        self._portal.call(lambda: self._wrapped.leave(timeout=timeout))


class SyncQueue:
    """A queue, first in, first out. Elements with a lower priority number come first.

    An element on which `tries` workers failed or died is set aside: see `failed`. 0 means never.
    After its first failure an element is free at once. After the second it waits for `backoff`
    seconds, and then twice as long each time, up to 100 times as long.
    """

    def __init__(self, portal: Portal, wrapped: Queue) -> None:
        self._portal = portal
        self._wrapped: Queue = wrapped

    def put(self, value: bytes | str, *, priority: int = PRIORITY, lease: int = 0) -> None:
        """Add an element at the end of its priority (0 to 255, 0 is taken first).

        With a `lease`, the element is deleted when the lease ends. Raises LeaseNotFound if it has
        ended.
        """
        self._portal.call(lambda: self._wrapped.put(value, priority=priority, lease=lease))

    def place(self, priority: int = PRIORITY) -> bytes:
        """Return how the keys of elements with a priority begin."""
        return self._portal.run(lambda: self._wrapped.place(priority))

    def size(self) -> int:
        """Return the number of elements, including those that are being processed."""
        return self._portal.call(self._wrapped.size)

    @contextmanager
    def take(self, *, timeout: float | None = None) -> Iterator[Element]:
        """Wait for an element, and process it in the body. It is finished when the body ends.

        If the body raises an exception, the element returns to its old position, and is free after
        its backoff. Raises LockLost at the end if another client may have the element: then it is
        not finished here. Raises WaitTimeout if no element was free within `timeout` seconds. If
        the store does not answer at the end, its error is raised, and the element is finished in
        the background, or is free again when the lease ends.
        """
        with entered(self._portal, self._wrapped.take(timeout=timeout)) as found:
            yield found

    def failed(self) -> list[FailedElement]:
        """Return the elements that were set aside."""
        return self._portal.call(self._wrapped.failed)

    def retry(self, element: str) -> bool:
        """Put an element that was set aside back to its old position. False if there is none."""
        return self._portal.call(lambda: self._wrapped.retry(element))

    def delete(self, element: str) -> bool:
        """Delete an element that was set aside. Return False if there is none."""
        return self._portal.call(lambda: self._wrapped.delete(element))

    @deprecated("use delete", category=None)
    def drop(self, element: str) -> bool:
        """Call `delete`."""
        return self.delete(element)


class SyncMembership:
    """This client's membership in a group. It ends with the client's lease."""

    def __init__(self, portal: Portal, wrapped: Membership) -> None:
        self._portal = portal
        self._wrapped: Membership = wrapped
        self.id: str = wrapped.id
        self.token: int = wrapped.token

    @property
    def lost(self) -> bool:
        """Whether the membership may have ended, so that others may not see it any more."""
        return self._wrapped.lost

    def update(self, data: bytes | str) -> None:
        """Publish new data. Raises LockLost if the membership has ended."""
        self._portal.call(lambda: self._wrapped.update(data))


class SyncGroup:
    """A named group of clients."""

    def __init__(self, portal: Portal, wrapped: Group) -> None:
        self._portal = portal
        self._wrapped: Group = wrapped

    @contextmanager
    def join(self, data: bytes | str = b"") -> Iterator[SyncMembership]:
        """Be a member while the body runs.

        If leaving raises an error, others may still see the member for a while. It is removed in
        the background, or when its lease ends.
        """
        with entered(self._portal, self._wrapped.join(data)) as found:
            yield SyncMembership(self._portal, found)

    def members(self) -> list[Member]:
        """Return the current members, sorted by id."""
        return self._portal.call(self._wrapped.members)

    def watch(self, *, timeout: float | None = None) -> Iterator[MemberChange]:
        """Iterate over all current members as joined, and then each change.

        A loop ends after `timeout` seconds without a change, and another one goes on where it
        ended.
        """
        return follow(self._portal, self._wrapped.watch(timeout=timeout))

    @deprecated("use watch", category=None)
    def changes(self, *, timeout: float | None = None) -> Iterator[MemberChange]:
        """Call `watch`."""
        return self.watch(timeout=timeout)

    @contextmanager
    def view(self) -> Iterator[View]:
        """Provide a view of the group for the body. It is complete from the beginning."""
        with entered(self._portal, self._wrapped.view()) as found:
            yield found


class SyncConfig(Generic[Value]):
    """A named configuration of one type. `default` is its value before the first write."""

    def __init__(self, portal: Portal, wrapped: Config[Value]) -> None:
        self._portal = portal
        self._wrapped: Config[Value] = wrapped

    def get(self) -> Version[Value]:
        """Return the current version. Raises InvalidRequest if it does not have this type."""
        return self._portal.call(self._wrapped.get)

    def at(self, revision: int) -> Version[Value]:
        """Return the version at an older revision. Raises Compacted and FutureRevision."""
        return self._portal.call(lambda: self._wrapped.at(revision))

    def set(self, value: Value) -> int:
        """Write a value, whatever the old one is, and return the revision."""
        return self._portal.call(lambda: self._wrapped.set(value))

    def update(self, change: Callable[[Value], Value]) -> Version[Value]:
        """Replace the value by `change(value)`.

        If another client writes first, `change` is called again with the new value.
        """
        return self._portal.call(lambda: self._wrapped.update(change))

    def roll_back(self, revision: int) -> Version[Value]:
        """Write the value of an older revision again."""
        return self._portal.call(lambda: self._wrapped.roll_back(revision))

    def watch(self, *, timeout: float | None = None) -> Iterator[Version[Value]]:
        """Iterate over the current version, and then each new one.

        If versions follow each other quickly, some may be skipped, but not the last. A loop ends
        after `timeout` seconds without a new version, and another one goes on where it ended.
        """
        return follow(self._portal, self._wrapped.watch(timeout=timeout))

    @deprecated("use watch", category=None)
    def changes(self, *, timeout: float | None = None) -> Iterator[Version[Value]]:
        """Call `watch`."""
        return self.watch(timeout=timeout)


class SyncRegistration:
    """This client's registered instance. It ends with the body of `register`."""

    def __init__(self, portal: Portal, wrapped: Registration) -> None:
        self._portal = portal
        self._wrapped: Registration = wrapped
        self.id: str = wrapped.id

    @property
    def registered(self) -> bool:
        """Whether others certainly see the instance: its lease lives, and its check passes."""
        return self._wrapped.registered

    @property
    def instance(self) -> Instance:
        """The instance as others see it, or will see it when it is registered again."""
        return self._wrapped.instance

    def update(
        self, *, metadata: Mapping[str, str] | None = None, weight: int | None = None
    ) -> None:
        """Change the published metadata or weight. None leaves a value unchanged.

        If the instance is not registered now, the change is published with the next registration.
        """
        self._portal.call(lambda: self._wrapped.update(metadata=metadata, weight=weight))


class SyncInstanceView:
    """The instances of a service, updated in the background. Queries need no request.

    While the store can't be reached, it answers with the last known instances.
    """

    def __init__(self, portal: Portal, wrapped: InstanceView) -> None:
        self._portal = portal
        self._wrapped: InstanceView = wrapped

    @property
    def instances(self) -> list[Instance]:
        """The current instances, sorted by id."""
        return self._wrapped.instances

    def pick(self) -> Instance:
        """Return the next instance in turn, each as often as its weight says. Raises NoInstance."""
        return self._portal.run(self._wrapped.pick)

    def pick_for(self, key: str | bytes) -> Instance:
        """Return the same instance for the same key, in every client. Raises NoInstance.

        If an instance comes or goes, only its own keys move. Instances with more weight get more
        keys.
        """
        return self._portal.run(lambda: self._wrapped.pick_for(key))

    def report_down(self, instance: Instance, seconds: float = DOWN_SECONDS) -> None:
        """Skip an instance for some seconds, in this view only.

        If the instance publishes something new, it is used again at once. If all instances are
        reported down, all are used again, since one of them may work.
        """
        self._portal.run(lambda: self._wrapped.report_down(instance, seconds))

    def wait(self, count: int = 1) -> None:
        """Wait until at least `count` instances can be picked."""
        self._portal.call(lambda: self._wrapped.wait(count))


class SyncRegistry:
    """One service by its name. Instances register here, and clients find them."""

    def __init__(self, portal: Portal, wrapped: Registry) -> None:
        self._portal = portal
        self._wrapped: Registry = wrapped

    @contextmanager
    def register(
        self,
        address: str,
        *,
        metadata: Mapping[str, str] | None = None,
        weight: int = 1,
        check: Callable[[], bool] | None = None,
        interval: float = CHECK_SECONDS,
    ) -> Iterator[SyncRegistration]:
        """Publish an instance at `address` ("host:port") while the body runs.

        `check` is a health check. It is called every `interval` seconds, and must answer within
        this time. If it returns False, raises an exception or is late, the instance is withdrawn
        until the next True. An instance that lost its lease is registered again in the background;
        `registration.registered` says whether it is registered now. Raises InvalidRequest, and the
        store's errors of the first attempt.
        """
        with entered(
            self._portal,
            self._wrapped.register(
                address, metadata=metadata, weight=weight, check=in_thread(check), interval=interval
            ),
        ) as found:
            yield SyncRegistration(self._portal, found)

    def instances(self) -> list[Instance]:
        """Return the current instances, sorted by id."""
        return self._portal.call(self._wrapped.instances)

    def watch(self, *, timeout: float | None = None) -> Iterator[InstanceChange]:
        """Iterate over all current instances as joined, and then each change.

        A loop ends after `timeout` seconds without a change, and another one goes on where it
        ended.
        """
        return follow(self._portal, self._wrapped.watch(timeout=timeout))

    @deprecated("use watch", category=None)
    def changes(self, *, timeout: float | None = None) -> Iterator[InstanceChange]:
        """Call `watch`."""
        return self.watch(timeout=timeout)

    @contextmanager
    def view(self) -> Iterator[SyncInstanceView]:
        """Provide a view of the instances for the body. It is complete from the beginning."""
        with entered(self._portal, self._wrapped.view()) as found:
            yield SyncInstanceView(self._portal, found)
