"""The public suites for databases pass, but for the tests that are named here with a reason.

The suites run from where they are installed, each in a process of its own.
"""

from __future__ import annotations

import json
import os
import re
import subprocess
import sys
import unittest
from collections.abc import Mapping
from pathlib import Path
from typing import Any
from uuid import uuid4

import dbapi20
import pytest
from tests.sql.suites import cpython

import quorate.drivers.dbapi

pytestmark = pytest.mark.peer

SUITES = Path(__file__).parent / "suites"
ROOT = Path(__file__).parents[2]
ENVIRONMENT = {**os.environ, "PYTHONPATH": str(ROOT)}
OUTCOME = re.compile(r"^(?:FAILED|ERROR) suite\.py::(\w+?)_sqlite\+\w+::(\w+)", re.MULTILINE)
IN_DJANGO = re.compile(r"^(?:ERROR|FAIL): (\w+) \([\w.]+?(\w+)(?:\.\1)?\)", re.MULTILINE)

NOT_IN_CPYTHON = {
    "no method of sqlite3 that gives nodes functions of Python, or files to clients": (
        r"dbapi\.ConnectionTests\.test_connection_(limits|bad_limit_category)",
        r"dbapi\.CursorTests\.test_execute_too_many_params",
        r"dbapi\.ExtensionTests\.test_cursor_executescript_too_large_script",
        r"hooks\.AuthorizerTests\.test_authorizer_concurrent_mutation_in_call",
        r"hooks\.AuthorizerTests\.test_authorizer_concurrent_mutation_with_overflown_value",
        r"hooks\.AuthorizerTests\.test_authorizer_invalid_signature",
        r"hooks\.CollationTests\.\w+",
        r"hooks\.ProgressTests\.\w+",
        r"hooks\.TraceCallbackTests\.test_trace_too_much_expanded_sql",
        r"regression\.RegressionTests\.test_bpo37347",
        r"regression\.RegressionTests\.test_(collation|executescript_step_through_select)",
        r"regression\.RegressionTests\.test_(large_sql|table_lock_cursor_non_readonly_select)",
    ),
    "the nodes set the options of SQLite": (r"dbapi\.ConnectionTests\.test_connection_config",),
    "no calls of a connection, which are not documented": (
        r"dbapi\.ClosedConTests\.test_closed_call",
        r"dbapi\.ConnectionTests\.test_connection_signature",
        r"dbapi\.ModuleTests\.test_disallow_instantiation",
        r"regression\.RegressionTests\.test_surrogates",
    ),
    "no files to open": (
        r"dbapi\.OpenTests\.\w+",
        r"dbapi\.MultiprocessTests\.\w+",
    ),
    "statements are traced as they were written, without the values": (
        r"hooks\.TraceCallbackTests\.test_trace_expanded_sql",
    ),
    "errors of a trace function are never printed": (
        r"hooks\.TraceCallbackTests\.test_trace_bad_handler",
        r"hooks\.TraceCallbackTests\.test_trace_callback_concurrent_mutation_in_call",
        r"hooks\.TraceCallbackTests\.test_trace_handler_invalid_signature",
    ),
    "a cursor has all its rows already, and text is UTF-8": (
        r"dbapi\.ConnectionTests\.test_connection_reinit",
        r"regression\.RegressionTests\.test_error_msg_decode_error",
    ),
    "removed from SQLite": (r"transactions\.SpecialCommandTests\.test_pragma",),
    "a sequence still fills named placeholders, since programs rely on it": (
        r"dbapi\.CursorTests\.test_execute_named_param_and_sequence",
    ),
    "a negative size still means all rows, and only fetchmany checks arraysize": (
        r"dbapi\.CursorTests\.test_invalid_array_size",
        r"dbapi\.CursorTests\.test_invalid_fetchmany",
    ),
    "no warnings about how sqlite3 takes its arguments in Python 3.15: ours stay as they are": (
        r"dbapi\.ConnectionTests\.test_connect_positional_arguments",
        r"factory\.ConnectionFactoryTests\.test_connection_factory_as_positional_arg",
        r"hooks\.TraceCallbackTests\.test_set_trace_callback_keyword_args",
    ),
    "the default adapters of sqlite3 warn in the name of their caller, which is the driver": (
        r"types\.DateTimeTests\.test_sqlite_date",
        r"types\.DateTimeTests\.test_sqlite_timestamp",
    ),
    "deleting these raises AttributeError too, but in Python's words for a property": (
        r"dbapi\.ConnectionTests\.test_connection_delete_isolation_level",
        r"transactions\.AutocommitAttribute\.test_autocommit_delete",
    ),
    "the factories are plain attributes: only C needs a guard against deleting them": (
        r"factory\.RowFactoryTests\.test_delete_connection_row_factory",
        r"factory\.RowFactoryTests\.test_delete_connection_text_factory",
        r"factory\.RowFactoryTests\.test_delete_cursor_row_factory",
    ),
    "Row is that of sqlite3, whose constructor takes only its own cursors": (
        r"dbapi\.RowTests\.test_row_no_description",
    ),
}
NOT_IN_ASYNC_SQLALCHEMY = {
    "the suite recognizes cursors for streams only for the drivers that it knows by name": (
        r"ServerSideCursorsTest\.test_(conn_option|ss_cursor_status)",
    ),
}
NOT_IN_ALEMBIC = {
    "SQLite can't change the type or the default of a column: use batch_alter_table": (
        r"BackendAlterColumnTest\.test_(add|modify)_server_default_int",
        r"BackendAlterColumnTest\.test_modify_type_int_str",
    ),
}
NOT_IN_DJANGO = {
    "the name of a database is a URL": (
        r"TestDbSignatureTests\.test_get_test_db_clone_settings_name",
        r"TestDbSignatureTests\.test_setup_worker_connection_respects_test_database_name",
    ),
    "the nodes set the limits, so there is no getlimit or setlimit": (
        r"FeaturesTests\.test_max_query_params_respects_variable_limit",
        r"LastExecutedQueryTest\.test_parameter_count_exceeds_variable_or_column_limit",
        r"SQLiteOperationsTests\.test_bulk_batch_size_respects_variable_limit",
    ),
}
DJANGO_PARTS = (
    *("aggregation", "backends", "basic", "bulk_create", "constraints", "db_functions"),
    *("expressions", "get_or_create", "indexes", "introspection", "lookup", "schema", "timezones"),
    "transactions",
)


def unexplained(failed: Mapping[str, Any], reasons: Mapping[str, tuple[str, ...]]) -> list[str]:
    """Return the failures without a reason, and the reasons without a failure."""
    patterns = [pattern for each in reasons.values() for pattern in each]
    return [
        *(f"{test}: {failed[test]}" for test in failed if not any_match(patterns, test)),
        *(pattern for pattern in patterns if not any(re.fullmatch(pattern, t) for t in failed)),
    ]


def any_match(patterns: list[str], test: str) -> bool:
    return any(re.fullmatch(pattern, test) for pattern in patterns)


@pytest.mark.soak
def test_cpython_has_the_same_expectations_of_sqlite3(tmp_path: Path) -> None:
    if not cpython.find_tests():
        pytest.skip("CPython's tests are not here: make peers")
    done = subprocess.run(
        [sys.executable, "-m", "tests.sql.suites.cpython"],
        env=ENVIRONMENT,
        cwd=tmp_path,
        capture_output=True,
        text=True,
        check=True,
    )
    outcome = json.loads(done.stdout.splitlines()[-1])
    assert outcome["ran"] > 300
    assert unexplained(outcome["failed"], NOT_IN_CPYTHON) == []


def run_suite(name: str, database: str) -> tuple[dict[str, str], int]:
    """Return the failures of a suite of SQLAlchemy's kind, and how many tests passed."""
    done = subprocess.run(
        [
            *(sys.executable, "-m", "pytest", "-q", "-rfE", "--tb=line", "-W", "ignore"),
            *("-c", os.devnull, "--rootdir", ".", "-p", "no:cacheprovider"),
            *("-p", "tests.sql.suites.plugin", "--db", database, "suite.py"),
        ],
        env=ENVIRONMENT,
        cwd=SUITES / name,
        capture_output=True,
        text=True,
        check=False,
    )
    passed = re.search(r"(\d+) passed", done.stdout)
    assert passed, done.stdout[-2000:] + done.stderr[-2000:]
    failed = {f"{group}.{test}": "failed" for group, test in OUTCOME.findall(done.stdout)}
    return failed, int(passed[1])


@pytest.mark.soak
@pytest.mark.parametrize("database", ["default", "async"])
def test_sqlalchemy_has_the_same_expectations_of_dialects(database: str) -> None:
    # What the suite leaves out is in `suites/sqlalchemy/requirements.py`, with the reasons.
    failed, passed = run_suite("sqlalchemy", database)
    assert unexplained(failed, NOT_IN_ASYNC_SQLALCHEMY if database == "async" else {}) == []
    assert passed > 1200


@pytest.mark.soak
def test_alembic_has_the_same_expectations_of_dialects() -> None:
    failed, passed = run_suite("alembic", "default")
    assert unexplained(failed, NOT_IN_ALEMBIC) == []
    assert passed > 60


@pytest.mark.soak
def test_django_has_the_same_expectations_of_backends() -> None:
    tests = ROOT / ".venv/django/tests"
    if not tests.exists():
        pytest.skip("Django's tests are not here: make peers")
    settings = "--settings=tests.sql.suites.django_settings"
    done = subprocess.run(
        [sys.executable, "-W", "ignore", "runtests.py", settings, "--parallel=1", *DJANGO_PARTS],
        env=ENVIRONMENT,
        cwd=tests,
        capture_output=True,
        text=True,
        check=False,
    )
    ran = re.search(r"^Ran (\d+) tests", done.stderr, re.MULTILINE)
    assert ran, done.stderr[-2000:]
    assert int(ran[1]) > 1000
    failed = {f"{group}.{test}": "failed" for test, group in IN_DJANGO.findall(done.stderr)}
    assert unexplained(failed, NOT_IN_DJANGO) == []


class DriverTest(dbapi20.DatabaseAPI20Test):
    """The package `dbapi-compliance`."""

    driver = quorate.drivers.dbapi

    def setUp(self) -> None:
        self.connect_args = (f"memory:{uuid4().hex}/test",)

    def tearDown(self) -> None:
        pass

    def _connect(self) -> Any:
        connection = super()._connect()
        self.addCleanup(connection.close)
        return connection

    def test_setoutputsize(self) -> None:
        self._connect().cursor().setoutputsize(1000)

    def test_nextset(self) -> None:
        raise unittest.SkipTest("a statement has one result")

    def test_non_idempotent_close(self) -> None:
        raise unittest.SkipTest("as in sqlite3, closing twice does no harm")

    def test_description(self) -> None:
        raise unittest.SkipTest("as in sqlite3, columns have no types")

    def test_fetchone(self) -> None:
        raise unittest.SkipTest("as in sqlite3, there are no rows before the first statement")

    test_fetchmany = test_fetchall = test_fetchone
