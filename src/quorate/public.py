"""The public names of `import quorate`, which imports this module only when one is first used.

The names for maps and sorting are loaded when they are used themselves: most programs have neither.
"""

from typing import TYPE_CHECKING, Any, Final

from quorate.client import AsyncClient, Client
from quorate.client.kv import delete, get, put
from quorate.dht.writes import MapWrites
from quorate.errors import (
    AccountRefused,
    ChangeUnknown,
    Compacted,
    ConfigurationError,
    FutureRevision,
    InvalidRequest,
    LeaseExists,
    LeaseNotFound,
    LimitExceeded,
    LockError,
    LockLost,
    LockNotHeld,
    LockTimeout,
    MembershipRefused,
    NameTooLong,
    NoInstance,
    OutcomeUnknown,
    PermissionDenied,
    QuorateError,
    QuotaExceeded,
    Refused,
    StaleToken,
    Unauthenticated,
    Unavailable,
    UnsupportedByEngine,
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
    from quorate.dht.client.changes import ChangesMissed, MapChange
    from quorate.dht.client.codecs import JsonCodec
    from quorate.dht.client.listing import MapInfo
    from quorate.dht.client.near_cache import NearCache
    from quorate.dht.functions import EditableEntry
    from quorate.protocol.leaderless import MapConsistency
    from quorate.sorting import sort, sort_async
    from quorate.streams.client.message import Message

__all__ = [
    "Access",
    "AccountRefused",
    "AsyncClient",
    "ChangeUnknown",
    "ChangesMissed",
    "Client",
    "CommitResult",
    "Compacted",
    "ConfigurationError",
    "Credentials",
    "DeleteResult",
    "EditableEntry",
    "Event",
    "EventKind",
    "FutureRevision",
    "Grant",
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
    "MapChange",
    "MapConsistency",
    "MapInfo",
    "MapWrites",
    "MembershipRefused",
    "Message",
    "NameTooLong",
    "NearCache",
    "NoInstance",
    "OutcomeUnknown",
    "Permission",
    "PermissionDenied",
    "QuorateError",
    "QuotaExceeded",
    "RangeResult",
    "ReadConsistency",
    "Refused",
    "StaleToken",
    "TlsConfig",
    "Unauthenticated",
    "Unavailable",
    "UnsupportedByEngine",
    "WatchDetail",
    "create_revision",
    "delete",
    "get",
    "lease",
    "mod_revision",
    "put",
    "sort",
    "sort_async",
    "value",
    "version",
]

_LOADED_WHEN_USED: Final = {
    "ChangesMissed": LazyModule("quorate.dht.client.changes"),
    "EditableEntry": LazyModule("quorate.dht.functions"),
    "JsonCodec": LazyModule("quorate.dht.client.codecs"),
    "MapChange": LazyModule("quorate.dht.client.changes"),
    "MapConsistency": LazyModule("quorate.protocol.leaderless"),
    "NearCache": LazyModule("quorate.dht.client.near_cache"),
    "MapInfo": LazyModule("quorate.dht.client.listing"),
    "Message": LazyModule("quorate.streams.client.message"),
    "sort": LazyModule("quorate.sorting"),
    "sort_async": LazyModule("quorate.sorting"),
}
"""The modules of names that are not imported above."""


def __getattr__(name: str) -> Any:
    if name not in _LOADED_WHEN_USED:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return getattr(_LOADED_WHEN_USED[name].load(), name)
