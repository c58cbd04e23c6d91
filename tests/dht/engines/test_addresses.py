"""Mistakes in the URL of the maps get one clear line, which never has the password."""

from __future__ import annotations

import sys

import pytest
from tests.cli.commands import here
from tests.engines.cassandra_driver import need_driver

from quorate import Client, ConfigurationError, InvalidRequest, Unavailable, UnsupportedByEngine
from quorate.client.engine_table import PACKAGES
from quorate.local_cluster import free_ports

ENGINES = ["cassandra", "mongodb"]


@pytest.mark.parametrize(
    ("url", "advice"),
    [
        ("redis://ann:secret@127.0.0.1/app", "unknown engine"),
        ("ann:secret@127.0.0.1/app", "unknown engine"),
        ("cassandra://ann:secret@127.0.0.1", "has no keyspace"),
        ("mongodb://ann:secret@127.0.0.1/?tls=true", "has no keyspace or database"),
        ("mongodb://ann:secret", "invalid maps URL"),
        ("mongodb://ann:se/secret@127.0.0.1/app", "write @ as %40"),
        ("mongodb://ann:1/secret?x@127.0.0.1/app", "write @ as %40"),
        ("cassandra://ann:x@secret@127.0.0.1/app", "write @ as %40"),
        ("cassandra://127.0.0.1:70000/app", "invalid maps URL"),
        ("cassandra://127.0.0.1/app';secret", "invalid maps URL"),
        ("cassandra://127.0.0.1/app?password=secret", "only the options datacenter and buckets"),
        ("cassandra://127.0.0.1/app?authority=ca.pem", r"cassandra\+tls:// also takes"),
        ("cassandra://127.0.0.1/app?buckets=0", "from 1 to 65536"),
        ("cassandra+tls://127.0.0.1/app?authority=missing.pem", "can't load the TLS files"),
        ("mongodb://127.0.0.1/app?pasword=secret", "'pasword' is unknown"),
        ("mongodb://127.0.0.1/app?tlsCAFile=missing.pem", "names a missing file"),
        ("mongodb://127.0.0.1/app?w=1", "use each call's consistency"),
        ("mongodb://127.0.0.1/app?readPreference=nearest", "use each call's consistency"),
        ("mongodb://ann:secret%@127.0.0.1/app", "must be escaped"),
    ],
)
def test_a_wrong_url_is_refused_before_any_server_is_asked(url: str, advice: str) -> None:
    if url.startswith("cassandra"):
        need_driver()
    with (
        pytest.raises(InvalidRequest, match=advice) as caught,
        Client("memory:", maps=url) as client,
    ):
        client.map("users").get("ann")
    assert "secret" not in str(caught.value)
    assert "\n" not in str(caught.value)


# PyMongo does not close the socket of a monitor that is cancelled while it connects.
LEAKS = pytest.mark.filterwarnings("ignore:unclosed <socket.socket:ResourceWarning")


@pytest.mark.parametrize("engine", ["cassandra", pytest.param("mongodb", marks=LEAKS)])
def test_a_server_that_is_not_there_is_named_without_the_login(
    engine: str, caplog: pytest.LogCaptureFixture
) -> None:
    if engine == "cassandra":
        need_driver()
    place = f"127.0.0.1:{free_ports(1)[0]}/app"
    caplog.set_level("DEBUG")
    with (
        Client("memory:", maps=f"{engine}://ann:secret@{place}", timeout=1) as client,
        pytest.raises(Unavailable, match=f"^{engine}://{place} did not answer") as caught,
    ):
        client.map("users").put("ann", b"1")
    assert "secret" not in str(caught.value) + caplog.text
    assert "\n" not in str(caught.value)


@pytest.mark.parametrize("engine", ENGINES)
def test_a_missing_driver_is_named(engine: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, f"quorate.engines.{engine}", None)
    with (
        Client("memory:", maps=f"{engine}://127.0.0.1/app") as client,
        pytest.raises(ConfigurationError, match=f"pip install {PACKAGES[engine]}"),
    ):
        client.map("users")


def test_the_environment_names_the_engine_unless_the_client_does(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("QUORATE_MAPS", f"mongodb://127.0.0.1:{free_ports(1)[0]}/app")
    with Client("memory:") as client, pytest.raises(UnsupportedByEngine, match="mongodb://"):
        client.merging_map("visits")
    with Client("memory:") as client, pytest.raises(UnsupportedByEngine, match="backups don't"):
        client.backups("anywhere")
    with Client("memory:", maps="") as client:
        client.merging_map("visits").counter("all").add(1)
    assert "mongodb://" in here(capsys, "map", "stats", "--url", "memory:").error
    assert here(capsys, "map", "stats", "--url", "memory:", "--maps-url", "").code == 0
