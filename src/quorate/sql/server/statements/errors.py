"""How a user's statement can fail, and what each failure means for its client and for the node."""

from __future__ import annotations

from typing import Final

import apsw

from quorate.errors import InvalidRequest, LimitExceeded, QuorateError, StatementFailed
from quorate.kv.commands import Refusal, RefusalCode
from quorate.kv.refusals import refusal_of
from quorate.sql.requests import CORRUPT, NEEDS_WRITER
from quorate.sql.server.statements import memory
from quorate.sql.server.statements.rules import OUTDATED

FAILURES: Final = (apsw.Error, TypeError, UnicodeError, OverflowError, KeyError, MemoryError)
"""What running a statement raises."""


class NeedsWriterError(Exception):
    """The statement writes, and this connection may only read at the moment."""


class TooSlowError(Exception):
    """The statement took more steps than it may."""


def explained(error: Exception, *, denial: str, is_slow: bool) -> Exception:
    """Return the error to raise for one of `FAILURES`. `denial` is the reason of the rules."""
    if isinstance(error, apsw.AuthError):
        return NeedsWriterError() if denial == OUTDATED else InvalidRequest(denial or str(error))
    if isinstance(error, apsw.InterruptError):
        return TooSlowError() if is_slow else stopped()
    if isinstance(error, apsw.TooBigError | apsw.NoMemError | MemoryError):
        return _too_much_memory(is_one_value=isinstance(error, apsw.TooBigError))
    if isinstance(error, UnicodeError):
        return StatementFailed(f"a text is not UTF-8: {error}")
    if isinstance(error, apsw.Error) and not isinstance(error, apsw.BindingsError):
        return error
    reason = f"there is no value for :{error.args[0]}" if isinstance(error, KeyError) else error
    return InvalidRequest(f"a parameter does not fit the statement: {reason}")


def _too_much_memory(*, is_one_value: bool) -> LimitExceeded:
    if is_one_value:
        return LimitExceeded(
            f"string or blob too big: the statement needs a value or a row of over "
            f"{memory.COMPUTED_BYTES_MAX} bytes: compute it in parts"
        )
    return LimitExceeded(
        f"out of memory: the statements on this node need over {memory.HEAP_BYTES_MAX} bytes "
        "together: compute fewer large values in one row"
    )


def refusal_of_sql(error: BaseException) -> Refusal:
    """Return the refusal for a statement that failed. `detail` is SQLite's extended code."""
    if isinstance(error, QuorateError):
        return refusal_of(error)
    if isinstance(error, NeedsWriterError):
        return Refusal(RefusalCode.STATEMENT_FAILED, "the statement writes", NEEDS_WRITER)
    code = getattr(error, "extendedresult", 0) or apsw.SQLITE_ERROR
    return Refusal(RefusalCode.STATEMENT_FAILED, str(error), code)


def is_of_the_file(error: BaseException) -> bool:
    """Return whether an error is about this node's file, and not the outcome of a statement."""
    if isinstance(error, apsw.CorruptError):
        return getattr(error, "extendedresult", CORRUPT) == CORRUPT
    return isinstance(error, apsw.FullError | apsw.IOError)


def leaves_what_stays(error: Exception) -> bool:
    """Return whether a failure leaves in a transaction just what SQLite would commit without one.

    After most errors SQLite does not undo the statement alone, as it counts on a rollback.
    """
    if isinstance(error, apsw.ConstraintError):
        return getattr(error, "extendedresult", 0) != apsw.SQLITE_CONSTRAINT_DATATYPE
    return isinstance(error, UnicodeError)  # of a result, after all changes


def stopped() -> StatementFailed:
    """Return the error of a statement that nobody waits for any more."""
    return StatementFailed(
        "interrupted: the statement was stopped, because it took longer than the client's "
        "timeout: make it faster, or raise the timeout",
        apsw.SQLITE_INTERRUPT,
    )


def result_too_large(room: int) -> LimitExceeded:
    """Return the error of a result that exceeds this many bytes."""
    return LimitExceeded(
        f"the result has over {room} bytes: read it in parts, with LIMIT or a condition"
    )
