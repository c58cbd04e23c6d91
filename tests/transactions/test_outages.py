"""A step is tried for long only while its errors say that a service is away."""

import sqlite3
from urllib.error import HTTPError

import asyncpg
import httpx
import pytest
import sqlalchemy.exc

from quorate import Client
from quorate.transactions import Plan, Retry

pytestmark = pytest.mark.peer

REQUEST = httpx.Request("POST", "http://payments/charge")


def status(code: int) -> Exception:
    return httpx.HTTPStatusError("", request=REQUEST, response=httpx.Response(code))


def caused_by(cause: Exception) -> Exception:
    error = RuntimeError("the payment has failed")
    error.__cause__ = cause
    return error


ERRORS = {
    "refused": (ConnectionRefusedError(), 9),
    "httpx": (httpx.ConnectError(""), 9),
    "database": (sqlite3.OperationalError(), 9),
    "asyncpg": (asyncpg.CannotConnectNowError("the database system is starting up"), 9),
    "full pool": (sqlalchemy.exc.TimeoutError(), 9),
    "503": (status(503), 9),
    "wrapped": (caused_by(TimeoutError()), 9),
    "402": (status(402), 3),
    "urllib's 404": (HTTPError("http://payments", 404, "", None, None), 3),
    "sold out": (LookupError(), 3),
}
calls = []


def fail(name: str) -> None:
    calls.append(name)
    raise ERRORS[name][0]


@pytest.mark.parametrize("name", ERRORS)
def test_only_an_outage_gets_the_further_tries(name: str) -> None:
    plan, (error, tries) = Plan(), ERRORS[name]
    plan.step(fail, name, retry=Retry(tries=3, pause=0, tries_in_outage=9))
    with Client("memory:") as client, pytest.raises(type(error)):
        client.transactions.run(plan)
    assert calls.count(name) == tries
