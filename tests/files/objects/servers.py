"""Real object stores on this machine: MinIO and HDFS, as `tools/peers.sh` installs them."""

from __future__ import annotations

import os
import shutil
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from tests.fetching import fetch
from tests.transactions.databases.servers import Server
from tests.waiting import until

BUCKET: Final = "files"
KEY, SECRET = "tester", "secret-of-the-tests"
ENVIRONMENT: Final = {
    "AWS_ACCESS_KEY_ID": KEY,
    "AWS_SECRET_ACCESS_KEY": SECRET,
    "AWS_DEFAULT_REGION": "us-east-1",
    # No test may ask the address of a cloud's instance metadata, or read the user's own login.
    "AWS_EC2_METADATA_DISABLED": "true",
    "AWS_CONFIG_FILE": os.devnull,
    "AWS_SHARED_CREDENTIALS_FILE": os.devnull,
}


class Minio(Server):
    """One MinIO with the bucket `BUCKET`."""

    account = "root"  # or whoever runs the tests
    program = Path("/usr/local/lib/minio/bin/minio")

    settings: Sequence[str] = ()
    """More environment variables."""

    @property
    def address(self) -> str:
        return f"http://127.0.0.1:{self.port}"

    def _install(self) -> None:
        (self.directory / "data" / BUCKET).mkdir(parents=True)

    def _command(self) -> Sequence[str]:
        return [
            *("env", f"MINIO_ROOT_USER={KEY}", f"MINIO_ROOT_PASSWORD={SECRET}"),
            *("MINIO_UPDATE=off", "MINIO_BROWSER=off", "MINIO_CALLHOME_ENABLE=off"),
            *self.settings,
            *(f"HOME={self.directory}", str(self.program), "server", "data"),
            *("--address", f"127.0.0.1:{self.port}"),
        ]

    def _is_ready(self) -> bool:
        with suppress(OSError):
            fetch(f"{self.address}/minio/health/cluster", seconds=5)
            return True
        return False


class Hdfs(Server):
    """A name node and some data nodes in one process."""

    account = Minio.account
    jars = Path("/usr/local/lib/hadoop")
    start_seconds = 240.0  # Java needs 20 seconds on an idle machine, and 80 beside other tests

    def __init__(self, data_nodes: int = 1) -> None:
        self._data_nodes = data_nodes
        super().__init__()

    @property
    def address(self) -> str:
        return f"127.0.0.1:{self.port}"

    def order(self, words: str) -> None:
        """Do something as the administrator: see `MiniHdfs.java`."""
        order = self.directory / "order"
        order.with_name("next").write_text(words)
        order.with_name("next").rename(order)
        until(lambda: not order.exists())

    def _install(self) -> None:
        shutil.copy(Path(__file__).with_name("MiniHdfs.java"), self.directory)

    def _command(self) -> Sequence[str]:
        return [
            *("java", "-Xmx1g", f"-Djava.io.tmpdir={self.directory}", "-cp", f"{self.jars}/*"),
            *("MiniHdfs.java", str(self.directory), str(self.port), str(self._data_nodes)),
        ]

    def _is_ready(self) -> bool:
        return (self.directory / "ready").exists()
