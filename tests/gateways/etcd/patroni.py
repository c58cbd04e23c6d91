"""PostgreSQL under Patroni, as its users install it: Debian's servers, PyPI's Patroni.

PostgreSQL refuses to run as root, so that root's tests run it as the user `postgres`.
"""

from __future__ import annotations

import contextlib
import json
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any, Final

from tests.fetching import fetch

from quorate.local_cluster import free_ports

VERSION: Final = "4.1.5"
HOW_TO_GET: Final = "PostgreSQL is not installed: run `make peers`"
KEYS: Final = "/service/"
"""Where Patroni keeps what it keeps."""
USER: Final = "postgres" if os.geteuid() == 0 else None
PATIENCE: Final = 20.0
PATIENCE_SECONDS: Final = 240.0
LOGINS: Final = {"etcd3": "username: patroni\n  password: secret", "zookeeper": ""}
"""By the name that Patroni has for a kind of store."""
CONFIGURATION: Final = """\
scope: shop
name: {name}
restapi:
  listen: 127.0.0.1:{rest}
  connect_address: 127.0.0.1:{rest}
{store}:
  hosts: [{hosts}]
  {login}
bootstrap:
  dcs:
    ttl: 20
    loop_wait: 2
    retry_timeout: 5
    postgresql:
      use_pg_rewind: true
  initdb: [data-checksums, {{encoding: UTF8}}, {{locale: C}}]
postgresql:
  listen: 127.0.0.1:{port}
  connect_address: 127.0.0.1:{port}
  data_dir: {home}/data
  bin_dir: {binaries}
  pgpass: {home}/pgpass
  authentication:
    superuser: {{username: postgres, password: secret}}
    replication: {{username: replicator, password: secret}}
  parameters:
    unix_socket_directories: {home}
    # In files of its directory. In /dev/shm it would stay after a kill.
    dynamic_shared_memory_type: mmap
  pg_hba:
    - host all all 127.0.0.1/32 md5
    - host replication replicator 127.0.0.1/32 md5
"""


def binaries() -> Path | None:
    """Return where PostgreSQL's newest programs are; None when it is not installed."""
    found = Path("/usr/lib/postgresql").glob("*/bin/postgres")
    return max(
        (each.parent for each in found), key=lambda each: int(each.parent.name), default=None
    )


@contextlib.contextmanager
def place(store: str = "etcd3") -> Iterator[Path]:
    """A directory that PostgreSQL's user may write to, with Patroni in `environment`."""
    # pytest's own directories are closed to everybody else.
    home = Path(tempfile.mkdtemp(prefix="patroni-"))
    try:
        _own(home)
        environment = home / "environment"
        _run(_python(), "-m", "venv", "--without-pip", str(environment))
        _run(
            *(sys.executable, "-m", "pip", "--python", str(environment / "bin/python"), "install"),
            *("--quiet", f"patroni[{store}]=={VERSION}", "psycopg2-binary"),
        )
        yield home
    finally:
        shutil.rmtree(home)


class Member:
    """One server of PostgreSQL, and the Patroni that looks after it."""

    def __init__(self, place: Path, name: str, hosts: Sequence[str], store: str = "etcd3") -> None:
        found = binaries()
        assert found is not None
        self.name = name
        self._home = place / name
        self._home.mkdir()
        self._patroni = place / "environment/bin/patroni"
        self._binaries = found
        self._port, self._rest = free_ports(2)
        configuration = CONFIGURATION.format(
            name=name,
            rest=self._rest,
            port=self._port,
            home=self._home,
            binaries=found,
            hosts=", ".join(hosts),
            store=store,
            login=LOGINS[store],
        )
        (self._home / "patroni.yml").write_text(configuration)
        _own(self._home)
        self._process: subprocess.Popen[bytes] | None = None

    def start(self) -> None:
        """Start Patroni, which starts PostgreSQL."""
        with (self._home / "log").open("ab") as log:
            self._process = subprocess.Popen(
                [str(self._patroni), "patroni.yml"],
                cwd=self._home,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                env={"PATH": os.environ["PATH"], "LC_ALL": "C.UTF-8"},
                user=USER,
                group=USER,
                extra_groups=None if USER is None else [],
            )

    def kill(self) -> None:
        """End both as a power cut would."""
        if self._process is not None:
            self._process.kill()
            self._process.wait()
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            lines = (self._home / "data/postmaster.pid").read_text().splitlines()
            os.kill(int(lines[0]), signal.SIGKILL)

    def status(self) -> dict[str, Any]:
        """Return what Patroni says of its server; nothing when it does not answer."""
        try:
            return json.loads(fetch(f"http://127.0.0.1:{self._rest}/patroni", seconds=PATIENCE))
        except OSError:
            return {}

    @property
    def leads(self) -> bool:
        """Whether this is the primary."""
        status = self.status()
        return (status.get("role"), status.get("state")) == ("primary", "running")

    @property
    def follows(self) -> bool:
        """Whether this is a replica to which the primary streams."""
        status = self.status()
        return (status.get("role"), status.get("replication_state")) == ("replica", "streaming")

    def query(self, statement: str) -> str:
        """Run a statement; return its rows, or what went wrong."""
        done = subprocess.run(
            [
                str(self._binaries / "psql"),
                *("-h", "127.0.0.1", "-p", str(self._port), "-U", "postgres", "-At"),
                *("-c", statement, "postgres"),
            ],
            env={"PGPASSWORD": "secret", "PGCONNECT_TIMEOUT": "10"},
            capture_output=True,
            text=True,
            timeout=60,
            check=False,
        )
        return (done.stdout or done.stderr).strip()

    @property
    def log(self) -> str:
        """The end of what Patroni wrote."""
        return (self._home / "log").read_text()[-5000:]


def until(holds: Callable[[], bool], member: Member) -> None:
    deadline = time.monotonic() + PATIENCE_SECONDS
    while not holds():
        assert time.monotonic() < deadline, member.log
        time.sleep(0.2)


def hand_over(old: Member, new: Member, row: int) -> None:
    """Write a row at the primary, kill it, and see that the other one takes over with all rows."""
    assert old.query(f"INSERT INTO kept VALUES ({row})") == "INSERT 0 1"
    rows = "\n".join(map(str, range(1, row + 1)))
    until(lambda: new.query("SELECT row FROM kept ORDER BY row") == rows, new)
    old.kill()
    until(lambda: new.leads, new)
    assert new.query("SELECT row FROM kept ORDER BY row") == rows


def _python() -> str:
    """Return an interpreter that PostgreSQL's user may run: ours may be in somebody's home."""
    for candidate in (sys._base_executable, "/usr/bin/python3"):  # type: ignore[attr-defined]  # the interpreter behind a virtual environment has no other name
        with contextlib.suppress(OSError, subprocess.CalledProcessError):
            subprocess.run([candidate, "-c", ""], check=True, user=USER)
            return str(candidate)
    raise FileNotFoundError("no interpreter of Python that PostgreSQL's user may run")


def _own(directory: Path) -> None:
    if USER is not None:
        shutil.chown(directory, USER, USER)
        directory.chmod(0o755)


def _run(*command: str) -> None:
    subprocess.run(command, check=True, timeout=600, stdout=subprocess.DEVNULL)
