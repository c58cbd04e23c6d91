"""The public names of `import quorate`, which imports this module only when one is first used.

Every error is here, and every type that a call returns, unless its part has a public module. The
types of a part are loaded only when they are used themselves.
"""

from typing import TYPE_CHECKING, Any, Final

from quorate.client import AsyncClient, Client
from quorate.client.kv import delete, get, put
from quorate.dht.writes import MapWrites
from quorate.errors import (
    AccountRefused,
    Alarmed,
    BranchInUse,
    BranchLost,
    BranchRefused,
    ChangeUnknown,
    Compacted,
    ConfigurationError,
    ConnectionLost,
    DirectoryNotEmpty,
    DirectoryQuotaExceeded,
    DiskFull,
    FileChanged,
    FileDamaged,
    FileRefused,
    FrameInvalid,
    FutureRevision,
    HandshakeRefused,
    InvalidRequest,
    LeaseExists,
    LeaseNotFound,
    LimitExceeded,
    LockError,
    LockLost,
    LockNotHeld,
    LockTimeout,
    LogDamaged,
    MembershipRefused,
    NameTooLong,
    NoInstance,
    NotLeader,
    OutcomeUnknown,
    PathExists,
    PathIsDirectory,
    PathMissing,
    PathNotDirectory,
    PermissionDenied,
    QuorateError,
    QuotaExceeded,
    Refused,
    RetryLater,
    RowChanged,
    ServiceFailed,
    ServiceRefused,
    SnapshotDamaged,
    SortFailed,
    StaleToken,
    StatementFailed,
    StorageError,
    StorageFailed,
    StoreSealed,
    TableDamaged,
    TaskCancelled,
    TaskError,
    TaskFailed,
    TaskMissing,
    TransactionConflict,
    TransactionError,
    TransactionExists,
    TransactionLost,
    TransactionMissing,
    TransactionUndone,
    TransportError,
    Unauthenticated,
    Unavailable,
    UnsupportedByEngine,
    WaitTimeout,
)
from quorate.loading import LazyModule
from quorate.runtime.transport.tls import TlsConfig
from quorate.store import (
    CommitResult,
    DeleteResult,
    Event,
    EventKind,
    Grant,
    KeyValue,
    RangeResult,
    ReadConsistency,
    WatchDetail,
    create_revision,
    lease,
    mod_revision,
    value,
    version,
)
from quorate.store.accounts import Access, Permission
from quorate.store.credentials import Credentials

if TYPE_CHECKING:
    from quorate.backup.backups import Backups
    from quorate.backup.manifest import BackupContent, BackupInfo
    from quorate.client.event_stream import EventStream
    from quorate.client.generated.sync_backups import SyncBackups
    from quorate.client.generated.sync_base import SyncAccounts
    from quorate.client.generated.sync_database import SyncDatabase, SyncTransaction
    from quorate.client.generated.sync_files import (
        SyncFileEditor,
        SyncFileReader,
        SyncFiles,
        SyncFileTransaction,
        SyncFileWriter,
    )
    from quorate.client.generated.sync_maps import (
        SyncMap,
        SyncMergingCounter,
        SyncMergingFields,
        SyncMergingMap,
        SyncMergingRegister,
        SyncMergingSet,
        SyncMergingSiblings,
    )
    from quorate.client.generated.sync_recipes import (
        SyncBarrier,
        SyncConfig,
        SyncCounter,
        SyncDoubleBarrier,
        SyncElection,
        SyncGroup,
        SyncInstanceView,
        SyncLatch,
        SyncMembership,
        SyncQueue,
        SyncRateLimiter,
        SyncRegistration,
        SyncRegistry,
        SyncSemaphore,
        SyncSequence,
    )
    from quorate.client.generated.sync_tasks import SyncTasks
    from quorate.client.generated.sync_topic import SyncTopic
    from quorate.client.generated.sync_transactions import (
        SyncDistributedTransaction,
        SyncTransactions,
    )
    from quorate.client.generated.sync_znodes import SyncZnodes
    from quorate.client.lock_mixins import SyncElement, SyncHeldLock
    from quorate.client.sync_mixins import Events
    from quorate.client.task_mixins import SyncTaskHandle
    from quorate.client.topic_mixins import SyncProducer
    from quorate.dht.client.changes import ChangesMissed, MapChange
    from quorate.dht.client.codecs import JsonCodec
    from quorate.dht.client.listing import MapInfo
    from quorate.dht.client.maps import Map, MapEntry
    from quorate.dht.client.merging_maps import (
        MergingCounter,
        MergingFields,
        MergingMap,
        MergingRegister,
        MergingSet,
        MergingSiblings,
        Siblings,
    )
    from quorate.dht.client.near_cache import NearCache
    from quorate.dht.functions import EditableEntry
    from quorate.dht.requests import Version
    from quorate.engines.cluster.group_recovery import GroupRecovery
    from quorate.files.client.check import CopyProblem, CopyReport, NodeDisk
    from quorate.files.client.editor import FileEditor
    from quorate.files.client.files import (
        ChunkPlace,
        FileCapabilities,
        FileReader,
        Files,
        PathChange,
        PathInfo,
        PathKind,
        RemovedPath,
    )
    from quorate.files.client.quotas import DirectoryQuota
    from quorate.files.client.writers import FileTransaction, FileWriter
    from quorate.protocol.leaderless import MapConsistency
    from quorate.recipes.claim import Claimant
    from quorate.recipes.queues import FailedElement
    from quorate.sorting import sort, sort_async
    from quorate.sql.client.checking import CopyCheck
    from quorate.sql.client.database import Database, Transaction
    from quorate.sql.client.listing import DatabaseInfo
    from quorate.sql.client.recovery import DatabaseRecovery
    from quorate.sql.client.result import Result, Row
    from quorate.sql.client.snapshot import DatabaseSnapshot
    from quorate.sql.requests import ChangedRow
    from quorate.store.accounts import AccountList, Accounts, Role, User
    from quorate.store.compare import Attribute
    from quorate.streams.client.listing import GroupInfo, GroupOffset, PartitionRange, TopicInfo
    from quorate.streams.client.message import Message
    from quorate.streams.client.producer import Producer
    from quorate.streams.client.sender import Position
    from quorate.streams.client.topic import Topic
    from quorate.tasks import task
    from quorate.transactions import DistributedTransaction
    from quorate.tree.client.znodes import Znodes
    from quorate.tree.znodes import Znode

__all__ = [
    "Access",
    "AccountList",
    "AccountRefused",
    "Accounts",
    "Alarmed",
    "AsyncClient",
    "Attribute",
    "BackupContent",
    "BackupInfo",
    "Backups",
    "BranchInUse",
    "BranchLost",
    "BranchRefused",
    "ChangeUnknown",
    "ChangedRow",
    "ChangesMissed",
    "ChunkPlace",
    "Claimant",
    "Client",
    "CommitResult",
    "Compacted",
    "ConfigurationError",
    "ConnectionLost",
    "CopyCheck",
    "CopyProblem",
    "CopyReport",
    "Credentials",
    "Database",
    "DatabaseInfo",
    "DatabaseRecovery",
    "DatabaseSnapshot",
    "DeleteResult",
    "DirectoryNotEmpty",
    "DirectoryQuota",
    "DirectoryQuotaExceeded",
    "DiskFull",
    "DistributedTransaction",
    "EditableEntry",
    "Event",
    "EventKind",
    "EventStream",
    "Events",
    "FailedElement",
    "FileCapabilities",
    "FileChanged",
    "FileDamaged",
    "FileEditor",
    "FileReader",
    "FileRefused",
    "FileTransaction",
    "FileWriter",
    "Files",
    "FrameInvalid",
    "FutureRevision",
    "Grant",
    "GroupInfo",
    "GroupOffset",
    "GroupRecovery",
    "HandshakeRefused",
    "InvalidRequest",
    "JsonCodec",
    "KeyValue",
    "LeaseExists",
    "LeaseNotFound",
    "LimitExceeded",
    "LockError",
    "LockLost",
    "LockNotHeld",
    "LockTimeout",
    "LogDamaged",
    "Map",
    "MapChange",
    "MapConsistency",
    "MapEntry",
    "MapInfo",
    "MapWrites",
    "MembershipRefused",
    "MergingCounter",
    "MergingFields",
    "MergingMap",
    "MergingRegister",
    "MergingSet",
    "MergingSiblings",
    "Message",
    "NameTooLong",
    "NearCache",
    "NoInstance",
    "NodeDisk",
    "NotLeader",
    "OutcomeUnknown",
    "PartitionRange",
    "PathChange",
    "PathExists",
    "PathInfo",
    "PathIsDirectory",
    "PathKind",
    "PathMissing",
    "PathNotDirectory",
    "Permission",
    "PermissionDenied",
    "Position",
    "Producer",
    "QuorateError",
    "QuotaExceeded",
    "RangeResult",
    "ReadConsistency",
    "Refused",
    "RemovedPath",
    "Result",
    "RetryLater",
    "Role",
    "Row",
    "RowChanged",
    "ServiceFailed",
    "ServiceRefused",
    "Siblings",
    "SnapshotDamaged",
    "SortFailed",
    "StaleToken",
    "StatementFailed",
    "StorageError",
    "StorageFailed",
    "StoreSealed",
    "SyncAccounts",
    "SyncBackups",
    "SyncBarrier",
    "SyncConfig",
    "SyncCounter",
    "SyncDatabase",
    "SyncDistributedTransaction",
    "SyncDoubleBarrier",
    "SyncElection",
    "SyncElement",
    "SyncFileEditor",
    "SyncFileReader",
    "SyncFileTransaction",
    "SyncFileWriter",
    "SyncFiles",
    "SyncGroup",
    "SyncHeldLock",
    "SyncInstanceView",
    "SyncLatch",
    "SyncMap",
    "SyncMembership",
    "SyncMergingCounter",
    "SyncMergingFields",
    "SyncMergingMap",
    "SyncMergingRegister",
    "SyncMergingSet",
    "SyncMergingSiblings",
    "SyncProducer",
    "SyncQueue",
    "SyncRateLimiter",
    "SyncRegistration",
    "SyncRegistry",
    "SyncSemaphore",
    "SyncSequence",
    "SyncTaskHandle",
    "SyncTasks",
    "SyncTopic",
    "SyncTransaction",
    "SyncTransactions",
    "SyncZnodes",
    "TableDamaged",
    "TaskCancelled",
    "TaskError",
    "TaskFailed",
    "TaskMissing",
    "TlsConfig",
    "Topic",
    "TopicInfo",
    "Transaction",
    "TransactionConflict",
    "TransactionError",
    "TransactionExists",
    "TransactionLost",
    "TransactionMissing",
    "TransactionUndone",
    "TransportError",
    "Unauthenticated",
    "Unavailable",
    "UnsupportedByEngine",
    "User",
    "Version",
    "WaitTimeout",
    "WatchDetail",
    "Znode",
    "Znodes",
    "create_revision",
    "delete",
    "get",
    "lease",
    "mod_revision",
    "put",
    "sort",
    "sort_async",
    "task",
    "value",
    "version",
]

_NAMES_BY_MODULE: Final = {
    LazyModule("quorate.backup.backups"): "Backups",
    LazyModule("quorate.backup.manifest"): "BackupContent BackupInfo",
    LazyModule("quorate.client.event_stream"): "EventStream",
    LazyModule("quorate.client.generated.sync_backups"): "SyncBackups",
    LazyModule("quorate.client.generated.sync_base"): "SyncAccounts",
    LazyModule("quorate.client.generated.sync_database"): "SyncDatabase SyncTransaction",
    LazyModule(
        "quorate.client.generated.sync_files"
    ): "SyncFileEditor SyncFileReader SyncFileTransaction SyncFileWriter SyncFiles",
    LazyModule("quorate.client.generated.sync_maps"): (
        "SyncMap SyncMergingCounter SyncMergingFields SyncMergingMap SyncMergingRegister "
        "SyncMergingSet SyncMergingSiblings "
    ),
    LazyModule("quorate.client.lock_mixins"): "SyncElement SyncHeldLock",
    LazyModule("quorate.client.sync_mixins"): "Events",
    LazyModule("quorate.client.generated.sync_recipes"): (
        "SyncBarrier SyncConfig SyncCounter SyncDoubleBarrier SyncElection SyncGroup "
        "SyncInstanceView SyncLatch SyncMembership SyncQueue SyncRateLimiter SyncRegistration "
        "SyncRegistry SyncSemaphore SyncSequence "
    ),
    LazyModule("quorate.client.generated.sync_tasks"): "SyncTasks",
    LazyModule("quorate.client.task_mixins"): "SyncTaskHandle",
    LazyModule("quorate.tasks"): "task",
    LazyModule("quorate.client.generated.sync_topic"): "SyncTopic",
    LazyModule(
        "quorate.client.generated.sync_transactions"
    ): "SyncDistributedTransaction SyncTransactions",
    LazyModule("quorate.client.generated.sync_znodes"): "SyncZnodes",
    LazyModule("quorate.client.topic_mixins"): "SyncProducer",
    LazyModule("quorate.dht.client.changes"): "ChangesMissed MapChange",
    LazyModule("quorate.dht.client.codecs"): "JsonCodec",
    LazyModule("quorate.dht.client.listing"): "MapInfo",
    LazyModule("quorate.dht.client.maps"): "Map MapEntry",
    LazyModule("quorate.dht.client.merging_maps"): (
        "MergingCounter MergingFields MergingMap MergingRegister MergingSet MergingSiblings "
        "Siblings "
    ),
    LazyModule("quorate.dht.client.near_cache"): "NearCache",
    LazyModule("quorate.dht.functions"): "EditableEntry",
    LazyModule("quorate.dht.requests"): "Version",
    LazyModule("quorate.engines.cluster.group_recovery"): "GroupRecovery",
    LazyModule("quorate.files.client.check"): "CopyProblem CopyReport NodeDisk",
    LazyModule("quorate.files.client.editor"): "FileEditor",
    LazyModule(
        "quorate.files.client.files"
    ): "ChunkPlace FileCapabilities FileReader Files PathChange PathInfo PathKind RemovedPath",
    LazyModule("quorate.files.client.quotas"): "DirectoryQuota",
    LazyModule("quorate.files.client.writers"): "FileTransaction FileWriter",
    LazyModule("quorate.protocol.leaderless"): "MapConsistency",
    LazyModule("quorate.recipes.claim"): "Claimant",
    LazyModule("quorate.recipes.queues"): "FailedElement",
    LazyModule("quorate.sorting"): "sort sort_async",
    LazyModule("quorate.sql.client.checking"): "CopyCheck",
    LazyModule("quorate.sql.client.database"): "Database Transaction",
    LazyModule("quorate.sql.client.listing"): "DatabaseInfo",
    LazyModule("quorate.sql.client.recovery"): "DatabaseRecovery",
    LazyModule("quorate.sql.client.result"): "Result Row",
    LazyModule("quorate.sql.client.snapshot"): "DatabaseSnapshot",
    LazyModule("quorate.sql.requests"): "ChangedRow",
    LazyModule("quorate.store.accounts"): "AccountList Accounts Role User",
    LazyModule("quorate.store.compare"): "Attribute",
    LazyModule("quorate.streams.client.listing"): "GroupInfo GroupOffset PartitionRange TopicInfo",
    LazyModule("quorate.streams.client.message"): "Message",
    LazyModule("quorate.streams.client.producer"): "Producer",
    LazyModule("quorate.streams.client.sender"): "Position",
    LazyModule("quorate.streams.client.topic"): "Topic",
    LazyModule("quorate.transactions"): "DistributedTransaction",
    LazyModule("quorate.tree.client.znodes"): "Znodes",
    LazyModule("quorate.tree.znodes"): "Znode",
}
_LOADED_WHEN_USED: Final = {
    name: module for module, names in _NAMES_BY_MODULE.items() for name in names.split()
}
"""The modules of names that are not imported above."""


def __getattr__(name: str) -> Any:
    if name not in _LOADED_WHEN_USED:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return getattr(_LOADED_WHEN_USED[name].load(), name)
