"""The pytest fixtures `quorate_simulation`, `quorate_url` and `quorate_tasks`.

Put `pytest_plugins = ["quorate.testing.plugin"]` into a `conftest.py`, then write:

    def test_the_counter(quorate_simulation):
        quorate_simulation(count, count)

`pytest --quorate-seeds 0-999` runs more seeds, for example every night; `--quorate-seeds 42`
repeats one that failed.

`quorate_url` gives each test an empty store: in memory, or with
`pytest --quorate-url postgresql://localhost/test` in a schema of its own. With
`--quorate-files s3://bucket/tests`, the bytes of its files are there until the test ends.

`quorate_tasks` runs the background tasks of that store when the test calls `run()` or
`advance(seconds)`.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import AsyncIterator, Coroutine, Iterable, Iterator, Sequence
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING, Any, Final, cast
from uuid import uuid4

import pytest

from quorate.client.async_client import AsyncClient
from quorate.client.engine_table import POSTGRESQL, open_objects
from quorate.client.event_stream import TIMEOUT_SECONDS
from quorate.engines.objects.address import parse_files_address
from quorate.engines.objects.port import ObjectStore
from quorate.errors import QuorateError
from quorate.store.credentials import without_password
from quorate.testing import ALL, OVERTIME_SECONDS, FaultKind, Result, Service, simulate
from quorate.testing.tasks import TaskRunner, task_runner

if TYPE_CHECKING:  # it needs psycopg
    from quorate.engines.postgresql import PostgreSqlStore

DEFAULT_SEEDS: Final = "0-9"


class Simulation:
    """Runs services against a simulated cluster, once for each seed of `--quorate-seeds`."""

    def __init__(self, seeds: Sequence[int]) -> None:
        self.seeds: Sequence[int] = seeds

    def __call__(
        self,
        *services: Service,
        nodes: int = 3,
        seconds: float = 30.0,
        faults: tuple[FaultKind, ...] = ALL,
        background: Iterable[Service] = (),
        overtime: float = OVERTIME_SECONDS,
    ) -> list[Result]:
        """Run services as `simulate` does, and return the result of each seed.

        Raises SimulationFailed, which names the seed.
        """
        return simulate(
            *services,
            seeds=self.seeds,
            nodes=nodes,
            seconds=seconds,
            faults=faults,
            background=background,
            overtime=overtime,
        )


def pytest_addoption(parser: pytest.Parser) -> None:
    """Add the options `--quorate-seeds`, `--quorate-url` and `--quorate-files`."""
    parser.getgroup("quorate").addoption(
        "--quorate-files",
        default="",
        metavar="URL",
        help="where the stores of quorate_url keep file contents: s3://..., hdfs://... or "
        "file:PATH (default: in the store, or for postgresql:// in a temporary directory)",
    )
    parser.getgroup("quorate").addoption(
        "--quorate-url",
        default="memory:",
        metavar="URL",
        help="where quorate_url creates its stores: memory: (default), file: or postgresql://...",
    )
    parser.getgroup("quorate").addoption(
        "--quorate-seeds",
        default=DEFAULT_SEEDS,
        metavar="A-B",
        help=f"seeds that quorate_simulation runs: one, or first-last (default {DEFAULT_SEEDS})",
    )


@pytest.fixture
def quorate_simulation(pytestconfig: pytest.Config) -> Simulation:
    """Runs your services against a simulated cluster with faults; the same seed repeats a run."""
    text = str(pytestconfig.getoption("--quorate-seeds"))
    first, _, last = text.partition("-")
    try:
        return Simulation(range(int(first), int(last or first) + 1))
    except ValueError:
        raise pytest.UsageError(
            f"--quorate-seeds {text}: expected a seed, or a range such as {DEFAULT_SEEDS}"
        ) from None


@pytest.fixture
def quorate_url(
    pytestconfig: pytest.Config,
    tmp_path_factory: pytest.TempPathFactory,
    monkeypatch: pytest.MonkeyPatch,
) -> Iterator[str]:
    """The URL of an empty store for this test alone, which is also in QUORATE_URL meanwhile.

    QUORATE_FILES is set to match, and QUORATE_STREAMS and QUORATE_MAPS are removed: they may name
    real data.
    """
    __tracebackhide__ = True  # pytest would show the URL with its password
    given, name = str(pytestconfig.getoption("--quorate-url")), f"quorate_test_{uuid4().hex}"
    if given == "memory:":
        url = f"memory:{name}"
    elif given == "file:":
        url = f"file:{tmp_path_factory.mktemp('quorate')}"
    elif re.match(POSTGRESQL, given):
        url = f"{given}{'&' if '?' in given else '?'}schema={name}"  # the last one counts
    else:
        pytest.fail("--quorate-url takes memory:, file: or a postgresql:// URL", pytrace=False)
    monkeypatch.setenv("QUORATE_URL", url)
    place, files = str(pytestconfig.getoption("--quorate-files")), ""
    if place:
        path, mark, options = place.partition("?")
        files = f"{path.rstrip('/')}/{name}{mark}{options}"
        _run(_make_directory(place, name), "--quorate-files can't be used")
    elif url.startswith("postgres"):
        files = f"file:{tmp_path_factory.mktemp('quorate-files')}"
    monkeypatch.setenv("QUORATE_FILES", files)
    monkeypatch.delenv("QUORATE_STREAMS", raising=False)
    monkeypatch.delenv("QUORATE_MAPS", raising=False)
    yield _Url(url)
    try:
        if place:
            _run(_delete_directory(place, name), f"the files of {name} were not deleted")
    finally:
        if url.startswith("postgres"):
            _run(_drop_schema(url), f"the schema {name} was not dropped")


@pytest.fixture
def quorate_tasks(quorate_url: str) -> Iterator[TaskRunner]:
    """Runs the tasks that the test has started, in the test's own thread, and skips time."""
    with task_runner(quorate_url) as runner:
        yield runner


def _run(work: Coroutine[Any, Any, None], what_failed: str) -> None:
    __tracebackhide__ = True
    try:
        asyncio.run(work)
    except QuorateError as error:
        failure = f"{what_failed}: {error}"
    else:
        return
    pytest.fail(failure, pytrace=False)


class _Url(str):
    """A URL that pytest shows without its password."""

    __slots__ = ()

    def __repr__(self) -> str:
        return repr(without_password(str(self)))


async def _drop_schema(url: str) -> None:
    async with AsyncClient(url) as client:
        await cast("PostgreSqlStore", client.store).drop()


async def _make_directory(url: str, name: str) -> None:
    async with _opened(url) as place:
        await place.put(f"{name}/test", b"")


async def _delete_directory(url: str, name: str) -> None:
    async with _opened(url) as place:
        await place.delete([each async for page in place.names(name) for each in page])


@asynccontextmanager
async def _opened(url: str) -> AsyncIterator[ObjectStore]:
    place = open_objects(parse_files_address(url), TIMEOUT_SECONDS)
    try:
        yield place
    finally:
        await place.close()
