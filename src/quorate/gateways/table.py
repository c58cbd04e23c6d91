"""The table of gateways. Settings, `serve`, `doctor` and `dev` loop over it.

A new gateway is a row at the end, and a module with this function:

    async def serve(listeners, users: UserClients, tls: ssl.SSLContext | None) -> Closeable

It answers the clients of the listening sockets, each with the rights of its user.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, NamedTuple

from quorate.loading import LazyModule
from quorate.node.config import NodeConfig

if TYPE_CHECKING:  # for the import rules
    import quorate.gateways.etcd.server
    import quorate.gateways.kafka.server
    import quorate.gateways.s3.node_server
    import quorate.gateways.s3.schedule
    import quorate.gateways.zookeeper.server  # noqa: F401  for the import rules


class Gateway(NamedTuple):
    """A protocol of another system that nodes can serve, on a port of its own."""

    name: str
    """The setting with its address, and its key in the JSON of `quorate dev`."""
    option: str
    """The same on the command line."""
    title: str
    """What people call the system."""
    module: LazyModule
    dev_port: int
    """Its port on the first node of `quorate dev`."""
    dev_step: int = 1
    """How much higher it is on each further node."""
    scheme: str = ""
    """What its clients write before an address."""
    is_lazy: bool = True
    """Whether the module is imported only when the first client connects, for a quick start."""
    has_server_tls: bool = False
    """Whether the setting NAME_tls can let clients in without a certificate."""
    background: LazyModule | None = None
    """A module with `async def run(users)`, which runs from the start, also without clients."""
    wakes_for: bytes = b""
    """While the store has keys with this prefix, a lazy gateway has duties without any client."""
    has_any_dev_port: bool = False
    """Whether `quorate dev` takes another port if the usual one is taken."""


GATEWAYS: Final = (
    Gateway(
        "etcd",
        "--etcd-listen",
        "etcd",
        LazyModule("quorate.gateways.etcd.server"),
        2379,
        dev_step=2,
        is_lazy=False,
    ),
    Gateway(
        "s3",
        "--s3",
        "S3",
        LazyModule("quorate.gateways.s3.node_server"),
        9000,
        scheme="http://",
        has_server_tls=True,
        background=LazyModule("quorate.gateways.s3.schedule"),
    ),
    Gateway(
        "kafka",
        "--kafka",
        "Kafka",
        LazyModule("quorate.gateways.kafka.server"),
        9092,
        has_server_tls=True,
        wakes_for=b"quorate.kafka/",
        has_any_dev_port=True,
    ),
    Gateway(
        "zookeeper",
        "--zookeeper",
        "ZooKeeper",
        LazyModule("quorate.gateways.zookeeper.server"),
        2181,
        has_server_tls=True,
        has_any_dev_port=True,
    ),
)
"""`quorate dev` records its ports in this order."""


def addresses_of(config: NodeConfig) -> list[tuple[str, str]]:
    """Return all addresses at which a node listens, each with the option that sets it."""
    addresses = [(config.listen, "--listen"), (config.http, "--http")]
    addresses += [(config.gateway_addresses.get(each.name, ""), each.option) for each in GATEWAYS]
    return [(address, option) for address, option in addresses if address]
