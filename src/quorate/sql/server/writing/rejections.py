"""Answers the writes that a database's leader does not carry out."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from typing import Final

import apsw

from quorate.errors import DiskFull
from quorate.kv.commands import Refusal, RefusalCode
from quorate.kv.requests import Failed
from quorate.runtime.host.journal import REFUSE_AFTER_SECONDS
from quorate.sql.requests import BUSY, OTHER_GROUP, Reply
from quorate.sql.server.statements.errors import refusal_of_sql
from quorate.sql.server.writing.log import Log
from quorate.sql.server.writing.waiters import InteractiveTransaction, QueuedWrite

NOT_LEADER: Final = Refusal(RefusalCode.NOT_LEADER, "this node does not lead the database")
STILL_THERE: Final = Refusal(RefusalCode.UNAVAILABLE, "another transaction has held the database")
"""Makes a client send the beginning of its transaction again, which a frozen one does not."""
LOCKED: Final = Refusal(
    RefusalCode.STATEMENT_FAILED, "database is locked: another transaction is writing", BUSY
)
REPLACED: Final = Refusal(
    RefusalCode.STATEMENT_FAILED, "the write is for another database of this name", OTHER_GROUP
)
STOPPED: Final = Refusal(RefusalCode.STATEMENT_FAILED, "interrupted", apsw.SQLITE_INTERRUPT)
FULL: Final = Refusal(
    RefusalCode.STORAGE,
    "the disk of the database's leader is full, and no other node can take over: free some space "
    "on it",
)


class Rejections:
    """Rejects requests of one database, and says which node leads it."""

    def __init__(self, log: Log) -> None:
        self._log = log
        self.saw_corruption = False
        """Whether a write has failed because of the file's pages."""
        self.full_since: float | None = None
        """When a write first found no space on the disk, by the loop's clock."""

    def reject(self, request_id: int, reply: Reply, refusal: Refusal) -> None:
        """Reject one request."""
        reply(Failed(request_id, refusal, self._log.leader_address))

    def reject_all(
        self, waiters: Iterable[QueuedWrite | InteractiveTransaction], refusal: Refusal
    ) -> None:
        """Reject writes, and the requests of transactions that have not run."""
        for waiter in waiters:
            waiter.cancel_timer()
            if isinstance(waiter, QueuedWrite):
                self.reject(waiter.request_id, waiter.reply, refusal)
            else:
                for request, reply in waiter.calls:
                    self.reject(request.id, reply, refusal)

    def redirect(self, request_id: int, reply: Reply) -> None:
        """Reject a write because another node leads, and make sure that one does.

        The group may be quiescent, while its leader is gone.
        """
        self._log.read(lambda _: None)
        self.reject(request_id, reply, NOT_LEADER)

    def refusal_for(self, error: BaseException) -> Refusal:
        """Return the refusal for an error. If it is the disk's, let another node lead."""
        if isinstance(cause := error.__cause__ or error, apsw.CorruptError):
            self.saw_corruption = True
            return refusal_of_sql(cause)
        if isinstance(cause, apsw.IOError):
            self._log.hand_over()
            return Refusal(RefusalCode.UNAVAILABLE, str(error))
        if not isinstance(error, DiskFull):
            return refusal_of_sql(error)
        self._log.hand_over()
        now = asyncio.get_running_loop().time()
        self.full_since = self.full_since or now
        if now - self.full_since < REFUSE_AFTER_SECONDS:
            return Refusal(RefusalCode.UNAVAILABLE, str(error))
        return FULL
