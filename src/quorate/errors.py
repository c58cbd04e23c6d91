"""All exceptions that Quorate raises, as one class tree.

    QuorateError
    ├── InvalidRequest              the request is wrong; nothing was changed
    │   ├── LimitExceeded           a key, value, batch or frame is over its limit
    │   ├── UnsupportedByEngine     the engine behind this URL cannot do this
    │   ├── StoreSealed             the store was handed over to another one
    │   └── ConfigurationError      a setting, flag or file is invalid
    ├── Refused                     the cluster refused the request; nothing was changed
    │   ├── Compacted               the requested revision was compacted away
    │   ├── FutureRevision          the requested revision does not exist yet
    │   ├── LeaseNotFound           the lease expired, was revoked or never existed
    │   ├── LeaseExists             a lease with this id already exists
    │   ├── QuotaExceeded           the store is full: compact, delete, or raise the quota
    │   ├── MembershipRefused       the membership change would be unsafe
    │   ├── Unauthenticated         no valid certificate, password or token
    │   ├── PermissionDenied        the user's roles do not allow it
    │   ├── AccountRefused          a change of users or roles is not possible
    │   ├── StatementFailed         SQLite refused a statement of a database
    │   ├── FileRefused             a file operation was refused
    │   │   ├── PathMissing         there is no such file or directory
    │   │   ├── PathExists          the path already exists
    │   │   ├── PathIsDirectory     a file is needed
    │   │   ├── PathNotDirectory    a directory is needed
    │   │   ├── DirectoryNotEmpty   only an empty directory can be removed or replaced
    │   │   ├── DirectoryQuotaExceeded  the top directory's quota is exceeded
    │   │   └── FileChanged         the file no longer has the expected version
    │   ├── Alarmed                 an alarm blocks the store until it is disarmed
    │   └── NotLeader               another node is the leader; clients find it automatically
    ├── Unavailable                 no answer in time; nothing was changed
    │   └── NoInstance              the service has no instance at the moment
    ├── OutcomeUnknown              no answer in time; the write may have happened
    │   └── ChangeUnknown           the same for a change of a serial map
    ├── LockError
    │   ├── LockLost                the lock's lease may have expired
    │   ├── LockTimeout             the lock did not become free in time
    │   │   └── WaitTimeout         the wait for a queue, barrier, latch or rate limit timed out
    │   ├── LockNotHeld             this task does not hold the lock
    │   └── StaleToken              a resource has already seen a newer fencing token
    ├── TaskError
    │   ├── TaskMissing             there is no such task, or its record has expired
    │   ├── TaskFailed              the task has failed for good
    │   ├── TaskCancelled           the task was cancelled
    │   └── RetryLater              a task raises this to run again later
    ├── TransactionError
    │   ├── TransactionExists       a transaction with this name was committed, or is open
    │   ├── TransactionConflict     it was undone because of a conflicting concurrent change
    │   ├── TransactionLost         another process has taken it over, and will finish it
    │   ├── TransactionMissing      there is no such transaction, or its record has expired
    │   ├── TransactionUndone       it failed or was cancelled, and so has no result
    │   ├── ServiceRefused          a service refused its part
    │   ├── ServiceFailed           a service failed; the call may have taken effect
    │   ├── BranchRefused           a database can't commit its branch, and has rolled it back
    │   ├── BranchInUse             another connection still uses the branch: try again soon
    │   ├── BranchLost              a branch that had to be committed was rolled back or lost
    │   └── RowChanged              a row can't be restored, because others have changed it
    ├── StorageError
    │   ├── DiskFull                no space: new writes are refused, no data is lost
    │   ├── StorageFailed           a write or sync failed: the node stops
    │   │   └── TableDamaged        an entry of a node's table does not match its checksum
    │   ├── LogDamaged              the log is damaged in the middle: the node does not start
    │   ├── SnapshotDamaged         a snapshot does not match its checksum
    │   ├── FileDamaged             no node has a good copy of a part of a file
    │   └── SortFailed              a sort failed without output; its inputs are unchanged
    └── TransportError
        ├── HandshakeRefused        other cluster, other protocol version, or not trusted
        ├── FrameInvalid            the received bytes are not a valid frame
        └── ConnectionLost          the connection was lost

Every message says what happened, to what, and what to do. `may_have_happened` is true for errors
after which a write can still take effect.
"""

import enum
from collections.abc import Callable, Sequence
from typing import Any, Final


class QuorateError(Exception):
    """Base class of all errors that Quorate raises."""

    may_have_happened: bool = False
    """Whether the call may have taken effect even though it failed."""
    detail: int = 0
    """A number that a node has sent with its refusal, for Quorate's own code."""


class InvalidRequest(QuorateError, ValueError):
    """The request is invalid; nothing was sent or changed."""


class LimitExceeded(InvalidRequest):
    """A key, value, batch or frame is larger than its limit."""


class NameTooLong(LimitExceeded):
    """A path, or a name in it, is longer than its limit."""


class UnsupportedByEngine(InvalidRequest):
    """The engine behind this URL does not support the request."""


class StoreSealed(InvalidRequest):
    """The store was handed over to another one, whose URL is in the message."""


class ConfigurationError(InvalidRequest):
    """A setting, flag or file is invalid."""


class Refused(QuorateError):
    """The cluster refused the request; nothing was changed."""


class Compacted(Refused):
    """The requested revision was compacted away.

    The oldest revision that can still be read or watched from is `compact_revision` + 1.
    """

    def __init__(self, message: str, compact_revision: int = 0) -> None:
        super().__init__(message)
        self.compact_revision = compact_revision


class FutureRevision(Refused):
    """The requested revision does not exist yet."""


class LeaseNotFound(Refused):
    """The lease expired, was revoked or never existed."""


class LeaseExists(Refused):
    """A lease with this id already exists."""


class QuotaExceeded(Refused):
    """The store is full: compact, delete, or raise the quota."""


class MembershipRefused(Refused):
    """The membership change would be unsafe, or names an unknown member."""


class Unauthenticated(Refused):
    """The caller gave no valid certificate, password or token."""


class PermissionDenied(Refused):
    """The user's roles do not allow this."""


class AccountFault(enum.IntEnum):
    """Why a change of users, roles or permissions was refused."""

    OTHER = 0
    """A reason that this version does not know."""
    USER_EXISTS = 1
    USER_NOT_FOUND = 2
    ROLE_EXISTS = 3
    ROLE_NOT_FOUND = 4
    ROLE_NOT_GRANTED = 5
    PERMISSION_NOT_GRANTED = 6
    ROOT_USER_MISSING = 7
    ROOT_ROLE_MISSING = 8
    ROOT_NEEDED = 9
    """The user or role `root` can't be removed while accounts are enabled."""
    NOT_ENABLED = 10
    NO_PASSWORD = 11

    @classmethod
    def _missing_(cls, _: object) -> AccountFault:
        return cls.OTHER


class AccountRefused(Refused):
    """A change of users, roles or permissions was refused; `fault` says why."""

    def __init__(self, message: str, fault: AccountFault) -> None:
        super().__init__(message, fault)
        self.message = message
        self.fault = fault

    def __str__(self) -> str:
        return self.message


class StatementFailed(Refused):
    """SQLite refused a statement; `code` is its extended result code (sqlite.org/rescode.html)."""

    def __init__(self, message: str, code: int = 1) -> None:
        super().__init__(message)
        self.code = code


class FileRefused(Refused):
    """Base class of errors about a file or directory; nothing was changed."""


class PathMissing(FileRefused, FileNotFoundError):
    """There is no such file or directory."""


class PathExists(FileRefused, FileExistsError):
    """A file or directory with this name already exists."""


class PathIsDirectory(FileRefused, IsADirectoryError):
    """The request needs a file, and this is a directory."""


class PathNotDirectory(FileRefused, NotADirectoryError):
    """The request needs a directory, and this is a file."""


class DirectoryNotEmpty(FileRefused, OSError):
    """Only an empty directory can be removed or replaced."""


class DirectoryQuotaExceeded(FileRefused, OSError):
    """This would exceed the top directory's quota: remove files, or raise the quota."""


class FileChanged(FileRefused):
    """The file no longer has the expected version."""


class Alarmed(Refused):
    """An alarm is blocking the store: see `quorate alarm list`."""


class NotLeader(Refused):
    """This node is not the leader.

    `leader` is the leader's address, or None if there is no leader.
    """

    def __init__(self, message: str, leader: str | None = None) -> None:
        super().__init__(message)
        self.leader = leader


CLIENT_CLOSED: Final = "the client is closed: create a new one"


class Unavailable(QuorateError):
    """No node answered in time; nothing was changed."""


class NoInstance(Unavailable):
    """The service has no available instance at the moment."""


class OutcomeUnknown(QuorateError):
    """No node answered in time; the write may or may not have been applied.

    It is not applied twice, unless it is a write to a plain map.
    """

    may_have_happened = True


class ChangeUnknown(OutcomeUnknown):
    """A change to a serial map may have been applied: find out with `users.resolve(error)`."""

    def __init__(self, message: str, cell: bytes, caller: int, number: int) -> None:
        super().__init__(message)
        self.cell = cell
        self.caller = caller
        self.number = number


class LockError(QuorateError):
    """Base class of errors about locks."""


class LockLost(LockError):
    """The lease of a held lock may have expired: stop, since another client may hold the lock."""


class LockTimeout(LockError, TimeoutError):
    """The lock did not become free in time; the caller no longer waits for it."""


class WaitTimeout(LockTimeout):
    """Waiting for a queue element, a barrier, a latch or a rate limiter timed out.

    It is a subclass of `LockTimeout`, because earlier releases raised that.
    """


class LockNotHeld(LockError):
    """This task does not hold the lock."""


class StaleToken(LockError):
    """A resource refused a fencing token because it has already seen a newer one.

    `resource` names the resource, `token` is the refused token, `highest` the newest it has seen.
    """

    def __init__(self, resource: str, token: int, highest: int) -> None:
        super().__init__(resource, token, highest)
        self.resource = resource
        self.token = token
        self.highest = highest

    def __str__(self) -> str:
        return (
            f"{self.resource!r} rejected the fencing token {self.token}: it has already seen "
            f"{self.highest}, so another client has taken the lock since. Stop, because you no "
            "longer hold it"
        )


class TransactionError(QuorateError):
    """Base class of errors about transactions over services and databases."""


class TransactionExists(TransactionError):
    """A transaction with this name already exists. `committed` tells whether it has committed.

    `id` is that transaction's id.
    """

    def __init__(
        self,
        message: str,
        *,
        committed: bool = False,
        identifier: str = "",
        read_result: Callable[[], Any] | None = None,
    ) -> None:
        super().__init__(message)
        self.committed = committed
        self.id: str = identifier
        self._read_result = read_result

    @property
    def result(self) -> Any:
        """The value that it passed to `set_result`, or the results of its plan; otherwise None.

        Raises InvalidRequest if this process can't import the result's classes.
        """
        return None if self._read_result is None else self._read_result()


class TransactionUndone(TransactionError):
    """The transaction failed or was cancelled, so it has no result. The message says why."""


class TransactionConflict(TransactionError):
    """The transaction was undone because of a conflicting concurrent change: retry it."""


class TransactionLost(TransactionError):
    """Another process has taken over the transaction, and will finish it."""

    may_have_happened = True


class TransactionMissing(TransactionError):
    """There is no such transaction, or its record has expired."""


class ServiceRefused(TransactionError):
    """A service refused its part of a transaction."""


class ServiceFailed(TransactionError):
    """A service failed or did not respond; the call may have taken effect."""

    may_have_happened = True
    retry_after: float | None = 0.0
    """How many seconds the service asked to wait. None if a retry would fail in the same way."""


class TaskError(QuorateError):
    """Base class of errors about background tasks."""


class TaskMissing(TaskError):
    """There is no such task, or its record has expired."""


class TaskFailed(TaskError):
    """The task has failed for good. The message has its last error, and a note the traceback."""


class TaskCancelled(TaskError):
    """The task was cancelled, so it has no result."""


class RetryLater(TaskError):
    """Raise this in a task to run it again after `retry_after` seconds. It is not a failure."""

    def __init__(self, retry_after: float = 0.0) -> None:
        super().__init__(retry_after)
        self.retry_after: float = float(retry_after)


class BranchRefused(TransactionError):
    """A database can't commit its branch of a transaction, and has rolled it back."""


class BranchInUse(TransactionError):
    """Another connection still uses the prepared branch: try again soon."""


class BranchLost(TransactionError):
    """A prepared branch that had to be committed was rolled back or lost by its database.

    The other branches may be committed, so this needs manual resolution.
    """


class RowChanged(TransactionError):
    """An automatic undo found rows that others have changed since, and undid nothing.

    `rows` identifies these rows. The conflict needs manual resolution.
    """

    def __init__(self, message: str, rows: Sequence[str] = ()) -> None:
        super().__init__(message)
        self.rows: tuple[str, ...] = tuple(rows)


class StorageError(QuorateError):
    """Base class of errors about disks and files."""


class DiskFull(StorageError):
    """The disk is full: new writes are refused, and no data is lost."""


class StorageFailed(StorageError):
    """A write or sync failed; the state of the disk is unknown, so the node stops."""


class LogDamaged(StorageError):
    """The log is damaged in the middle: opening it would lose acknowledged writes."""


class SnapshotDamaged(StorageError):
    """A snapshot does not match its checksum."""


class TableDamaged(StorageFailed):
    """An entry in a node's table of map data or file chunks does not match its checksum."""


class FileDamaged(StorageError):
    """No node has a good copy of a part of a file."""


class SortFailed(StorageError):
    """A sort failed without output; its inputs are unchanged."""


class TransportError(QuorateError):
    """Base class of errors about connections."""


class HandshakeRefused(TransportError):
    """The other side belongs to another cluster, speaks another version, or is not trusted."""


class FrameInvalid(TransportError):
    """The received bytes are not a valid frame."""


class ConnectionLost(TransportError):
    """The connection was lost."""
