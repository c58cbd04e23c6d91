"""The functions that a connection has defined, and which statements can't have them.

Statements run on the nodes. If these lack a function, they say so themselves. If they have another
one of the same name, nothing would fail: so such calls are looked for here.
"""

from __future__ import annotations

import re
import sqlite3
from collections.abc import Callable
from typing import Any, Final, NamedTuple, TypeAlias

from quorate.sql.client.syntax import CHANGES, functions_in, names_in, verb_of

Function: TypeAlias = Callable[..., Any]
DIRECT_ONLY: Final = 0x80000
"""SQLITE_DIRECTONLY. With any number of arguments, it marks those of `--sql-function`."""
LIST: Final = (
    f"SELECT name, narg, builtin, narg < 0 AND flags & {DIRECT_ONLY} FROM pragma_function_list"  # noqa: S608  a constant
)
SCHEMA: Final = "SELECT type, lower(tbl_name), sql FROM sqlite_master WHERE sql IS NOT NULL"
_UNKNOWN: Final = re.compile(r"no such function: (.+)|wrong number of arguments to function (.+)\(")


class NodeFunction(NamedTuple):
    """A function that the nodes have."""

    name: str
    arguments: int
    is_of_sqlite: bool
    is_of_user: bool


class DefinedFunctions:
    """What `create_function` was given. `is_here` says that the database is in this process."""

    def __init__(self, *, is_here: bool) -> None:
        self._is_here = is_here
        self._defined: dict[str, dict[int, Function]] = {}
        self._of_nodes: list[NodeFunction] = []
        self._local: dict[str, Function] = {}
        """Those that the databases of this process run."""
        self._replaced: set[str] = set()
        """Those in whose place the nodes would run their own."""
        self._schema: list[tuple[str, str, str]] = []
        self._callers: dict[str, tuple[str, bool]] = {}
        """Tables and views that call one of these: which one, and whether a query does so, too."""

    def define(
        self, name: str, count: int, function: Function | None, ask: Callable[[str], list[Any]]
    ) -> None:
        """Define a function for a number of arguments, or for any with -1. None removes it."""
        self._of_nodes = self._of_nodes or [NodeFunction(*row) for row in ask(LIST)]
        name = name.lower()
        variants = {**self._defined.get(name, {}), count: function}
        defined = self._defined[name] = {key: each for key, each in variants.items() if each}
        self._replaced.discard(name)
        if any(self._is_replaced(name, *variant) for variant in defined.items()):
            self._replaced.add(name)
            self._schema = self._schema or ask(SCHEMA)
        elif self._is_here and defined:
            self._local[name] = _by_count(name, defined)
            _allow(name, self._local[name])
        elif self._local.pop(name, None):
            _allow(name, None)
        self._find_callers()

    def prepare(self, text: str) -> None:
        """Get ready for a statement. Raises NotSupportedError if it would call another function."""
        if not self._local and not self._replaced:
            return
        called = functions_in(text)
        for name in called & self._replaced:
            raise _refusal(name)
        for table in names_in(text) & self._callers.keys() if self._callers else ():
            name, in_queries = self._callers[table]
            if in_queries or verb_of(text) in CHANGES:
                raise _refusal(name)
        for name in called & self._local.keys():
            _allow(name, self._local[name])  # another connection may have one of that name

    def explain(self, error: Exception) -> None:
        """Raise NotSupportedError if an error is about a defined function that the nodes lack."""
        found = _UNKNOWN.match(str(error))
        name = (found[1] or found[2]).lower() if found else ""
        if self._defined.get(name) and name not in self._local:
            raise _refusal(name) from error

    def _is_replaced(self, name: str, count: int, function: Function) -> bool:
        rivals = [
            each
            for each in self._of_nodes
            if each.name == name and (count == each.arguments or min(count, each.arguments) < 0)
        ]
        # Nodes find a function of the user by its name in Python.
        is_same = getattr(function, "__name__", name).lower() == name
        if self._is_here or (is_same and any(each.is_of_user for each in rivals)):
            is_ours = any(not each.is_of_sqlite and not each.is_of_user for each in rivals)
            return is_ours and name != "uuidv7"  # the nodes let a user's own replace that one
        return bool(rivals)

    def _find_callers(self) -> None:
        self._callers, known = {}, -1
        while self._replaced and known != len(self._callers):
            known = len(self._callers)
            for kind, table, text in self._schema:
                used = names_in(text) & self._callers.keys() if kind in ("view", "trigger") else ()
                indirect = (
                    self._callers[each][0]
                    for each in used
                    if kind == "trigger" or self._callers[each][1]
                )
                for name in (*functions_in(text) & self._replaced, *indirect):
                    self._callers.setdefault(table, (name, kind == "view"))


def _allow(name: str, function: Function | None) -> None:
    from quorate.sql.server.statements.allowed_functions import ALLOWED

    ALLOWED.allow(name, function)


def _by_count(name: str, variants: dict[int, Function]) -> Function:
    def call(*arguments: Any) -> Any:
        function = variants.get(len(arguments), variants.get(-1))
        if function is None:
            raise TypeError(f"wrong number of arguments to function {name}()")
        return function(*arguments)

    return call


def _refusal(name: str) -> sqlite3.NotSupportedError:
    return sqlite3.NotSupportedError(
        f"the statement calls {name}(), but the nodes can't run the function passed to "
        f"create_function: start all of them with --sql-function MODULE:{name}. If they already "
        "have a function of that name, choose another name, or leave out create_function to use "
        "theirs"
    )
