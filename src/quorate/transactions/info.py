"""What programs, the command line and the console are shown of transactions: never a password."""

from __future__ import annotations

from datetime import UTC, datetime

import msgspec

from quorate.ledger.ledger import Ledger
from quorate.ledger.records import Finished, PartKind, Transaction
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


class PartInfo(msgspec.Struct, frozen=True):
    """A part of a transaction."""

    number: int
    kind: str
    state: str
    action: str
    error: str
    """Why it failed, or why it could not be finished so far."""


class Misfit(msgspec.Struct, frozen=True):
    """A transaction that the code of a process could not finish."""

    id: str
    name: str
    phase: str
    reason: str
    """Which part can't be finished, and how to fix that."""


def unfinished_info(identifier: str, transaction: Transaction, error: str = "") -> TransactionInfo:
    """Describe a transaction that has not ended."""
    return TransactionInfo(
        identifier,
        transaction.name,
        transaction.phase.name.lower(),
        _time(transaction.began_ms),
        transaction.owner,
        redacted(transaction.parked),
        error=error,
    )


def finished_info(identifier: str, name: str, outcome: Finished) -> TransactionInfo:
    """Describe a finished transaction."""
    phase = "committed" if outcome.committed else "undone"
    began, ended = _time(outcome.began_ms), _time(outcome.ended_ms)
    return TransactionInfo(identifier, name, phase, began, "", "", ended, outcome.error)


def unfinished_parts(ledger: Ledger) -> list[PartInfo]:
    """Describe the parts of a transaction that has not ended."""
    return [
        PartInfo(
            number,
            _kind(part.kind),
            part.state.name.lower(),
            redacted(part.action or part.confirm, *part.targets),
            redacted(part.error, *part.targets),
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
