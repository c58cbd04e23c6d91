"""PostgreSQL, as the peers and the measured databases need it."""

from __future__ import annotations

import shutil
import subprocess
import time
from pathlib import Path

from quorate.local_cluster import free_ports

PROGRAMS = sorted(Path("/usr/lib/postgresql").glob("*/bin"))
CONNECTIONS = 300


class PostgreSql:
    """One server with databases `one` and `two`, which syncs each commit."""

    def __init__(self, directory: Path, *, prepares: bool = True) -> None:
        directory.mkdir(parents=True)
        shutil.chown(directory, "postgres", "postgres")
        self._directory = directory
        (self._port,) = free_ports(1)
        data = str(directory / "data")
        self._run("initdb", "-D", data, "-U", "postgres", "-A", "trust", "-E", "UTF8", "--locale=C")
        settings = {
            "listen_addresses": "127.0.0.1",
            "unix_socket_directories": "",
            "max_connections": str(CONNECTIONS),
            "max_prepared_transactions": str(CONNECTIONS if prepares else 0),
        }
        self._process = subprocess.Popen(
            [
                *(str(PROGRAMS[-1] / "postgres"), "-D", data, "-p", str(self._port)),
                *(part for name, value in settings.items() for part in ("-c", f"{name}={value}")),
            ],
            user="postgres",
            group="postgres",
            extra_groups=[],
            stderr=subprocess.DEVNULL,
        )
        where = ("-h", "127.0.0.1", "-p", str(self._port))
        while subprocess.run([PROGRAMS[-1] / "pg_isready", "-q", *where], check=False).returncode:
            time.sleep(0.1)
        for name in ("one", "two"):
            self._run("createdb", *where, "-U", "postgres", name)

    @property
    def pid(self) -> int:
        return self._process.pid

    def address(self, database: str) -> str:
        """What follows the driver in a database's URL."""
        return f"postgres@127.0.0.1:{self._port}/{database}"

    def close(self) -> None:
        self._process.terminate()
        self._process.wait()

    def _run(self, program: str, *arguments: str) -> None:
        subprocess.run(
            [PROGRAMS[-1] / program, *arguments],
            user="postgres",
            group="postgres",
            extra_groups=[],
            cwd=self._directory,
            check=True,
            stdout=subprocess.DEVNULL,
        )
