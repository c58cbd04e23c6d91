"""Real database servers on this machine: Debian's PostgreSQL, PgBouncer and MariaDB.

They refuse to run as root, so that root's tests run them as their own users. The directories are
outside of pytest's, which are closed to other users.
"""

from __future__ import annotations

import os
import shutil
import signal
import socket
import subprocess
import tempfile
from abc import ABC, abstractmethod
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import ClassVar, Final

from tests.sorting.processes import descendants
from tests.waiting import PATIENCE_SECONDS, has_ended, until

from quorate.local_cluster import free_ports

HOW_TO_GET: Final = "the database servers are not installed: run `make peers`"
MARIADBD: Final = shutil.which("mariadbd") or shutil.which("mariadbd", path="/usr/sbin")
"""Debian has it in a directory that is only on root's PATH."""
PGBOUNCER: Final = shutil.which("pgbouncer") or shutil.which("pgbouncer", path="/usr/sbin")
LOCK_SECONDS: Final = 20
"""How long a statement waits for a lock. A test that forgets a branch fails, and does not hang."""


def is_installed() -> bool:
    """Whether there are servers to start."""
    return None not in (_postgres_programs(), MARIADBD, PGBOUNCER)


class Server(ABC):
    """A server that a test may kill and start again."""

    account: ClassVar[str]
    """The user of this machine that runs it, and the database's own first user."""
    end_signal: ClassVar = signal.SIGKILL
    """Ends it at once, and leaves nothing outside of its directory."""
    start_seconds: ClassVar = PATIENCE_SECONDS

    def __init__(self) -> None:
        self.directory = Path(tempfile.mkdtemp(prefix=f"{self.account}-"))
        self.user = self.account if os.geteuid() == 0 else None
        if self.user is not None:
            shutil.chown(self.directory, self.user, self.user)
        self.port = free_ports(1)[0]
        self.process: subprocess.Popen[bytes] | None = None
        self._install()

    def start(self, *options: str) -> None:
        """Start it, and wait until it takes connections."""
        with (self.directory / "log").open("ab") as log:
            self.process = process = subprocess.Popen(
                [*self._command(), *options],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                user=self.user,
                group=self.user,
                extra_groups=None if self.user is None else [],
                cwd=self.directory,
                start_new_session=True,
            )
        until(lambda: self._is_ready() or process.poll() is not None, self.start_seconds)
        assert process.poll() is None, (self.directory / "log").read_text()[-2000:]

    def kill(self) -> None:
        """End it as a power cut would."""
        if self.process is None:
            return
        # PostgreSQL's children leave its process group, and one that survives prevents a restart.
        pid = self.process.pid
        os.kill(pid, signal.SIGSTOP)  # so that it starts no more
        os.waitid(os.P_PID, pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT)
        children = descendants(pid)
        for child in children:
            with suppress(ProcessLookupError):
                os.kill(child, signal.SIGKILL)
        until(lambda: all(map(has_ended, children)))
        self.process.kill()
        self.process.wait()
        self.process = None

    def remove(self) -> None:
        """End it, and remove its files."""
        if self.process is not None:
            self.process.send_signal(self.end_signal)
            self.process.wait()
            self.process = None
        shutil.rmtree(self.directory, ignore_errors=True)

    @property
    @abstractmethod
    def address(self) -> str:
        """What follows the driver in a URL."""

    @abstractmethod
    def _install(self) -> None: ...

    @abstractmethod
    def _command(self) -> Sequence[str]: ...

    @abstractmethod
    def _is_ready(self) -> bool: ...

    def _run(self, *command: str) -> None:
        subprocess.run(
            command,
            check=True,
            stdout=subprocess.DEVNULL,
            user=self.user,
            group=self.user,
            extra_groups=None if self.user is None else [],
            cwd=self.directory,
            timeout=60,
        )


class PostgreSql(Server):
    """One PostgreSQL server."""

    account = "postgres"
    end_signal = signal.SIGQUIT  # a kill leaves its shared memory

    @property
    def address(self) -> str:
        """What follows the driver in a URL."""
        return f"postgres@127.0.0.1:{self.port}/postgres"

    def _install(self) -> None:
        self._run(
            *(self._program("initdb"), "-D", str(self.directory / "data"), "--no-sync"),
            *("-U", "postgres", "-A", "trust", "-E", "UTF8", "--locale=C"),
        )

    def _command(self) -> Sequence[str]:
        settings = {
            "listen_addresses": "127.0.0.1",
            "unix_socket_directories": "",
            "max_prepared_transactions": "50",
            "lock_timeout": f"{LOCK_SECONDS}s",
            "fsync": "off",  # the machine does not lose its power
            # In files of its directory. In /dev/shm it would stay after a kill.
            "dynamic_shared_memory_type": "mmap",
        }
        return [
            *(self._program("postgres"), "-D", str(self.directory / "data"), "-p", str(self.port)),
            *(part for name, value in settings.items() for part in ("-c", f"{name}={value}")),
        ]

    def _is_ready(self) -> bool:
        command = [self._program("pg_isready"), "-q", "-h", "127.0.0.1", "-p", str(self.port)]
        return subprocess.run(command, check=False).returncode == 0

    @staticmethod
    def _program(name: str) -> str:
        found = _postgres_programs()
        assert found is not None
        return str(found / name)


class Standby(PostgreSql):
    """A copy of a running PostgreSQL, which follows it until it is promoted."""

    def __init__(self, primary: PostgreSql) -> None:
        self._primary = primary
        super().__init__()

    def promote(self) -> None:
        """Make it a primary, with what it has received."""
        self._run(self._program("pg_ctl"), "promote", "--wait", "-D", str(self.directory / "data"))

    def _install(self) -> None:
        self._run(
            *(self._program("pg_basebackup"), "-D", str(self.directory / "data"), "--no-sync"),
            *("-h", "127.0.0.1", "-p", str(self._primary.port), "-U", "postgres"),
            *("--write-recovery-conf", "--checkpoint=fast"),
        )


class PgBouncer(Server):
    """A pooler in transaction mode, before all databases of the PostgreSQL at a port."""

    account = "postgres"

    def __init__(self, to_port: int, *, pool_size: int = 20, users: Sequence[str] = ()) -> None:
        self._to_port, self._pool_size, self._users = to_port, pool_size, ("postgres", *users)
        super().__init__()

    @property
    def address(self) -> str:
        """What follows the driver in a URL."""
        return f"postgres@127.0.0.1:{self.port}/postgres"

    def _install(self) -> None:
        (self.directory / "users").write_text("".join(f'"{each}" ""\n' for each in self._users))
        (self.directory / "pgbouncer.ini").write_text(
            f"[databases]\n* = host=127.0.0.1 port={self._to_port}\n"
            f"[pgbouncer]\nlisten_addr = 127.0.0.1\nlisten_port = {self.port}\nunix_socket_dir =\n"
            f"auth_type = trust\nauth_file = {self.directory}/users\nadmin_users = postgres\n"
            f"pool_mode = transaction\ndefault_pool_size = {self._pool_size}\n"
            "max_client_conn = 500\nserver_login_retry = 0.2\n"
            # So that a client's next transaction is likely to get another connection.
            "server_round_robin = 1\n"
        )

    def _command(self) -> Sequence[str]:
        return [str(PGBOUNCER), str(self.directory / "pgbouncer.ini")]

    def _is_ready(self) -> bool:
        return _listens(self.port)


class MariaDb(Server):
    """One MariaDB server, with a database `test`."""

    account = "mysql"

    @property
    def address(self) -> str:
        """What follows the driver in a URL."""
        return f"root@127.0.0.1:{self.port}/test"

    def _install(self) -> None:
        self._run(
            *("mariadb-install-db", "--no-defaults", f"--datadir={self.directory}/data"),
            *("--auth-root-authentication-method=normal", "--skip-name-resolve"),
        )

    def _command(self) -> Sequence[str]:
        return [
            *(str(MARIADBD), "--no-defaults", f"--datadir={self.directory}/data"),
            *(f"--port={self.port}", "--bind-address=127.0.0.1", "--skip-name-resolve"),
            *(f"--socket={self.directory}/socket", f"--innodb-lock-wait-timeout={LOCK_SECONDS}"),
            *(f"--lock-wait-timeout={LOCK_SECONDS}", "--innodb-flush-log-at-trx-commit=2"),
            "--innodb-buffer-pool-size=32M",
            # A server that starts deletes what it takes for its temporary tables.
            f"--tmpdir={self.directory}/data",
        ]

    def _is_ready(self) -> bool:
        return _listens(self.port)


def _listens(port: int) -> bool:
    with suppress(OSError), socket.create_connection(("127.0.0.1", port), timeout=1):
        return True
    return False


def _postgres_programs() -> Path | None:
    """Return where the newest PostgreSQL's programs are, or None if there is none."""
    found = Path("/usr/lib/postgresql").glob("*/bin/postgres")
    return max(
        (each.parent for each in found), key=lambda each: int(each.parent.name), default=None
    )
