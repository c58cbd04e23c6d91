"""The guide for frameworks works as it is written, with the real programs."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

import pytest
from tests.fetching import fetch
from tests.shared_servers import SharedServers
from tests.waiting import until

from quorate.local_cluster import free_ports

pytestmark = [pytest.mark.system, pytest.mark.slow]
GUIDES = Path(__file__).parents[2] / "docs/how-to"
PROGRAMS = Path(sys.executable).parent


def blocks(page: str, language: str) -> list[str]:
    return re.findall(rf"```{language}\n(.*?)```", (GUIDES / page).read_text(), re.DOTALL)


@pytest.fixture
def files(tmp_path: Path) -> Path:
    """The directory with the guide's files, each under the name in its first line."""
    for code in blocks("frameworks.md", "python"):
        (tmp_path / code.splitlines()[0].removeprefix("# ")).write_text(code)
    return tmp_path


@contextmanager
def running(command: list[str], directory: Path, **variables: str) -> Iterator[None]:
    log = directory / "log"
    with log.open("wb") as written:
        process = subprocess.Popen(
            [str(PROGRAMS / command[0]), *command[1:]],
            cwd=directory,
            env={**os.environ, **variables},
            stdout=written,
            stderr=written,
        )
    try:
        yield
    except BaseException as error:
        error.add_note(log.read_text())
        raise
    finally:
        process.terminate()
        process.wait(30)


def answer(url: str, method: str = "GET") -> bytes:
    return fetch(url, method, seconds=30)


def answers(url: str) -> bool:
    try:
        answer(url)
    except OSError as error:
        return getattr(error, "code", None) is not None
    return True


def test_fastapi_sells_each_ticket_once(files: Path, shared_servers: SharedServers) -> None:
    (port,) = free_ports(1)
    url = f"http://127.0.0.1:{port}"
    command = ["uvicorn", "shop:app", "--workers", "2", "--port", str(port)]
    with running(command, files, QUORATE_URL=shared_servers.cluster()):
        until(lambda: answers(url))
        with ThreadPoolExecutor(8) as pool:
            sold = list(pool.map(lambda _: answer(f"{url}/tickets/hamlet", "POST"), range(16)))
    assert sorted(sold) == sorted(b'{"ticket":%d}' % number for number in range(1, 17))


def test_gunicorn_workers_have_a_client_each(files: Path, shared_servers: SharedServers) -> None:
    (port,) = free_ports(1)
    url = f"http://127.0.0.1:{port}"
    command = ["gunicorn", "web:app", "--workers", "2", "--preload", "--bind", f"127.0.0.1:{port}"]
    with running(command, files, QUORATE_URL=shared_servers.cluster()):
        until(lambda: answers(url))
        with ThreadPoolExecutor(4) as pool:
            seen = list(pool.map(lambda _: answer(url), range(12)))
    assert len(set(seen)) == 12


ASKING = """
from tasks import send_invoice
sent = [send_invoice.delay(7) for _ in range(3)]
print(sorted(each.get(timeout=60) for each in sent))
"""


@pytest.mark.soak
@pytest.mark.skipif(not shutil.which("redis-server"), reason="Redis is not here: run `make peers`")
def test_celery_does_the_work_once(files: Path, shared_servers: SharedServers) -> None:
    (port,) = free_ports(1)
    broker = f"redis://127.0.0.1:{port}"
    variables = {
        "QUORATE_URL": shared_servers.cluster(),
        "CELERY_BROKER_URL": broker,
        "CELERY_RESULT_BACKEND": broker,
    }
    redis = subprocess.Popen(
        ["redis-server", "--port", str(port), "--bind", "127.0.0.1", "--save", ""],
        cwd=files,
        stdout=subprocess.DEVNULL,
    )
    try:
        with running(
            ["celery", "--app", "tasks", "worker", "--concurrency", "2"], files, **variables
        ):
            done = subprocess.run(
                [sys.executable, "-c", ASKING],
                cwd=files,
                env={**os.environ, **variables},
                capture_output=True,
                text=True,
                check=False,
            )
        assert done.stdout == "['sent', 'was sent before', 'was sent before']\n", done.stderr
    finally:
        redis.terminate()
        redis.wait()


def test_pytest_needs_no_server(files: Path) -> None:
    done = subprocess.run(
        [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", "test_shop.py"],
        cwd=files,
        capture_output=True,
        text=True,
        check=False,
    )
    assert "1 passed" in done.stdout, done.stdout
