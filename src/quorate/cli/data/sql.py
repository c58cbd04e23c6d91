"""Run SQL on a database: one statement, a script from standard input, or an interactive shell.

You can leave out DATABASE if there is only one. A new database is created by its first write. When
the output is not a terminal, rows are printed as tab-separated values; programs should use --json
(one object per row) or --csv. To list, load, save and drop databases, see quorate database.
"""

from __future__ import annotations

import argparse
import io
import re
import sys
from collections.abc import Iterable, Iterator
from typing import Final

from quorate.cli.connection import credentials_of, with_client
from quorate.cli.data import database
from quorate.cli.data.sql_files import load, only, save, unknown
from quorate.cli.data.sql_output import OutputFormat, visible
from quorate.cli.data.sql_session import LEAVING, READING, Session
from quorate.cli.data.sql_shell import talk
from quorate.cli.data.sql_statements import Statements, without_comments
from quorate.cli.options import DEADLINE_SECONDS, add_cluster, add_json, new_parser, tls_of
from quorate.client.engine_table import need_store
from quorate.client.sync_client import Client
from quorate.errors import InvalidRequest, QuorateError

STATEMENT: Final = re.compile(
    r"\s*(SELECT|INSERT|UPDATE|DELETE|REPLACE|CREATE|ALTER|DROP|WITH|PRAGMA)\s", re.IGNORECASE
)


def build_parser() -> argparse.ArgumentParser:
    """Return the parser of this command."""
    parser = new_parser(
        "sql",
        __doc__ or "",
        example="quorate sql shop\n"
        'quorate sql shop "SELECT * FROM orders" --csv > orders.csv\n'
        "quorate sql shop < changes.sql",
    )
    parser.add_argument("database", nargs="?", default="", metavar="DATABASE")
    parser.add_argument(
        "statement", nargs="?", metavar="STATEMENT", help="SQL, or a command such as .tables"
    )
    _add_former_options(parser)
    parser.add_argument("--csv", action="store_true", help="print CSV")
    add_cluster(parser)
    parser.add_argument(
        "--timeout",
        type=float,
        metavar="SECONDS",
        help="give up if no node answers in this time, and cancel a query that takes longer to "
        f"return its next rows (default: {DEADLINE_SECONDS:g}, and no limit for queries)",
    )
    add_json(parser)
    return parser


def _add_former_options(parser: argparse.ArgumentParser) -> None:
    """Add the options by which earlier releases did what `quorate database` does."""
    # Not in a group of exclusive options: argparse can't print one that is all hidden.
    for name in ("--list", "--recover", "--check", "--drop"):
        parser.add_argument(name, action="store_true", help=argparse.SUPPRESS)
    for name, kind in (("--load", str), ("--save", str), ("--copies", int)):
        parser.add_argument(name, type=kind, help=argparse.SUPPRESS)
    for name in ("--stale", "--replace", "--force"):
        parser.add_argument(name, action="store_true", help=argparse.SUPPRESS)


def run(arguments: list[str]) -> int:
    """Run `quorate sql`."""
    parsed = build_parser().parse_args(arguments)
    query_timeout, parsed.timeout = parsed.timeout, parsed.timeout or DEADLINE_SECONDS
    if parsed.json and parsed.csv:
        raise InvalidRequest("--json and --csv can't be used together")
    for option, needed in (("stale", "save"), ("replace", "load"), ("force", "recover")):
        if getattr(parsed, option) and not getattr(parsed, needed):
            raise InvalidRequest(f"--{option} needs --{needed}")
    if "" in (parsed.load, parsed.save):
        raise InvalidRequest("--load and --save need a file")
    if parsed.list and parsed.database:
        raise InvalidRequest("--list takes no database: see quorate database info")
    works = (
        (parsed.list, database.list_all),
        (parsed.load, load),
        (parsed.save, save),
        (parsed.recover, database.recover),
        (parsed.check, database.check),
        (parsed.drop, database.drop),
        (parsed.copies is not None, database.set_copies),
    )
    if wanted := [work for is_wanted, work in works if is_wanted]:
        if parsed.statement or parsed.csv or wanted[1:]:
            raise InvalidRequest(
                "--list, --load, --save, --recover, --check, --drop and --copies take no "
                "statement and no --csv, and can't be combined"
            )
        if not parsed.load:
            need_store(parsed.url)
        return with_client(parsed, lambda client: wanted[0](client, parsed))
    try:
        return _run_statements(parsed, query_timeout)
    except QuorateError as error:
        # It may have text of a statement or a file.
        error.args = (visible(str(error)), *error.args[1:])
        raise


def _run_statements(parsed: argparse.Namespace, query_timeout: float | None) -> int:
    talks = parsed.statement is None and sys.stdin.isatty()
    if parsed.json:
        form = OutputFormat.JSON
    elif parsed.csv:
        form = OutputFormat.CSV
    else:
        form = OutputFormat.TABLE if sys.stdout.isatty() else OutputFormat.PLAIN
    for stream in (sys.stdin, sys.stdout):
        if isinstance(stream, io.TextIOWrapper) and not stream.isatty():
            stream.reconfigure(encoding="utf-8", newline="\n")
    with Client(
        parsed.url,
        tls=tls_of(parsed),
        credentials=credentials_of(parsed),
        timeout=parsed.timeout,
    ) as client:
        name = parsed.database or only([each.name for each in client.list_databases()])
        opened = client.database(name)
        if parsed.statement is None and STATEMENT.match(name) and opened.info() is None:
            raise InvalidRequest(
                f"{name!r:.60} looks like a statement: name the database first, as in "
                "quorate sql DATABASE STATEMENT"
            )
        session = Session(opened, form, talks=talks, query_timeout=query_timeout)
        if talks:
            if opened.info() is None:
                print(f"there is no database {name!r} yet: the first write creates it")
            talk(session)
            return 0
        if parsed.statement is not None:
            lasts = not client.url.startswith("memory:")
            if lasts and _only_reads(parsed.statement) and opened.info() is None:
                raise unknown(name)
            _run_lines(session, parsed.statement.splitlines(keepends=True))
        else:
            _run_lines(session, sys.stdin)
    return 0


def _run_lines(session: Session, lines: Iterable[str]) -> None:
    """Run the statements and commands of a script, up to the first that fails."""
    statements = Statements()
    waiting: list[str] = []
    """Lines that can't end a statement. It is faster to add many at once."""
    for line in _decoded(lines):
        if line.startswith(".") and not waiting and not statements.has_begun:
            if line.strip() in LEAVING:
                break
            session.run(line.strip())
            continue
        waiting.append(line)
        if ";" in line:
            for statement in statements.add("".join(waiting)):
                session.run(statement)
            waiting.clear()
    statements.add("".join(waiting))
    if statements.has_begun:
        session.run(statements.rest)
    session.close()


def _decoded(lines: Iterable[str]) -> Iterator[str]:
    try:
        yield from lines
    except UnicodeDecodeError as error:
        raise InvalidRequest(f"the script is not valid UTF-8: {error}") from error


def _only_reads(text: str) -> bool:
    text = without_comments(text)
    reading = (*(word.lower() for word in READING), ".tables", ".schema", ".dump")
    return text.lower().startswith(reading)
