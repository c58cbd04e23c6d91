"""The same three-node layout twice: etcd, and our nodes with their gateways."""

from __future__ import annotations

from pathlib import Path

from benchmarks.coordination.peers import NODES, Etcd, Quorate
from quorate.local_cluster import LocalCluster


class Gateway(Quorate):
    """This project's nodes, at the ports where they speak etcd's API."""

    def __init__(self, directory: Path) -> None:
        self.cluster = LocalCluster(directory, NODES, 0, 0)

    @property
    def endpoints(self) -> list[str]:
        return [node.etcd for node in self.cluster.nodes]


PEERS = (Gateway, Etcd)
