"""Django keeps its models in a database of Quorate."""

from __future__ import annotations

import sqlite3
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing, suppress
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any
from uuid import uuid4

import django
import pytest
from django.conf import settings
from django.db import IntegrityError, connection, models, transaction
from django.db.models import Avg, Count, F, StdDev
from django.db.models.functions import TruncMonth
from django.test.utils import CaptureQueriesContext
from tests.interruptions import Interruption, TimeLimit, at_each_point

import quorate.sql
from quorate import TlsConfig

pytestmark = pytest.mark.peer

URL = f"memory:{uuid4().hex}/shop"
settings.configure(
    DATABASES={"default": {"ENGINE": "quorate.sql.django", "NAME": URL}},
    USE_TZ=True,
    TIME_ZONE="Europe/Berlin",
)
django.setup()


class Shop(models.Model):  # noqa: DJ008  never shown
    name = models.CharField(max_length=20, unique=True)

    class Meta:
        app_label = "shops"


class Sale(models.Model):  # noqa: DJ008  never shown
    shop = models.ForeignKey(Shop, on_delete=models.CASCADE)
    at = models.DateTimeField()
    price = models.DecimalField(max_digits=8, decimal_places=2)
    took = models.DurationField(default=timedelta(0))

    class Meta:
        app_label = "shops"


@pytest.fixture
def shop() -> Iterator[Any]:
    with connection.schema_editor() as editor:
        editor.create_model(Shop)
        editor.create_model(Sale)
    yield Shop.objects.create(name="Corner")
    with connection.schema_editor() as editor:
        editor.delete_model(Sale)
        editor.delete_model(Shop)
    connection.close()


def test_an_atomic_block_makes_others_wait_from_its_first_statement_on(shop: Any) -> None:
    with closing(quorate.sql.connect(URL, timeout=0, isolation_level=None)) as other:
        with transaction.atomic():
            other.execute("UPDATE shops_shop SET name = 'Kiosk'")
            shop.refresh_from_db()
            with pytest.raises(sqlite3.OperationalError, match="locked"):
                other.execute("UPDATE shops_shop SET name = 'Mall'")
        assert shop.name == "Kiosk"


def test_models_are_kept_and_found(shop: Any) -> None:
    at = datetime(2030, 12, 31, 23, 30, tzinfo=UTC)
    Sale.objects.bulk_create([Sale(shop=shop, at=at, price=price) for price in (1, 2, 6)])
    sale = Sale.objects.select_related("shop").get(price=6)
    assert (sale.shop.name, sale.at) == ("Corner", at)
    assert Sale.objects.filter(shop__name__iregex="^C[A-O]r").count() == 3


def test_the_nodes_calculate_with_times_and_numbers(shop: Any) -> None:
    at = datetime(2030, 12, 31, 23, 30, tzinfo=UTC)
    for price in (1, 3):
        Sale.objects.create(shop=shop, at=at, price=price, took=timedelta(minutes=price))
    months = Sale.objects.annotate(month=TruncMonth("at")).values("month").annotate(Count("id"))
    assert [(row["month"].year, row["month"].month, row["id__count"]) for row in months] == [
        (2031, 1, 2)
    ]
    assert Sale.objects.aggregate(a=Avg("price"), s=StdDev("price")) == {"a": 2, "s": 1}
    ended = Sale.objects.annotate(end=F("at") + F("took")).order_by("end").last()
    assert ended.end == at + timedelta(minutes=3)


def test_an_error_takes_back_its_atomic_block_only(shop: Any) -> None:
    with transaction.atomic():
        Shop.objects.create(name="Station")
        with pytest.raises(IntegrityError), transaction.atomic():  # noqa: PT012  one transaction
            Shop.objects.create(name="Market")
            Shop.objects.create(name=shop.name)
    assert set(Shop.objects.values_list("name", flat=True)) == {"Corner", "Station"}


@pytest.mark.parametrize("pattern", [r"(?u)^[A-Z]\w+$", r"(?i)^[a-z]\w+$"])
def test_a_constraint_with_a_flag_has_the_meaning_of_python(
    shop: Any, pattern: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    constraint = models.CheckConstraint(condition=models.Q(name__regex=pattern), name="word")
    monkeypatch.setattr(shop._meta, "constraints", [constraint])
    with connection.schema_editor() as editor:
        editor.add_constraint(Shop, constraint)
    Shop.objects.create(name="Müller")
    with pytest.raises(IntegrityError, match="word"):
        Shop.objects.create(name="Müller & Co")
    assert Shop.objects.filter(name__regex=pattern).count() == 2


def test_foreign_keys_are_checked(shop: Any) -> None:
    with pytest.raises(IntegrityError, match="FOREIGN KEY"), transaction.atomic():
        Sale.objects.create(shop_id=shop.pk + 1, at=datetime.now(UTC), price=1)


def test_the_shell_for_the_database_is_that_of_quorate() -> None:
    arguments, _ = connection.client.settings_to_cmd_args_env(
        {"NAME": "quorate://127.0.0.1:7400/shop"}, ["--csv"]
    )
    assert arguments == ["quorate", "sql", "shop", "--url", "quorate://127.0.0.1:7400", "--csv"]


@pytest.mark.parametrize(
    "settings",
    [
        {"NAME": "quorate://ann:Xy7/Zq8@127.0.0.1:7400/shop"},
        {"NAME": "quorate://127.0.0.1:7400/shop", "USER": "ann", "PASSWORD": "Xy7/Zq8"},
    ],
)
def test_the_shell_gets_the_login_by_its_environment(settings: dict[str, str]) -> None:
    arguments, environment = connection.client.settings_to_cmd_args_env(settings, [])
    assert arguments == ["quorate", "sql", "shop", "--url", "quorate://127.0.0.1:7400"]
    assert (environment["QUORATE_USER"], environment["QUORATE_PASSWORD"]) == ("ann", "Xy7/Zq8")


def test_the_shell_gets_the_files_for_tls_by_its_environment() -> None:
    options = {"tls": TlsConfig("ann.pem", "ann.key", "authority.pem")}
    settings = {"NAME": "quorate://127.0.0.1:7400/shop", "OPTIONS": options}
    assert connection.client.settings_to_cmd_args_env(settings, [])[1] == {
        "QUORATE_TLS_CERTIFICATE": "ann.pem",
        "QUORATE_TLS_KEY": "ann.key",
        "QUORATE_TLS_AUTHORITY": "authority.pem",
    }


def test_the_name_of_a_test_database_is_shown_without_its_password() -> None:
    name = "quorate://ann:Zq8@127.0.0.1:7400/shop"
    assert "Zq8" not in connection.creation._get_database_display_str(2, name)


def test_only_the_project_s_tables_are_listed(shop: Any) -> None:
    assert connection.introspection.table_names() == [Sale._meta.db_table, shop._meta.db_table]


@pytest.mark.slow
def test_tests_run_in_parallel_on_copies_of_the_migrated_database(tmp_path: Path) -> None:
    (tmp_path / "conf.py").write_text(
        "SECRET_KEY = 'x'; INSTALLED_APPS = ['django.contrib.contenttypes']\n"
        "DATABASES = {'default': {'ENGINE': 'quorate.sql.django', 'NAME': 'memory:a/b'}}"
    )
    (tmp_path / "test_some.py").write_text(
        "from django.contrib.contenttypes.models import ContentType\n"
        "from django.test import TestCase\n"
        "class One(TestCase):\n"
        "    def test_it(self): self.assertEqual(ContentType.objects.all().delete()[0], 1)\n"
        "class Two(One): pass"
    )
    command = [sys.executable, "-m", "django", "test", "--settings=conf", "--parallel=2"]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert (done.returncode, "Ran 2 tests" in done.stderr) == (0, True), done.stderr


def test_the_log_of_queries_sends_no_request(monkeypatch: pytest.MonkeyPatch) -> None:
    connection.ensure_connection()
    monkeypatch.setattr(connection.connection, "cursor", None)
    values = ["it's", None, datetime(2030, 1, 31, tzinfo=UTC)]
    logged = connection.ops.last_executed_query(None, "SELECT %s, %s, %s", values)
    assert logged == "SELECT 'it''s', NULL, '2030-01-31 00:00:00+00:00'"


def test_the_functions_of_django_6_exist() -> None:
    with connection.cursor() as cursor:
        cursor.execute(
            "SELECT any_value(n), bit_and(n), bit_or(n), bit_xor(n), length(uuidv4()) "
            "FROM (SELECT NULL AS n UNION ALL VALUES (6), (3))"
        )
        assert cursor.fetchall() == [(6, 2, 7, 5, 32)]


def test_the_version_of_sqlite_costs_no_query_after_connecting() -> None:
    with CaptureQueriesContext(connection) as queries:
        assert connection.get_database_version() >= (3, 53)
    assert queries.captured_queries == []


@pytest.mark.slow
@pytest.mark.usefixtures("shop")
def test_an_atomic_block_is_all_or_nothing_after_an_exception_at_any_point() -> None:
    made = Shop.objects.filter(name__startswith="point ")

    def job(*names: str) -> None:
        with suppress(LookupError), transaction.atomic():
            Shop.objects.bulk_create([Shop(name=f"point {name}") for name in names])
            if "failed" in names:
                raise LookupError

    def scenario(interrupt: Interruption) -> None:
        interrupt(lambda: job("one", "two"))
        job("failed")
        job("later")
        assert not connection.connection.in_transaction
        names = sorted(name.removeprefix("point ") for name in made.values_list("name", flat=True))
        assert names in (["later"], ["later", "one", "two"])
        made.delete()

    at_each_point(scenario, TimeLimit)


@pytest.mark.parametrize("step", ["_start_transaction_under_autocommit", "_rollback"])
@pytest.mark.usefixtures("shop")
def test_an_interrupted_atomic_block_commits_nothing_and_keeps_no_later_write(
    step: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    begin = connection._start_transaction_under_autocommit

    def interrupt() -> None:
        if step != "_rollback":
            begin()
        raise KeyboardInterrupt

    def fail() -> None:
        with transaction.atomic():
            Shop.objects.create(name="failed")
            raise LookupError

    with monkeypatch.context() as patch:
        patch.setattr(connection, step, interrupt)
        with pytest.raises(KeyboardInterrupt):
            fail()
    Shop.objects.create(name="later")
    connection.close()
    names = Shop.objects.filter(name__in=["failed", "later"]).values_list("name", flat=True)
    assert list(names) == ["later"]
