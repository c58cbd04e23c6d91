"""The files and commands of docs/how-to/tasks.md, on a PostgreSQL."""

from __future__ import annotations

import os
import shlex
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from urllib.parse import urlsplit
from uuid import uuid4

import psycopg
import pytest
from tests.documents.blocks import block_with, blocks_of
from tests.waiting import until

pytestmark = [pytest.mark.peer, pytest.mark.system]
PAGE = "docs/how-to/tasks.md"
MANAGE = """
import os, sys
from django.core.management import execute_from_command_line
os.environ.setdefault("DJANGO_SETTINGS_MODULE", "settings")
execute_from_command_line(sys.argv)
"""
SETTINGS = """
SECRET_KEY, USE_TZ, TIME_ZONE, INSTALLED_APPS = "x", True, "Asia/Tokyo", ["store"]
DATABASES = {{"default": {{"ENGINE": "django.db.backends.postgresql", "NAME": "{0.path}"[1:],
    "USER": "{0.username}", "HOST": "{0.hostname}", "PORT": {0.port}}}}}
"""


class Project:
    """A directory with the guide's files, and a database of its own."""

    def __init__(self, directory: Path, url: str) -> None:
        self.directory, self.url = directory, url
        self.environment = {k: v for k, v in os.environ.items() if k != "QUORATE_URL"}
        self.environment["PATH"] = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
        (directory / "store").mkdir()
        (directory / "store/__init__.py").touch()
        (directory / "manage.py").write_text(MANAGE)
        (directory / "settings.py").write_text(SETTINGS.format(urlsplit(url)))
        for block in blocks_of(PAGE):
            if block.language == "python":
                with (directory / block.code.split()[1]).open("a") as file:
                    file.write(block.code)

    def run(self, line: str) -> str:
        done = subprocess.run(
            shlex.split(line, comments=True),
            cwd=self.directory,
            env=self.environment,
            capture_output=True,
            text=True,
            timeout=120,
            check=False,
        )
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    @contextmanager
    def running(self, line: str) -> Iterator[None]:
        with subprocess.Popen(
            shlex.split(line), cwd=self.directory, env=self.environment
        ) as worker:
            try:
                yield
            finally:
                worker.terminate()
        assert worker.returncode == 0


@pytest.fixture
def project(tmp_path: Path, shared_servers) -> Project:
    server, name = f"postgresql://{shared_servers.postgresql()}", f"guide_{uuid4().hex}"
    with psycopg.connect(server, autocommit=True) as connection:
        connection.execute(f"CREATE DATABASE {name}")
    return Project(tmp_path, f"{server.rpartition('/')[0]}/{name}")


def test_a_plain_program(project: Project) -> None:
    project.environment["QUORATE_URL"] = project.url
    with project.running(block_with(PAGE, "quorate worker shop").code):
        assert project.run("python order.py") == "sent the receipt for order 7\n"
        started = project.run("python checkout.py").strip()
        until(lambda: started in project.run("quorate task list --state succeeded"))
        queues, failed, schedules = map(
            project.run, block_with(PAGE, "task queues").code.splitlines()
        )
    assert ("mail" in queues, "send_receipt" in failed) == (True, False)
    assert "shop.nightly_report" in schedules
    assert "1 passed" in project.run("python -m pytest -p no:cacheprovider test_shop.py")


IN_DJANGO = """
import time, django
django.setup()
from django.db import transaction
from store.tasks import checkout, send_receipt

with transaction.atomic():
    lost = checkout(1)
    assert send_receipt.get_result(lost.id).status == "READY"
    transaction.set_rollback(True)
result = checkout(2)
tasks = send_receipt.get_backend().client.tasks
while not result.is_finished:
    time.sleep(0.05)
    result.refresh()
print(result.return_value, result.args, result.attempts, len(tasks.find()))
(schedule,), (_, mail) = tasks.schedules(), tasks.queues()
print(schedule.name, schedule.zone, mail.concurrency)
"""


def test_a_project_of_django(project: Project) -> None:
    migrate, work = block_with(PAGE, "manage.py migrate").code.splitlines()
    project.run(migrate)
    (project.directory / "script.py").write_text(IN_DJANGO)
    with project.running(work):
        printed = project.run("env DJANGO_SETTINGS_MODULE=settings python script.py")
    assert printed == "sent the receipt for order 2 [2] 1 1\nweekly Asia/Tokyo 5\n"


def test_the_backend_keeps_the_contract_of_django(tmp_path: Path) -> None:
    tests = Path(__file__).with_name("django_project")
    line = [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", "-c", os.devnull]
    line += ["--rootdir", str(tests), "--confcutdir", str(tests), str(tests / "scenarios.py")]
    done = subprocess.run(line, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
