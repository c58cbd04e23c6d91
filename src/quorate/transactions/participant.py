"""`@participant` lets a service's function take part in its callers' transactions.

The function changes the service's own database. A table in the same database records its calls, so
that a retry has no effect, and neither has an action that arrives after its undo, nor a late copy
of a call that has failed.
"""

from __future__ import annotations

import functools
import inspect
import itertools
import json
import logging
import re
from collections.abc import Callable, Hashable, Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress
from contextvars import ContextVar
from datetime import timedelta
from typing import Any, Final, TypeAlias

from sqlalchemy import Connection, Engine
from sqlalchemy.exc import SQLAlchemyError
from sqlalchemy.ext.asyncio import AsyncConnection, AsyncEngine
from sqlalchemy.util import await_only

from quorate.errors import InvalidRequest, ServiceFailed, ServiceRefused
from quorate.runtime.interpreter.callbacks import awaited, plain_function, refuse_generator
from quorate.runtime.interpreter.signatures import hints_of
from quorate.transactions.call import Operation
from quorate.transactions.databases.barrier import Barrier, database_time
from quorate.transactions.databases.roles import as_role
from quorate.transactions.encoding.imports import module_name
from quorate.transactions.encoding.json_values import from_json, to_json
from quorate.transactions.enlisting.engines import django_support
from quorate.transactions.steps import deduplication
from quorate.transactions.steps.attempt import Attempt, digest, find_attempt
from quorate.transactions.steps.deduplication import Run
from quorate.transactions.steps.functions import shown
from quorate.transactions.steps.outages import is_outage

Functions: TypeAlias = Mapping[Operation, Callable[..., Any] | None]
Invoke: TypeAlias = Callable[[Callable[..., Any], tuple[Any, ...], dict[str, Any]], Any]
"""Calls one of the three functions with the connection and these arguments."""

BARRIER: Final = Barrier()
KEPT: Final = timedelta(days=90)
EXPIRE_EVERY: Final = 100
EXPIRE_ROWS: Final = 900
"""After so many calls, so many old rows are deleted: more than these calls have added."""
TRANSACTION_ID: Final = re.compile(r"([0-9a-f]{12})[0-9a-f]{14}")
"""It begins with the time in milliseconds."""

logger: logging.Logger = logging.getLogger("quorate.transactions")
_names: Final[set[str]] = set()
_running: Final[ContextVar[tuple[object, Any] | None]] = ContextVar(
    "quorate.transactions.participant", default=None
)
"""The database and the connection of the participant that runs now."""


def participant[Function: Callable[..., Any]](
    engine: Engine | AsyncEngine | str,
    *,
    undo: Callable[..., Any] | None = None,
    confirm: Callable[..., Any] | None = None,
    name: str = "",
    keep: timedelta = KEPT,
) -> Callable[[Function], Callable[..., Any]]:
    """Turn a function into an idempotent action, with optional `undo` and `confirm` functions.

    All three get a connection with an open transaction on the service's database, followed by the
    arguments. They must be async if the engine is. `engine` may be a Django database alias.

    You call the decorated function without the connection, in the same way for all three:
    `current_call()` determines which one runs. A retry returns the first result again, so the
    result must be JSON serializable. An action that arrives after its undo raises ServiceRefused,
    and so does a second call with equal arguments in one request. Outside of a transaction, the
    function simply runs.

    Calls are remembered for the duration `keep`, under `name` or the function's import path.
    """

    def decorate(function: Function) -> Callable[..., Any]:
        functions = {Operation.ACT: function, Operation.UNDO: undo, Operation.CONFIRM: confirm}
        for each in filter(None, functions.values()):
            refuse_generator(each, shown(each))
            if inspect.iscoroutinefunction(each) is not isinstance(engine, AsyncEngine):
                raise InvalidRequest(
                    f"{shown(each)} and its engine must both be async, or both be blocking"
                )
        work = _Participant(
            functions, name or f"{module_name(function.__module__)}:{function.__qualname__}", keep
        )
        if isinstance(engine, AsyncEngine):
            return functools.wraps(function)(_serve_async(engine, work))
        return functools.wraps(function)(_serve(engine, work))

    return decorate


class _Participant:
    """One decorated function. All methods block, or run in SQLAlchemy's greenlet."""

    def __init__(self, functions: Functions, name: str, keep: timedelta) -> None:
        self._functions = functions
        self._name = name
        self._keep = keep
        self._calls = itertools.count()
        self._is_ready = False
        _names.add(name)

    @property
    def current(self) -> Callable[..., Any] | None:
        """The function for the call that runs now."""
        attempt = find_attempt()
        return self._functions[Operation.ACT if attempt is None else attempt.operation]

    def maintain(self, connection: Connection) -> None:
        """Create the table, and delete old calls now and then."""
        if not self._is_ready:
            with connection.begin():
                BARRIER.create(connection)
            self._is_ready = True
        if next(self._calls) % EXPIRE_EVERY == 0:
            try:
                with connection.begin():
                    BARRIER.expire(connection, KEPT, EXPIRE_ROWS)
            except SQLAlchemyError as error:
                logger.warning("can't delete old rows in quorate_calls: %s", error)

    def serve(
        self,
        connection: Connection,
        invoke: Invoke,
        run: Run | None,
        arguments: tuple[Any, ...],
        named: Any,
    ) -> Any:
        """Run the function that the call asks for, unless it has run."""
        attempt, function = find_attempt(), self.current
        if attempt is None or run is None:
            assert function is not None
            return invoke(function, arguments, named)
        call, operation, own_role = attempt.call, attempt.operation, _role(connection)
        rows = BARRIER.lock(connection, call.transaction, call.part)
        with _refusing(attempt):
            if not rows:
                self._check_age(call.transaction, database_time(connection))
            if function is None:
                deduplication.check_ends_something(rows, run, operation, _names)
            if operation is Operation.ACT:
                earlier = deduplication.earlier_result(rows, run, _names)
                self._check_not_repeated(attempt, run, has_run=earlier is not None)
                if earlier is not None:
                    attempt.succeeded.add(run.slot)
                    return None if earlier[0] is None else from_json(earlier[0], _returns(function))
            self._check_not_late(connection, attempt, run)
        if operation is not Operation.ACT:
            ending, result = deduplication.ending(rows, run, operation, _names), None
            for kept in ending.arguments if function is not None else ():
                assert function is not None
                result = invoke(function, *_restored(kept, arguments, named))
            with own_role:
                BARRIER.note(
                    connection, call.transaction, call.part, ending.rows, self._keep - KEPT
                )
            return result
        assert function is not None
        result = invoke(function, arguments, named)
        text = None if result is None else to_json(result, f"the result of {self._name}")
        new = deduplication.action_rows(run, text, is_first=not rows)
        with own_role:
            if text is not None and not rows:
                BARRIER.keep(connection, call.transaction, call.part, text)
            BARRIER.note(connection, call.transaction, call.part, new, self._keep - KEPT)
        attempt.succeeded.add(run.slot)
        return result

    def _check_not_repeated(self, attempt: Attempt, run: Run, *, has_run: bool) -> None:
        if attempt.is_repeated or (has_run and attempt.repeats(run.slot)):
            raise ServiceRefused(
                f"{self._name} was called twice with equal arguments, which count as one call: "
                "make them distinct, for example with a line number"
            )

    def _check_not_late(self, connection: Connection, attempt: Attempt, run: Run) -> None:
        """Refuse a copy of a try that was answered with a failure, or of one before it."""
        call, row = attempt.call, _fence_row(attempt, run)
        if attempt.sent and run.slot not in attempt.admitted:  # a route may try again by itself
            if attempt.sent < BARRIER.fence(connection, call.transaction, call.part, row):
                # No refusal: a retry from a machine whose clock is behind succeeds later.
                raise ServiceFailed(f"{self._name} has already failed for this request")
            attempt.admitted.add(run.slot)

    def note_failure(self, connection: Connection, run: Run | None, error: Exception) -> None:
        """Keep late copies of a call from running, after its local transaction was rolled back.

        Raises ServiceFailed if one has run meanwhile, so that the caller asks again.
        """
        attempt = find_attempt()
        if attempt is None or run is None or run.slot not in attempt.admitted:
            return
        # After an outage, a proxy or an HTTP library may send the very same try again.
        call, first_allowed = attempt.call, attempt.sent + (not is_outage(error))
        with suppress(SQLAlchemyError) if is_outage(error) else nullcontext():
            with connection.begin():
                row = _fence_row(attempt, run)
                rows = BARRIER.raise_fence(
                    connection, call.transaction, call.part, row, first_allowed
                )
            if f"{attempt.operation}:{run.slot}" in rows and not attempt.refusal:
                raise ServiceFailed(f"{self._name} has failed, but another try has not") from error

    def run_of(self, arguments: tuple[Any, ...], named: Any) -> Run | None:
        """Return what identifies a call with these arguments. None outside of a transaction."""
        if (attempt := find_attempt()) is None:
            return None
        plain, rows, others = {}, [], []
        for key, value in (*enumerate(arguments), *named.items()):
            try:
                plain[str(key)] = json.loads(to_json(value, ""))
            except InvalidRequest:  # such as a request, or an object of an ORM
                if (row := _row_key(value)) is not None:
                    rows.append(row)
                else:
                    others.append(value if isinstance(value, Hashable) else object())
        text = json.dumps(plain, sort_keys=True)
        given = {
            str(key): value.model_dump(mode="json", exclude_unset=True)
            for key, value in (*enumerate(arguments), *named.items())
            if hasattr(value, "model_fields_set")
        }
        number = attempt.number_of(self._name, (text, *rows, *others))
        return Run(
            self._name,
            attempt.request,
            number,
            digest(" ".join([text, *rows]).encode()),
            text,
            is_opaque=bool(others),
            rows=tuple(rows),
            given=digest(json.dumps(plain | given, sort_keys=True).encode()),
        )

    def _check_age(self, transaction: str, now: float) -> None:
        began = TRANSACTION_ID.fullmatch(transaction)
        if began and int(began[1], 16) / 1000 < now - self._keep.total_seconds():
            raise ServiceRefused(
                f"{self._name} can't tell whether it has already run: the transaction is older "
                f"than the {self._keep} for which calls are kept"
            )


def _role(connection: Connection) -> AbstractContextManager[None]:
    """Return what brings back a connection's first role. A function may take a tenant's."""
    if connection.dialect.name != "postgresql":
        return nullcontext()

    def value_of(query: str) -> Any:
        return connection.exec_driver_sql(query).scalar()

    if "quorate_role" not in connection.info:
        connection.info["quorate_role"] = value_of("SELECT current_user::text")
    return as_role(connection.info["quorate_role"], value_of)


def _fence_row(attempt: Attempt, run: Run) -> str:
    return f"failed:{attempt.operation}:{run.slot}"


def _serve(database: Engine | str, work: _Participant) -> Callable[..., Any]:
    def serve(*arguments: Any, **named: Any) -> Any:
        running = _running.get()
        if running is not None and running[0] == database:
            # Inside another participant: a second connection would wait for that one's lock.
            function = work.current
            return None if function is None else _call(running[1], function, arguments, named)
        is_django = isinstance(database, str)
        engine: Any = django_support().engine_of(database) if is_django else database
        run = work.run_of(arguments, named)
        with engine.connect() as connection:
            work.maintain(connection)
            try:
                if not is_django:
                    with connection.begin(), _as_running(database, connection) as invoke:
                        return work.serve(connection, invoke, run, arguments, named)
                with (
                    connection.begin(),
                    django_support().serving(database, connection) as lent,
                    _as_running(database, lent.wrapper) as invoke,
                ):
                    result = work.serve(connection, invoke, run, arguments, named)
            except Exception as error:
                work.note_failure(connection, run, error)
                raise
        lent.run_commit_hooks()
        return result

    return serve


def _serve_async(engine: AsyncEngine, work: _Participant) -> Callable[..., Any]:
    async def serve(*arguments: Any, **named: Any) -> Any:
        running = _running.get()
        if running is not None and running[0] is engine:
            function = work.current
            return None if function is None else await function(running[1], *arguments, **named)
        run = work.run_of(arguments, named)
        async with engine.connect() as connection:
            await connection.run_sync(work.maintain)
            try:
                async with connection.begin():
                    with _as_running(engine, connection):
                        invoke = functools.partial(_await, connection)
                        return await connection.run_sync(work.serve, invoke, run, arguments, named)
            except Exception as error:
                await connection.run_sync(work.note_failure, run, error)
                raise

    return serve


def _call(connection: Any, function: Callable[..., Any], arguments: Any, named: Any) -> Any:
    return plain_function(function, shown(function))(connection, *arguments, **named)


def _await(
    connection: AsyncConnection, function: Callable[..., Any], arguments: Any, named: Any
) -> Any:
    return await_only(awaited(function(connection, *arguments, **named), shown(function)))


@contextmanager
def _as_running(database: object, connection: Any) -> Iterator[Invoke]:
    token = _running.set((database, connection))
    try:
        yield functools.partial(_call, connection)
    finally:
        _running.reset(token)


@contextmanager
def _refusing(attempt: Attempt) -> Iterator[None]:
    """Notify the middleware of a refusal, since frameworks hide exceptions from it."""
    try:
        yield
    except ServiceRefused as refusal:
        attempt.refusal = str(refusal)
        raise


def _row_key(value: Any) -> str | None:
    """Return what names the row of an object of Django's or SQLAlchemy's ORM, or None."""
    state = getattr(value, "_sa_instance_state", None)
    key = state.identity if state is not None else getattr(value, "pk", None)
    return None if key is None else f"{type(value).__name__}:{key}"


def _restored(kept: str, arguments: tuple[Any, ...], named: Any) -> tuple[tuple[Any, ...], Any]:
    """Return the arguments that were kept as JSON, with the types of those that are given."""
    plain = json.loads(kept) if kept else {}

    def restore(key: object, given: object) -> object:
        return from_json(json.dumps(plain[str(key)]), type(given)) if str(key) in plain else given

    by_name = {key: restore(key, value) for key, value in named.items()}
    return tuple(itertools.starmap(restore, enumerate(arguments))), by_name


def _returns(function: Any) -> Any:
    return hints_of(function).get("return", Any)
