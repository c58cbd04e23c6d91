"""Every kind of data follows the rules for names in CONTRIBUTING.md, and former names work."""

from __future__ import annotations

import inspect
import json
import os
import subprocess
import sys
import typing
from contextlib import aclosing
from datetime import date
from importlib import import_module
from pathlib import Path

import pydantic
import pytest
from tests.conformance.cluster import Cluster

import quorate
from quorate import errors
from quorate.cli import main

ROOT = Path(__file__).parents[1]
FILL = {
    "map": lambda made: made.put("key", b"value"),
    "database": lambda made: made.execute("CREATE TABLE item(name)"),
    "topic": lambda made: made.send(b"value"),
}


@pytest.fixture
def client():
    with quorate.Client("memory:") as made:
        yield made


@pytest.mark.parametrize("kind", FILL)
def test_a_container_is_listed_described_and_dropped(client: quorate.Client, kind: str) -> None:
    container, listed = getattr(client, kind)("shop"), getattr(client, f"list_{kind}s")
    assert (listed(), container.info(), container.drop()) == ([], None, False)
    FILL[kind](container)
    assert [each.name for each in listed()] == [container.info().name] == ["shop"]
    assert (container.drop(), listed(), container.info()) == (True, [], None)


def test_serial_and_merging_maps_tell_their_kind(client: quorate.Client) -> None:
    serial, merging = client.map("a", writes=quorate.MapWrites.SERIAL), client.merging_map("a")
    serial.put(1, b"")
    merging.counter(1).increment()
    assert [merging.info(), serial.info()] == client.list_maps()
    serial.delete(1)
    merging.delete(1)
    assert serial.info() is merging.info() is None


@pytest.mark.slow
@pytest.mark.system
@pytest.mark.parametrize("kind", FILL)
def test_the_commands_have_the_same_verbs(tmp_path: Path, capsys, kind: str) -> None:
    url = f"file:{tmp_path}/store"
    with quorate.Client(url) as client:
        FILL[kind](getattr(client, kind)("shop"))

    def run(*words: str) -> tuple[int, str]:
        return main.run([kind, *words, "--url", url, "--json"]), capsys.readouterr().out

    assert '"shop"' in run("list")[1]
    assert json.loads(run("info", "shop")[1])["name"] == "shop"
    assert run("drop", "shop")[0] == 0
    assert run("info", "shop")[0] == run("drop", "shop")[0] != 0


def test_all_that_changes_is_watched_with_a_timeout(client: quorate.Client) -> None:
    FILL["database"](client.database("a"))
    client.files.make_directory("a")
    recipes = client.config("a", 1), client.group("a"), client.registry("a")
    for each in (client.kv, client.files, *(getattr(client, kind)("a") for kind in FILL), *recipes):
        assert "timeout" in inspect.signature(each.watch).parameters


@pytest.mark.parametrize("exists", [True, False])
def test_watching_a_topic_gives_the_later_messages(*, exists: bool) -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            topic = client.topic("news")
            if exists:
                await topic.send(b"old")
            async with aclosing(topic.watch(timeout=5)) as messages:
                assert [each async for each in messages] == []
                await topic.send(b"new")
                assert [each.value async for each in messages] == [b"new"]

    Cluster(1).run(test)


def test_a_statement_is_not_taken_for_the_name_of_a_database(capsys) -> None:
    assert main.run(["sql", "CREATE TABLE t(n)", "--url", "memory:"]) == 2
    assert "name the database first" in capsys.readouterr().err


def test_both_clients_offer_the_same() -> None:
    low_level = {"store", "maps", "atlas", "streams"}
    blocking, other = (
        {name for name in dir(each) if not name.startswith("_")}
        for each in (quorate.Client, quorate.AsyncClient)
    )
    assert blocking == other - low_level


@pytest.mark.peer
def test_every_error_and_every_returned_type_can_be_imported(monkeypatch) -> None:
    for name, each in vars(errors).items():
        if inspect.isclass(each) and issubclass(each, errors.QuorateError):
            assert getattr(quorate, name) is each
    monkeypatch.syspath_prepend(ROOT / "tools")
    api = import_module("public_api")
    del sys.modules["public_api"]
    exported = {id(each) for each in api.exported().values()}
    assert [each for each in api.classes_and_functions() if id(each) not in exported] == []
    for result in api.exported().values():
        if inspect.isclass(result) and result.__name__.endswith(("Info", "List", "Report")):
            hints = typing.get_type_hints(result).values()
            fields = [each for hint in hints for each in api._classes_in(hint) if api.is_ours(each)]
            assert [each for each in fields if id(each) not in exported] == []


def test_former_names_work_without_a_warning(client: quorate.Client) -> None:
    for kind, fill in FILL.items():
        fill(getattr(client, kind)("shop"))
    assert [each.name for each in client.databases()] == [client.database("shop").about().name]
    assert client.topics() == client.list_topics()
    assert client.consumer_groups() == client.files.buckets() == []
    assert not client.delete_consumer_group("none")
    assert not client.queue("jobs").drop("80/1")
    assert next(client.config("limit", 3).changes()).value == 3
    assert list(client.database("shop").changes(timeout=0.01)) == []
    assert client.topic("shop").delete()
    with pytest.raises(quorate.LockTimeout) as raised, client.queue("jobs").take(timeout=0):
        pass
    assert type(raised.value) is quorate.WaitTimeout


class Order(pydantic.BaseModel):
    model_config = pydantic.ConfigDict(strict=True)

    item: str = pydantic.Field(alias="itemName")
    due: date


class Login(pydantic.BaseModel):
    password: pydantic.SecretStr


def test_maps_and_topics_take_pydantic_models(client: quorate.Client) -> None:
    order = Order(itemName="tea", due=date(2030, 1, 31))
    client.map("orders", values=list[Order])["kim"] = [order]
    assert client.map("orders", values=list[Order])["kim"] == [order]
    assert client.map("orders", values=list)["kim"] == [{"itemName": "tea", "due": "2030-01-31"}]
    client.topic("orders", values=Order).send(order)
    assert next(client.topic("orders", values=Order).consume()).value == order


@pytest.mark.parametrize(("kind", "value"), [(Login, Login(password="secret")), (Order, "tea")])
def test_a_value_that_would_not_come_back_is_refused(client: quorate.Client, kind, value) -> None:
    with pytest.raises(quorate.InvalidRequest, match="can't be written"):
        client.map("values", values=kind).put("key", value)


@pytest.mark.slow
@pytest.mark.parametrize(
    "checker",
    [
        ("mypy", "--strict", "--disallow-any-expr", "--follow-imports=silent"),
        ("basedpyright", "--project", "tests/typed"),
    ],
    ids=lambda checker: checker[0],
)
def test_a_program_with_every_part_has_no_unknown_type(checker: tuple[str, ...]) -> None:
    tools = Path(sys.executable).parent
    if not (tools / checker[0]).exists():  # `make python3.N` installs no linters
        pytest.skip(f"{checker[0]} is not installed")
    done = subprocess.run(
        [tools / checker[0], *checker[1:], "tests/typed/every_part.py"],
        cwd=ROOT,
        env={**os.environ, "PATH": f"{tools}{os.pathsep}{os.environ['PATH']}"},
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stdout
