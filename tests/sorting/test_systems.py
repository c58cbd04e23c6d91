"""Dask, Ray and Spark give the same result as this machine, byte for byte."""

from __future__ import annotations

import asyncio
import os
import shutil
import signal
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

import quorate
from quorate.errors import SortFailed
from quorate.sorting import Records, check_sorted, generate_records

from . import engine_cases
from .inline import left_beside
from .local_ray import environment_of_ray

pytestmark = [pytest.mark.heavy, pytest.mark.filterwarnings("default")]
RECORDS = 1_000_000


@contextmanager
def running_dask() -> Iterator[str]:
    distributed = pytest.importorskip("distributed")
    with distributed.LocalCluster(
        n_workers=2, threads_per_worker=1, dashboard_address=None
    ) as cluster:
        yield f"dask://{cluster.scheduler_address.removeprefix('tcp://')}"


@contextmanager
def running_ray() -> Iterator[str]:
    with tempfile.TemporaryDirectory() as home, pytest.MonkeyPatch.context() as patched:
        for name, value in environment_of_ray(Path(home)).items():
            patched.setenv(name, value)
        ray = pytest.importorskip("ray")
        ray.init(num_cpus=2, include_dashboard=False, log_to_driver=False)
        try:
            yield "ray"
        finally:
            ray.shutdown()


@contextmanager
def running_spark() -> Iterator[str]:
    sql = pytest.importorskip("pyspark.sql")
    if shutil.which("java") is None:
        pytest.skip("Spark needs Java: apt-get install default-jre-headless")
    with pytest.MonkeyPatch.context() as patched:
        patched.setenv("PYSPARK_PYTHON", sys.executable)
        patched.setenv("SPARK_LOCAL_IP", "127.0.0.1")
        session = sql.SparkSession.builder.master("local[2]").getOrCreate()
        gateway = session.sparkContext._gateway
        try:
            yield "spark"
        finally:
            session.stop()
            # PySpark keeps its JVM for the next session. It ends when its input is closed.
            gateway.shutdown()
            gateway.proc.communicate()
            type(session.sparkContext)._gateway = None


SYSTEMS = {"dask": running_dask, "ray": running_ray, "spark": running_spark}


@pytest.fixture(scope="module", params=SYSTEMS)
def engine(request: pytest.FixtureRequest) -> Iterator[str]:
    with SYSTEMS[request.param]() as url:
        yield url


@pytest.mark.parametrize("name", engine_cases.FORMATS)
def test_a_system_sorts_like_one_machine(engine: str, tmp_path: Path, name: str) -> None:
    engine_cases.assert_sorts_as_local(engine, name, tmp_path, unique=False)


def test_errors_of_workers_are_reported(engine: str, tmp_path: Path) -> None:
    generate_records(tmp_path / "in", RECORDS)

    def told(phase: str, done: int, _total: int) -> None:
        if phase == "runs" and not done:
            (tmp_path / "in").unlink()

    with pytest.raises(SortFailed, match="No such file"):
        quorate.sort(
            tmp_path / "in", tmp_path / "out", format=Records(), engine=engine, on_progress=told
        )
    assert not list(tmp_path.iterdir())


def test_an_existing_session_is_not_closed(engine: str, tmp_path: Path) -> None:
    (tmp_path / "in").write_text("pear\nfig\n")
    for output in (tmp_path / "one", tmp_path / "two"):
        asyncio.run(quorate.sort_async(tmp_path / "in", output, engine=engine))
        assert output.read_text() == "fig\npear\n"


def test_a_dead_dask_worker_is_replaced(tmp_path: Path) -> None:
    distributed = pytest.importorskip("distributed")
    generate_records(tmp_path / "in", RECORDS)
    output = tmp_path / "out"
    killed: list[int] = []
    with running_dask() as url, distributed.Client(url.replace("dask", "tcp")) as client:

        def told(phase: str, _done: int, _total: int) -> None:
            if phase == "buckets" and not killed:
                killed.extend(client.run(os.getpid).values())
                os.kill(killed[0], signal.SIGKILL)

        quorate.sort(tmp_path / "in", output, format=Records(), engine=url, on_progress=told)
    assert check_sorted(output, format=Records()).rows == RECORDS
    assert check_sorted(output, format=Records()).fine
    assert not left_beside(output)
