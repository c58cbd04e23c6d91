"""What is left to do for a transaction, by its records."""

from __future__ import annotations

from typing import Final

from quorate.ledger.ledger import Ledger
from quorate.ledger.records import Part, PartKind
from quorate.protocol.commit import Duty, PartProgress, PartState, Phase, duties

PROCESS_ENDED: Final = "its process has ended"
STAGES: Final = {PartKind.TWO_PHASE: 0, PartKind.MESSAGE: 2}


def left(phase: Phase, ledger: Ledger) -> list[list[Duty]]:
    """Return what is left to do in a phase. Many parts need nothing at the end."""
    progress = {
        number: part.progress
        if _acts(part, undo=phase is Phase.UNDOING or part.state is PartState.FAILED)
        else PartProgress(PartState.ENDED, part.after)
        for number, part in ledger.parts.items()
    }
    groups = duties(phase, progress)
    if phase is Phase.COMMITTING and groups:
        # Databases come first, since a confirm may look for their rows. Nobody waits for messages.
        stages: tuple[list[Duty], ...] = ([], [], [])
        for duty in groups[0]:
            stages[STAGES.get(ledger.parts[duty.part].kind, 1)].append(duty)
        return [stage for stage in stages if stage]
    return groups


def deciding_part(ledger: Ledger) -> int | None:
    """Return the part whose database has to be asked whether the transaction is committed.

    While there is one, nobody may undo the transaction, although its key says that it is open.
    """
    return next((n for n, part in ledger.parts.items() if part.kind is PartKind.DECIDING), None)


def holds_locks(ledger: Ledger) -> bool:
    """Return whether others may wait for rows that a transaction has changed."""
    return any(
        part.rows or (part.kind is PartKind.TWO_PHASE and part.state is not PartState.ENDED)
        for part in ledger.parts.values()
    )


def _acts(part: Part, *, undo: bool) -> bool:
    if part.kind is PartKind.MESSAGE:
        return not undo
    if part.kind is PartKind.DECIDING:
        return undo
    if part.kind in {PartKind.UNDOABLE, PartKind.ROWS}:
        return undo and part.kind is PartKind.UNDOABLE
    return part.kind is not PartKind.CALL or bool(part.undo if undo else part.confirm)
