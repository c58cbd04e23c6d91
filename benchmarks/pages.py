"""Measure Django pages of 20 point reads beside a writer, with and without a local replica."""

from __future__ import annotations

import asyncio
import io
import logging
import multiprocessing
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from multiprocessing.connection import Connection
from pathlib import Path
from random import Random
from statistics import quantiles
from typing import Any, Final, NamedTuple

from benchmarks import report, warm_up
from benchmarks.database.peers import ACCOUNTS, POSTGRES, Peer, PostgreSql, Quorate

READS: Final = 20
WRITES_PER_SECOND: Final = 100
GOAL: Final = 1.5
VIEWS: Final = {"cursor": "cursor", "orm": "ORM"}
WAYS: Final = {"replica": "local replica", "leader": "no replica"}
METHOD: Final = (
    "Pages per second from one Django worker with a persistent connection. A page reads {} rows by "
    "their keys, while another process updates {} of them a second. Both databases have three "
    "nodes."
)
urlpatterns: list[Any] = []
"""Django finds the views here."""


class Round(NamedTuple):
    """What one measurement has found."""

    rate: float
    seconds: list[float]
    """How long each page took."""
    cpu_seconds: float
    """The worker's, for one page."""


class Site:
    """A process with a Django site, as a worker of gunicorn is. It serves one request at a time."""

    def __init__(self, database: dict[str, Any], work: Callable[..., None], *more: object) -> None:
        context = multiprocessing.get_context("spawn")
        self._pipe, theirs = context.Pipe()
        self._process = context.Process(target=work, args=(theirs, database, *more), daemon=True)
        self._process.start()
        theirs.close()

    def begin(self, view: str, seconds: float) -> None:
        """Let it work for this long."""
        self._pipe.send((view, seconds))

    def result(self) -> Round:
        """Wait for the end of that."""
        return Round(*self._pipe.recv())

    def close(self) -> None:
        """End the process."""
        self._pipe.close()
        self._process.join(30)
        self._process.kill()


def main() -> int:
    """Parse the command line and run."""
    parser = report.new_parser("pages", __doc__)
    parser.add_argument("--rounds", type=int, default=7)
    parser.add_argument("--seconds", type=float, default=1.0, help="for each measurement")
    parser.add_argument("--writes", type=int, default=WRITES_PER_SECOND, help="per second")
    options = parser.parse_args()
    logging.disable(logging.CRITICAL)
    with tempfile.TemporaryDirectory(prefix="pages-", ignore_cleanup_errors=True) as directory:
        rounds = measure(Path(directory), options.rounds, options.seconds, options.writes)
    return report.publish([table(rounds, options.writes)], options.output)


def measure(
    directory: Path, rounds: int, seconds: float, writes: int
) -> dict[tuple[str, str], list[Round]]:
    """Start the databases, and measure each site and view in turn."""
    found: dict[tuple[str, str], list[Round]] = {}
    with ExitStack() as stack:
        pairs = {}
        for name, database in stack.enter_context(_databases(directory)).items():
            pairs[name] = Site(database, _serve), Site(database, _write, writes)
            for each in pairs[name]:
                stack.callback(each.close)

        def run(name: str, view: str, seconds: float) -> Round:
            for each in pairs[name]:
                each.begin(view, seconds)
            pages, _ = (each.result() for each in pairs[name])
            return pages

        def one_pass(name: str) -> list[float]:
            return [run(name, view, warm_up.ROW_SECONDS).rate for view in VIEWS]

        cases = [(name, view) for view in VIEWS for name in pairs]
        for name in pairs:
            warm_up.run_blocking(name, partial(one_pass, name))
        for number in range(rounds):
            for case in cases[::-1] if number % 2 else cases:
                warm_up.until_idle_blocking()
                found.setdefault(case, []).append(run(*case, seconds))
    return found


@contextmanager
def _databases(directory: Path) -> Iterator[dict[str, dict[str, Any]]]:
    """Run the databases, and give Django's settings for each way to use them."""
    directory.chmod(0o755)  # PostgreSQL runs as a user of its own
    with asyncio.Runner() as runner, ExitStack() as stack:

        def start(peer: Peer) -> str:
            stack.callback(lambda: runner.run(peer.close()))
            runner.run(peer.open())
            return runner.run(peer.prepare("ANALYZE"))

        url = start(Quorate(directory / "quorate"))
        ours = {"ENGINE": "quorate.sql.django", "NAME": f"{url}/bench"}
        databases = {"replica": {**ours, "OPTIONS": {"local_replica": True}}, "leader": ours}
        if POSTGRES:
            databases["postgresql"] = {
                "ENGINE": "django.db.backends.postgresql",
                "NAME": "postgres",
                "USER": "postgres",
                "HOST": "127.0.0.1",
                "PORT": start(PostgreSql(directory / "postgresql")),
            }
        yield databases


def _set_up(database: dict[str, Any]) -> None:
    import django
    from django.conf import settings

    settings.configure(
        DATABASES={"default": {**database, "CONN_MAX_AGE": None}},
        MIDDLEWARE=["quorate.sql.django.middleware.ReadScopeMiddleware"] * ("OPTIONS" in database),
        ROOT_URLCONF=__name__,
        ALLOWED_HOSTS=["*"],
    )
    django.setup()


def _orders(pipe: Connection) -> Iterator[tuple[str, float]]:
    """Give each view that is asked for, with the time at which to stop."""
    while True:
        try:
            view, seconds = pipe.recv()
        except EOFError:
            return
        yield view, time.perf_counter() + seconds


def _application() -> Any:
    """Return the WSGI application. Both views read the same rows."""
    from django.core.handlers.wsgi import WSGIHandler
    from django.db import connection, models
    from django.http import HttpResponse
    from django.urls import path

    class Account(models.Model):  # noqa: DJ008  never shown
        id = models.IntegerField(primary_key=True)
        balance = models.IntegerField()

        class Meta:
            app_label, db_table = "pages", "account"

    keys = Random(0)

    def orm(_: object) -> Any:
        found = [Account.objects.get(id=keys.randrange(ACCOUNTS)) for _ in range(READS)]
        return HttpResponse(str(sum(each.balance for each in found)))

    def cursor(_: object) -> Any:
        total = 0
        for _ in range(READS):
            with connection.cursor() as each:
                key = keys.randrange(ACCOUNTS)
                each.execute("SELECT id, balance FROM account WHERE id = %s", [key])
                total += each.fetchone()[1]
        return HttpResponse(str(total))

    urlpatterns[:] = path("orm", orm), path("cursor", cursor)
    return WSGIHandler()


def _serve(pipe: Connection, database: dict[str, Any]) -> None:
    _set_up(database)
    application = _application()
    for view, until in _orders(pipe):
        request = {"REQUEST_METHOD": "GET", "PATH_INFO": f"/{view}", "wsgi.input": io.BytesIO()}
        request |= {"SERVER_NAME": "127.0.0.1", "SERVER_PORT": "80", "wsgi.url_scheme": "http"}
        seconds, cpu = [], time.process_time()
        while (begin := time.perf_counter()) < until:
            response = application(dict(request), lambda *_: None)
            response.close()
            seconds.append(time.perf_counter() - begin)
            assert response.status_code == 200, response.content
        cpu = time.process_time() - cpu
        pipe.send((len(seconds) / sum(seconds), seconds, cpu / len(seconds)))


def _write(pipe: Connection, database: dict[str, Any], rate: int) -> None:
    """Update the rows that the pages read, at the same rate in each database."""
    _set_up(database)
    from django.db import connection

    keys = Random(1)
    for _, until in _orders(pipe):
        due = time.perf_counter()
        while rate and time.perf_counter() < until:
            with connection.cursor() as cursor:
                key = keys.randrange(ACCOUNTS)
                cursor.execute("UPDATE account SET balance = balance + 1 WHERE id = %s", [key])
            due += 1 / rate
            time.sleep(max(due - time.perf_counter(), 0))
        pipe.send((rate, [], 0.0))


def table(rounds: dict[tuple[str, str], list[Round]], writes: int) -> report.Table:
    """Return a row for each view and way to read, beside PostgreSQL in the same rounds."""
    samples: report.Samples = {report.OURS: {}, "postgresql": {}}
    metrics = []
    for way, how in WAYS.items():
        for view, what in VIEWS.items():
            label = f"{what}, {how}"
            slowest, cpu = f"{label}: 99th percentile (ms)", f"{label}: worker's CPU (ms)"
            goal = GOAL if way == "replica" else None
            metrics.append(report.Metric(label, label, higher=True, floor=goal))
            metrics += [report.Metric(each, each, higher=False) for each in (slowest, cpu)]
            for peer, name in ((report.OURS, way), ("postgresql", "postgresql")):
                if found := rounds.get((name, view)):
                    seconds = [each for one in found for each in one.seconds]
                    samples[peer][label] = [one.rate for one in found]
                    samples[peer][slowest] = [
                        quantiles(seconds, n=100, method="inclusive")[-1] * 1000
                    ]
                    samples[peer][cpu] = [one.cpu_seconds * 1000 for one in found]
    return report.table("Django pages", METHOD.format(READS, writes), samples, metrics)


if __name__ == "__main__":
    sys.exit(main())
