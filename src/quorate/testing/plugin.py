"""The pytest fixtures `quorate_simulation` and `quorate_url`.

Put `pytest_plugins = ["quorate.testing.plugin"]` into a `conftest.py`, then write:

    def test_the_counter(quorate_simulation):
        quorate_simulation(count, count)

`pytest --quorate-seeds 0-999` runs more seeds, for example every night; `--quorate-seeds 42`
repeats one that failed.

`quorate_url` gives each test an empty store: in memory, or with
`pytest --quorate-url postgresql://localhost/test` in a schema of its own.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING, Final, cast
from uuid import uuid4

import pytest

from quorate.client.async_client import AsyncClient
from quorate.client.engine_table import POSTGRESQL
from quorate.errors import QuorateError
from quorate.store.credentials import without_password
from quorate.testing import ALL, FaultKind, Result, Service, simulate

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
    ) -> list[Result]:
        """Run services and return the result of each seed.

        Raises SimulationFailed, which names the seed.
        """
        return simulate(*services, seeds=self.seeds, nodes=nodes, seconds=seconds, faults=faults)


def pytest_addoption(parser: pytest.Parser) -> None:
    """Add the options `--quorate-seeds` and `--quorate-url`."""
    parser.getgroup("quorate").addoption(
        "--quorate-url",
        default="memory:",
        metavar="URL",
        help="where quorate_url makes its stores: memory: (default), file: or postgresql://...",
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
    """The URL of an empty store for this test alone, which is also in QUORATE_URL meanwhile."""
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
    yield _Url(url)
    if url.startswith("postgres"):
        try:
            asyncio.run(_drop_schema(url))
        except QuorateError as error:
            failure = f"the schema {name} was not dropped: {error}"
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
