"""The texts of statements: where they end, their parameters, and those that a client stores."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final, NamedTuple

from quorate.errors import LimitExceeded
from quorate.gateways.libsql import requests
from quorate.gateways.libsql.errors import HranaError, ProtocolError
from quorate.gateways.libsql.values import LONE_SURROGATE, decode_value
from quorate.sql.client.parameters import storable
from quorate.sql.client.syntax import verb_of
from quorate.sql.entry import Value
from quorate.sql.lexer import placeholders_in, skip_space, statements_of
from quorate.sql.requests import Parameters

PARAMETERS_MAX: Final = 32_766
"""SQLite's limit."""
STATEMENT_MAX: Final = 4 * 1024 * 1024
"""How many characters a statement may have. They are scanned on the node's event loop."""
STORED_MAX: Final = 1024 * 1024
"""How many characters the stored texts of a stream or a WebSocket may have."""
STORED_OVERHEAD: Final = 64
"""What each stored text counts besides, so that their number is limited, too."""


class Bound(NamedTuple):
    """One statement with a value for each parameter."""

    text: str
    parameters: Parameters = ()
    wants_rows: bool = False


def split(script: str) -> Iterator[str]:
    """Yield the statements of a script, in a time that grows with its length only.

    Raises LimitExceeded at one that is too long.
    """
    for statement in statements_of(script):
        text = statement[skip_space(statement) :]
        if len(text) > STATEMENT_MAX:
            raise LimitExceeded(
                f"a statement has {len(text)} characters, the limit is {STATEMENT_MAX}: "
                "send large values as arguments"
            )
        yield text


def only_statement(text: str) -> str:
    """Return the statement of a text. Raises HranaError unless it has exactly one."""
    statements = split(text)
    first = next(statements, None)
    if first is None:
        raise HranaError("SQL_NO_STATEMENT", "the text has no statement")
    if next(statements, None) is not None:
        raise HranaError(
            "SQL_MANY_STATEMENTS", "the text has several statements: send them as a batch"
        )
    return first


def may_commit(script: str) -> bool:
    """Return whether a script has a statement that may commit a transaction."""
    return any(verb_of(text) in ("COMMIT", "END", "RELEASE") for text in split(script))


def parameter_names(text: str) -> list[str | None]:
    """Return the name of each parameter as SQLite numbers them, with its sign; None for `?`."""
    names: list[str | None] = []
    seen: set[str] = set()
    for name in placeholders_in(text):
        if name == "?":
            names.append(None)
        elif name[0] == "?" and 0 < (number := int(name[1:])) <= PARAMETERS_MAX:
            names += [None] * (number - len(names))
            names[number - 1] = names[number - 1] or name
        elif name not in seen:
            seen.add(name)
            names.append(name)
        if len(names) > PARAMETERS_MAX:
            raise HranaError("SQLITE_ERROR", "too many SQL variables")
    return names


def bind(statement: requests.Statement) -> Bound:
    """Return a statement with its arguments by position. Raises HranaError and LimitExceeded."""
    text = only_statement(text_of(statement))
    names = parameter_names(text)
    values: dict[int, Value] = dict(enumerate(map(decode_value, statement.args or ())))
    if len(values) > len(names):
        raise HranaError(
            "ARGS_INVALID", f"the statement has {len(names)} parameters, not {len(values)}"
        )
    places = {name: place for place, name in enumerate(names) if name}
    for argument in statement.named_args or ():
        spellings = (sign + argument.name for sign in ("", ":", "@", "$"))
        found = [places[each] for each in spellings if each in places]
        if found:  # as with a file, an object of arguments may have more than a statement needs
            values |= dict.fromkeys(found, decode_value(argument.value))
    for place, name in enumerate(names):
        if place not in values:
            raise HranaError("ARGS_INVALID", f"the parameter {name or place + 1} has no value")
    parameters = storable([values[place] for place in range(len(names))])
    return Bound(text, parameters, statement.want_rows is not False)


def text_of(source: requests.Statement | requests.RunScript | requests.Describe) -> str:
    """Return the text that `StoredTexts.resolve` has left. Raises HranaError if there is none."""
    if source.sql is None:
        raise HranaError("SQL_NOT_FOUND", f"no text is stored with the id {source.sql_id}")
    if LONE_SURROGATE in source.sql:
        raise HranaError(
            "SQLITE_ERROR", "the statement has a lone surrogate, which is not valid in UTF-8"
        )
    return source.sql


def sources_of(
    request: object,
) -> list[requests.Statement | requests.RunScript | requests.Describe]:
    """Return the parts of a request that have a text, or the id of one."""
    if isinstance(request, requests.Execute):
        return [request.stmt]
    if isinstance(request, requests.RunBatch | requests.OpenCursor):
        return [step.stmt for step in request.batch.steps]
    return [request] if isinstance(request, requests.RunScript | requests.Describe) else []


class StoredTexts:
    """The texts that a client has stored, by their ids."""

    def __init__(self, texts: dict[int, str] | None = None) -> None:
        self.texts = texts or {}
        self.size = sum(len(text) + STORED_OVERHEAD for text in self.texts.values())

    def change(self, request: requests.StoreSql | requests.CloseSql) -> dict[str, str]:
        """Store or forget a text, and return the response. Raises ProtocolError, LimitExceeded."""
        if isinstance(request, requests.CloseSql):
            if request.sql_id in self.texts:
                self.size -= len(self.texts.pop(request.sql_id)) + STORED_OVERHEAD
            return {"type": "close_sql"}
        if request.sql_id in self.texts:
            raise ProtocolError(f"a text is stored with the id {request.sql_id} already")
        size = self.size + len(request.sql) + STORED_OVERHEAD
        if size > STORED_MAX:
            raise LimitExceeded(f"stored texts may have {STORED_MAX} characters: close some")
        self.texts[request.sql_id], self.size = request.sql, size
        return {"type": "store_sql"}

    def resolve(self, request: object) -> None:
        """Put the stored texts into a request. Raises ProtocolError."""
        for source in sources_of(request):
            if (source.sql is None) == (source.sql_id is None):
                raise ProtocolError("a statement needs either sql or sql_id")
            if source.sql_id is not None:
                source.sql = self.texts.get(source.sql_id)
