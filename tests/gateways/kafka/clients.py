"""Runs five clients of Kafka as producers and consumers, each in a process."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import IO, Any, Final

import pytest

HERE: Final = Path(__file__).parent
MODULES: Final = Path(sys.prefix, "node_modules")
CLIENTS: Final = ("confluent-kafka", "kafka-python", "aiokafka", "kcat", "kafkajs")
SECONDS: Final = 200
SHOWN_BYTES: Final = 6_000


class ClientProcess(subprocess.Popen):
    """A client, whose errors go to a file."""

    def __init__(self, name: str, command: list[str], errors: IO[bytes], **options: Any) -> None:
        super().__init__(command, bufsize=0, stdin=subprocess.PIPE, stderr=errors, **options)
        self._name, self._errors = name, errors.fileno()

    def report(self) -> str:
        """Return which client this is, its exit status, and the end of its errors."""
        start = max(os.fstat(self._errors).st_size - SHOWN_BYTES, 0)
        errors = os.pread(self._errors, SHOWN_BYTES, start).decode(errors="replace")
        return f"the {self._name}, with exit status {self.poll()}, wrote:\n{errors}"


def is_installed(client: str) -> bool:
    if client == "kafkajs":
        return (MODULES / "kafkajs").is_dir() and bool(shutil.which("node"))
    return client != "kcat" or bool(shutil.which("kcat"))


def _kcat(job: dict[str, Any]) -> list[str]:
    settings = {"reconnect.backoff.max.ms": "500"}
    if "user" in job:
        settings |= {"security.protocol": "SASL_SSL", "ssl.ca.location": job["authority"]}
        settings |= {"sasl.mechanism": "PLAIN", "sasl.username": job["user"]}
        settings |= {
            "sasl.password": job["password"],
            "ssl.endpoint.identification.algorithm": "none",
        }
    if "group" in job:
        settings |= {"auto.offset.reset": "earliest", "session.timeout.ms": "120000"}
        mode = ["-u", "-f", "%p %o %s\n", "-G", job["group"], job["topic"]]
    else:
        settings |= {"enable.idempotence": "true"}
        settings |= {"transactional.id": job["topic"]} if "transaction" in job else {}
        mode = ["-P", "-t", job["topic"], "-z", job["compression"]]
    options = [f"-X{key}={value}" for key, value in settings.items()]
    return ["kcat", "-E", "-m", "60", "-b", job["servers"], *options, *mode]


@contextmanager
def running(client: str, output: Path | None = None, **job: Any) -> Iterator[ClientProcess]:
    """Run a client. With a `group` it consumes into `output`, and else produces its input."""
    if not is_installed(client):
        pytest.skip(f"no {client} here: make peers installs it")
    job = {"compression": "none", **job}
    command = [sys.executable, str(HERE / "python_client.py"), client, json.dumps(job)]
    if client == "kcat":
        command = _kcat(job)
    elif client == "kafkajs":
        command = ["node", str(HERE / "kafkajs_client.cjs"), json.dumps(job)]
    environment = {**os.environ, "NODE_PATH": str(MODULES)}
    name = f"{'consumer' if 'group' in job else 'producer'} on {client}"
    with (
        tempfile.TemporaryFile() as errors,
        (output or Path(os.devnull)).open("wb") as file,
        ClientProcess(name, command, errors, stdout=file, env=environment) as process,
    ):
        try:
            yield process
        finally:
            sys.stderr.write(process.report())  # pytest shows it if the test fails
            process.kill()


def produce(client: str, values: Iterable[str], **job: Any) -> None:
    with running(client, **job) as process:
        process.communicate("".join(f"{each}\n" for each in values).encode(), SECONDS)
        assert process.returncode == 0


def consumed(output: Path) -> dict[tuple[int, int], str]:
    """Return the value at each partition and offset. One that came twice must be the same."""
    found: dict[tuple[int, int], str] = {}
    for line in output.read_text().split("\n")[:-1]:
        if line != "assigned":
            partition, offset, value = line.split(" ", 2)
            assert found.setdefault((int(partition), int(offset)), value) == value
    return found
