"""Types that the clients name in annotations, and load only when they are used.

With `if TYPE_CHECKING` alone, `typing.get_type_hints` would not find them.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final, ForwardRef

from quorate.loading import LazyModule

if TYPE_CHECKING:
    from quorate.backup.backups import Backups
    from quorate.client.generated.sync_backups import SyncBackups
    from quorate.client.generated.sync_database import SyncDatabase
    from quorate.client.generated.sync_files import SyncFiles
    from quorate.client.generated.sync_maps import SyncMap, SyncMergingMap
    from quorate.client.generated.sync_tasks import SyncTasks
    from quorate.client.generated.sync_topic import SyncTopic
    from quorate.client.generated.sync_transactions import (
        SyncDistributedTransaction,
        SyncTransactions,
    )
    from quorate.client.generated.sync_znodes import SyncZnodes
    from quorate.dht.client.listing import MapInfo
    from quorate.dht.client.map_client import MapClient
    from quorate.dht.client.maps import Map
    from quorate.dht.client.merging_maps import MergingMap
    from quorate.dht.client.near_cache import NearCache
    from quorate.files.client.files import Files
    from quorate.protocol.placement import Key
    from quorate.sql.client.database import Database
    from quorate.sql.client.listing import DatabaseInfo
    from quorate.streams.client.listing import GroupInfo, TopicInfo
    from quorate.streams.client.streams import Streams
    from quorate.streams.client.topic import Topic
    from quorate.tasks import Tasks
    from quorate.transactions import DistributedTransaction, Transactions
    from quorate.tree.client.znodes import Znodes

__all__ = [
    "Backups",
    "Database",
    "DatabaseInfo",
    "DistributedTransaction",
    "Files",
    "GroupInfo",
    "Key",
    "Map",
    "MapClient",
    "MapInfo",
    "MergingMap",
    "NearCache",
    "Streams",
    "SyncBackups",
    "SyncDatabase",
    "SyncDistributedTransaction",
    "SyncFiles",
    "SyncMap",
    "SyncMergingMap",
    "SyncTasks",
    "SyncTopic",
    "SyncTransactions",
    "SyncZnodes",
    "Tasks",
    "Topic",
    "TopicInfo",
    "Transactions",
    "Znodes",
]
_MODULES: Final = {
    "Backups": LazyModule("quorate.backup.backups"),
    "Database": LazyModule("quorate.sql.client.database"),
    "DatabaseInfo": LazyModule("quorate.sql.client.listing"),
    "DistributedTransaction": LazyModule("quorate.transactions"),
    "Files": LazyModule("quorate.files.client.files"),
    "Key": LazyModule("quorate.protocol.placement"),
    "Map": LazyModule("quorate.dht.client.maps"),
    "MapClient": LazyModule("quorate.dht.client.map_client"),
    "MapInfo": LazyModule("quorate.dht.client.listing"),
    "MergingMap": LazyModule("quorate.dht.client.merging_maps"),
    "NearCache": LazyModule("quorate.dht.client.near_cache"),
    "SyncBackups": LazyModule("quorate.client.generated.sync_backups"),
    "SyncDatabase": LazyModule("quorate.client.generated.sync_database"),
    "SyncDistributedTransaction": LazyModule("quorate.client.generated.sync_transactions"),
    "SyncFiles": LazyModule("quorate.client.generated.sync_files"),
    "SyncMap": LazyModule("quorate.client.generated.sync_maps"),
    "SyncMergingMap": LazyModule("quorate.client.generated.sync_maps"),
    "SyncTransactions": LazyModule("quorate.client.generated.sync_transactions"),
    "GroupInfo": LazyModule("quorate.streams.client.listing"),
    "TopicInfo": LazyModule("quorate.streams.client.listing"),
    "Streams": LazyModule("quorate.streams.client.streams"),
    "Topic": LazyModule("quorate.streams.client.topic"),
    "SyncTasks": LazyModule("quorate.client.generated.sync_tasks"),
    "Tasks": LazyModule("quorate.tasks"),
    "SyncTopic": LazyModule("quorate.client.generated.sync_topic"),
    "Transactions": LazyModule("quorate.transactions"),
    "SyncZnodes": LazyModule("quorate.client.generated.sync_znodes"),
    "Znodes": LazyModule("quorate.tree.client.znodes"),
}


def __getattr__(name: str) -> Any:
    if name not in _MODULES:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    module = _MODULES[name]
    found = getattr(module.load(), name)
    # A recursive alias is a text. Its own name would be looked up in the module that uses it.
    return ForwardRef(found.replace(name, "object")) if isinstance(found, str) else found
