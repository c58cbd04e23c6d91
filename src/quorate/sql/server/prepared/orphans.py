"""Ends the branches that dead processes have left in the cluster's databases. Nodes run this.

Invariant: a branch ends only as the record of its transaction says. An open transaction is first
decided to be undone, by a write after which its owner can't commit. Nodes call no function, no
service and no database of a user: those parts, a transaction that such a database decides, and then
the records, are left to a process that runs `work()`.
"""

from __future__ import annotations

import logging
from collections.abc import Callable

from msgspec.structs import replace

from quorate.ledger.branches import PREFIX, is_own, part_name_in, transaction_in
from quorate.ledger.duties import PROCESS_ENDED, deciding_part, left
from quorate.ledger.history import final_changes
from quorate.ledger.ledger import Ledger
from quorate.ledger.records import PartKind
from quorate.protocol.commit import PartState, Phase
from quorate.sql.client.branches import commit_branch
from quorate.sql.client.database import Database
from quorate.store.port import Store
from quorate.store.transaction_keys import OWNERS, STORE

logger: logging.Logger = logging.getLogger("quorate.transactions")


class Orphans:
    """Ends branches by the records in `store`. `database` opens a database of the same cluster."""

    def __init__(self, store: Store, database: Callable[[str], Database]) -> None:
        self._store = store
        self._database = database

    async def end(self, database: str, branch: str, now_ms: int) -> str | None:
        """End a prepared branch if its process is dead, with the others of its transaction.

        Return "" if it has ended, else why it stays; None if its records are not in this store.
        Raises QuorateError.
        """
        found = await self._store.get(STORE)
        store_id = "" if found is None else found.value.decode()
        if found is None or not branch.startswith(f"q-{store_id}-"):
            return None
        ledger = await Ledger.read(self._store, transaction_in(branch))
        if ledger is None:
            # A record is written before its branches are prepared, and deleted after their commit.
            await self._database(database).rollback_prepared(branch)
            logger.warning(
                "rolled back the prepared branch %s in %s, which belonged to no transaction",
                branch,
                database,
            )
            return ""
        show = f"see quorate transaction info {ledger.id}"
        record = ledger.transaction
        if record.owner and await self._store.get(OWNERS + record.owner.encode()) is not None:
            return f"its process is alive, and has not finished it: {show}"
        if record.phase is Phase.OPEN and (record.planned or deciding_part(ledger)):
            return f"its process has exited: run quorate transaction work, or {show}"
        if record.phase is Phase.OPEN:
            ledger.summarize(error=PROCESS_ENDED)
            await ledger.take_over(replace(record, phase=Phase.UNDOING))
        if not await self._end_branches(ledger, store_id, database, branch):
            if ledger.transaction.phase is Phase.COMMITTING:
                return f"its transaction was committed without it: {show}"
            await self._database(database).rollback_prepared(branch)
        phase = ledger.transaction.phase
        if not record.parked and not left(phase, ledger):
            await ledger.end(then=final_changes(self._store, ledger, phase, now_ms))
        return ""

    async def _end_branches(
        self, ledger: Ledger, store_id: str, database: str, branch: str
    ) -> bool:
        """End a transaction's branches in this cluster. Return whether one is the given one.

        That one is first: another database may be unavailable. Nobody sees a prepared branch, so
        its rollback need not wait for the undo of later parts.
        """
        duties = {
            (part.action.removeprefix(PREFIX), part_name_in(store_id, ledger.id, duty.part)): duty
            for group in left(ledger.transaction.phase, ledger)
            for duty in group
            if (part := ledger.parts[duty.part]).kind is PartKind.TWO_PHASE and is_own(part.action)
        }
        if (database, branch) not in duties:
            return False
        for place, name in sorted(duties, key=lambda each: each != (database, branch)):
            number, undo = duties[place, name]
            opened = self._database(place)
            await (opened.rollback_prepared(name) if undo else commit_branch(opened, name))
            logger.warning(
                "the process of transaction %s has ended, so its branch in %s was %s",
                *(ledger.shown, place, "rolled back" if undo else "committed"),
            )
            # A database remembers only its last commits, and a worker may come much later.
            ledger.note(number, replace(ledger.parts[number], state=PartState.ENDED))
            await ledger.flush()
        return True
