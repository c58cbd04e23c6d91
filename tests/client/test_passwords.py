"""A password in a URL is never shown, whatever characters it has and whatever else is wrong."""

from __future__ import annotations

import asyncio
import traceback
from collections.abc import Callable
from typing import Any
from urllib.parse import unquote

import pytest
from rich.pretty import pretty_repr

from quorate import AsyncClient, Credentials, QuorateError
from quorate.cli.main import run
from quorate.drivers.dbapi.urls import parse_url
from quorate.sorting.engine import Cluster, parse_engine
from quorate.transactions.steps.caller import target_of

PASSWORDS = [f"Xy7{between}Zq8" for between in ("", *"/@:?#,&= \n", "://", "@a:1/", "?a=")]


def shown_by(call: Callable[..., object], *arguments: object) -> str:
    """Return the result of a call, or its error with all causes."""
    try:
        return repr(call(*arguments))
    except QuorateError as error:
        return "".join(traceback.format_exception(error))


def url_of_client(url: Any) -> str:
    async def opened() -> str:
        async with AsyncClient(url) as client:
            return client.url

    return asyncio.run(opened())


@pytest.mark.parametrize(
    "form",
    [
        "quorate://ann:{}@127.0.0.1:1/shop",
        "quorate://ann:{}@127.0.0.1:1",
        "quorate://ann@example.org:{}@127.0.0.1:1",
        "zookeeper://ann:{}@127.0.0.1:1/root",
        "etcd://ann:{}@127.0.0.1:port",
        "qourate://ann:{}@127.0.0.1:1",
        "quorate:/ann:{}@127.0.0.1:1",
        " quorate://ann:{}@127.0.0.1:1",
        "ann:{}@127.0.0.1:1",
    ],
)
def test_no_url_repr_or_error_shows_a_password(form: str) -> None:
    for url in map(form.format, PASSWORDS):
        for call in (url_of_client, parse_url, parse_engine, Cluster, target_of):
            shown = shown_by(call, url)
            assert "Xy7" not in shown, call
            assert "Zq8" not in shown, call


def test_a_password_as_an_option_or_in_bytes_is_not_shown() -> None:
    for url in ("quorate://127.0.0.1:1?password=Zq8", b"quorate://ann:Zq8@127.0.0.1:1"):
        assert "Zq8" not in shown_by(url_of_client, url)


def test_the_rest_of_a_url_is_shown() -> None:
    assert url_of_client("quorate://ann:a/b@c@127.0.0.1:1") == "quorate://ann@127.0.0.1:1"
    assert url_of_client("memory:a:b@c") == "memory:a:b@c"


def test_the_url_of_a_database_keeps_its_password_whole() -> None:
    for password in PASSWORDS:
        store, name = parse_url(f"quorate://ann:{password}@127.0.0.1:1/shop")
        assert (unquote(store), name) == (f"quorate://ann:{password}@127.0.0.1:1", "shop")
    assert parse_url("quorate://ann:a@host:1/team@shop") == ("quorate://ann:a@host:1", "team@shop")


def test_rich_does_not_print_a_password() -> None:
    assert "Zq8" not in pretty_repr(Credentials(user="ann", password=PASSWORDS[0]))


@pytest.mark.parametrize("command", ["doctor --url", "status --url", "sort"])
def test_commands_do_not_print_a_password(command: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert run([*command.split(), "qourate://ann:Xy7/Zq8@127.0.0.1:1"]) != 0
    assert "Zq8" not in "".join(capsys.readouterr())


def test_fsspec_refuses_the_url_of_a_cluster_as_a_path() -> None:
    import fsspec

    for password in PASSWORDS:
        shown = shown_by(fsspec.open, f"quorate://ann:{password}@127.0.0.1:1/bucket/name")
        assert "invalid path" in shown
        assert "Zq8" not in shown
