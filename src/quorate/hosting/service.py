"""`Service`: how a kind of data lives on a node.

A node is the key-value store and a list of services. The node decodes their requests and messages,
checks rights, reports health and guards removals, all by this interface. The duties are abstract
methods, so that a new service can't leave one out.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, ClassVar

import msgspec

from quorate.hosting.groups.groups import Groups
from quorate.hosting.host import Host
from quorate.hosting.recovery import ServiceRecovery, Survivors
from quorate.hosting.status import ReplicaSet, ServiceStatus
from quorate.kv.accounts import Rights
from quorate.protocol.placement import View
from quorate.runtime.monitoring.prometheus import Metric
from quorate.runtime.ports import Ports
from quorate.store.health import DiskHealth


class Caller(msgspec.Struct, frozen=True):
    """The client behind a request. While that waits, this is part of a reference cycle."""

    client: object
    """Identifies its connection, also in `on_client_lost`."""
    rights: Rights | None
    """None: it may do everything."""
    reply: Callable[[Any], None]
    """Sends the response. Call it once."""
    features: int = 0
    """Those of its `Hello`."""


class Service(ABC):
    """One kind of data on one node. Background work runs in `host.scope`."""

    name: ClassVar[str]
    unit: ClassVar[str]
    """What its replica sets count, in the plural."""
    version: ClassVar[int]
    """Raise it for a new message. Send that only where `host.peers.version` is high enough."""
    requests: ClassVar[Mapping[type, str]]
    """The types of clients' requests, each with its label in the metrics, or ""."""
    waiting_reads: ClassVar[Sequence[type]] = ()
    """Requests that wait for something to read. They are authorized again, and not timed."""
    direct_requests: ClassVar[Sequence[type]] = ()
    """Those that blocking callers send on direct lines. Each has exactly one, plain answer."""
    messages: ClassVar[Sequence[type]] = ()
    """The types of messages between nodes. Small ones take the control link, unless named below."""
    bulk_messages: ClassVar[Sequence[type]] = ()
    """Those of `messages` that restore copies. They take the recovery link, within its rate."""
    ordered_messages: ClassVar[Sequence[type]] = ()
    """Those that take the data link, in their order."""
    unordered_messages: ClassVar[Sequence[type]] = ()
    """Those that take the data link, where small ones overtake large ones."""

    def __init__(self, host: Host, groups: Groups) -> None:
        self.host = host
        self.groups = groups
        self.record_change: Callable[[Caller, dict[str, str]], None] = lambda *_: None
        """Writes a change to the audit log that `change_in` can't tell by the request."""

    @abstractmethod
    def authorize(self, request: Any, rights: Rights) -> None:
        """Raise `CommandRefusedError` if a user without the role root may not send a request."""

    @abstractmethod
    def may_see(self, name: str, rights: Rights) -> bool:
        """Return whether a user without the role root may know that data has this name."""

    @abstractmethod
    def serve(self, request: Any, caller: Caller) -> None:
        """Carry out a request that `authorize` has passed. It may raise `CommandRefusedError`."""

    @abstractmethod
    def status(self) -> ServiceStatus:
        """Return the state of this node's copies. It must be quick."""

    @abstractmethod
    async def replica_sets(self, statuses: Mapping[int, ServiceStatus]) -> Iterable[ReplicaSet]:
        """Return where all data of the cluster is. `statuses` are of the nodes that are up.

        Health, draining and the guard of removals follow from this.
        """

    @abstractmethod
    async def scrub(self) -> None:
        """Read all that this node has stored, in `paced` pieces, and start to heal what is damaged.

        Report damage to `host.damage`, as for damage that a read finds.
        """

    @classmethod
    @abstractmethod
    def recover(cls, survivors: Survivors) -> ServiceRecovery:
        """Give one node all data of the survivors, independent of the old log. Name what is lost.

        It may be interrupted and called again. The health must report what is missing afterwards.
        """

    @classmethod
    def disk_directories(
        cls,
        ports: Ports,  # noqa: ARG003  a hook
        directory: str,  # noqa: ARG003  a hook
        name: str,  # noqa: ARG003  a hook
        disks: Sequence[str],  # noqa: ARG003  a hook
    ) -> Sequence[str]:
        """Return where `recover` may write outside of a node's data directory."""
        return ()

    @abstractmethod
    async def close(self) -> None:
        """Stop, and close the storage."""

    def start(self) -> None:  # noqa: B027  optional, like the hooks below
        """Begin background work. All parts of the node exist by now."""

    def received(self, sender: int, message: Any) -> None:  # noqa: B027  optional
        """Handle one of `messages`."""

    def encode(self, response: Any) -> tuple[bytes, memoryview, bytes] | None:  # noqa: ARG002  a hook
        """Return the parts of a large response's frame, to save a copy. None: encode as usual."""
        return None

    def adds_data(self, request: Any) -> bool:  # noqa: ARG002  a hook
        """Return whether a request is refused while the disks are full. Deletions must pass."""
        return False

    def change_in(self, request: Any) -> dict[str, str] | None:  # noqa: ARG002  a hook
        """Return the `action` and `name` for the audit log, if a request changes a container."""
        return None

    def title(self, name: str, count: int) -> str:
        """Return what messages call so many units of the data with this name, which may be ""."""
        return f"{count} {self.unit} of {name!r}" if name else f"{count} {self.unit}"

    def remedy(self, name: str) -> str:  # noqa: ARG002  a hook
        """Return what an operator can do about unavailable data with this name, or ""."""
        return ""

    def disks(self) -> Sequence[DiskHealth]:
        """Return its disks besides that of the data directory. This must not block."""
        return ()

    def removal_blocker(self, node: int) -> str:  # noqa: ARG002  a hook
        """Return why a member must stay for now although its replica sets allow its removal."""
        return ""

    def metrics(self, *, names: bool) -> Iterable[Metric]:  # noqa: ARG002  a hook
        """Return metrics of its own; without `names`, nothing with names of users' data."""
        return ()

    def on_placement(self, view: View) -> None:  # noqa: B027  optional
        """Handle a new view of weights, zones and partitions."""

    def on_peer(self, node: int, *, up: bool) -> None:  # noqa: B027  optional
        """Handle a link to another node that opened or ended."""

    def commits_for(self, client: object) -> bool:  # noqa: ARG002  a hook
        """Return whether a client's write waits for other nodes, and may exceed its request."""
        return False

    def on_client_lost(self, client: object) -> None:  # noqa: B027  optional
        """Release what a client's connection held."""

    def on_removed(self, node: int) -> None:  # noqa: B027  optional
        """Handle the committed removal of a member. Only the leader that removed it is called."""
