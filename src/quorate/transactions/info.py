"""What programs, the command line and the console are shown of transactions: never a password."""

from __future__ import annotations

from datetime import UTC, datetime

import msgspec

from quorate.ledger.ledger import NO_SUMMARY, Ledger
from quorate.ledger.records import Finished, Part, PartKind, Transaction
from quorate.ledger.redaction import redacted


class TransactionInfo(msgspec.Struct, frozen=True):
    """The state of a transaction."""

    id: str
    name: str
    phase: str
    """`open`, `committing` or `undoing`; once it has finished, `committed` or `undone`."""
    began: datetime
    owner: str
    """The process that runs it, or empty."""
    parked: str
    """Why it needs manual resolution, or empty."""
    ended: datetime | None = None
    """When it finished."""
    error: str = ""
    """Why it was undone, or a note that an operator ran `forget`. `unfinished` leaves it empty."""
    traceback: str = ""
    """Where a plan's step raised that error."""
    next_try: datetime | None = None
    """When a worker takes it again, if it waits for a retry."""


class PartInfo(msgspec.Struct, frozen=True):
    """A part of a transaction."""

    number: int
    kind: str
    state: str
    action: str
    error: str
    """Why it failed, or why it could not be finished so far."""
    traceback: str = ""
    failures: int = 0
    """How many tries have failed, while another one is to come."""


class Misfit(msgspec.Struct, frozen=True):
    """A transaction that the code of a process could not finish."""

    id: str
    name: str
    phase: str
    reason: str
    """Which part can't be finished, and how to fix that."""


def unfinished_info(
    identifier: str, transaction: Transaction, summary: Part = NO_SUMMARY
) -> TransactionInfo:
    """Describe a transaction that has not ended."""
    return TransactionInfo(
        identifier,
        transaction.name,
        transaction.phase.name.lower(),
        _time(transaction.began_ms),
        "" if transaction.due_ms else transaction.owner,
        redacted(transaction.parked),
        error=summary.error,
        traceback=summary.traceback,
        next_try=_time(transaction.due_ms) if transaction.due_ms else None,
    )


def finished_info(identifier: str, name: str, outcome: Finished) -> TransactionInfo:
    """Describe a finished transaction."""
    phase = "committed" if outcome.committed else "undone"
    began, ended = _time(outcome.began_ms), _time(outcome.ended_ms)
    return TransactionInfo(
        identifier, name, phase, began, "", "", ended, outcome.error, outcome.traceback
    )


def unfinished_parts(ledger: Ledger) -> list[PartInfo]:
    """Describe the parts of a transaction that has not ended."""
    return [
        PartInfo(
            number,
            _kind(part.kind),
            part.state.name.lower(),
            redacted(part.action or part.confirm, *part.targets),
            redacted(part.error, *part.targets),
            part.traceback,
            part.retrying.failures if part.retrying else 0,
        )
        for number, part in sorted(ledger.parts.items())
    ]


def finished_parts(outcome: Finished) -> list[PartInfo]:
    """Describe the first parts of a finished transaction."""
    return [
        PartInfo(number, _kind(kind), "ended", action, "") for number, kind, action in outcome.steps
    ]


def _kind(kind: PartKind) -> str:
    return kind.name.lower().replace("_", " ")


def _time(milliseconds: int) -> datetime:
    return datetime.fromtimestamp(milliseconds / 1000, UTC)
