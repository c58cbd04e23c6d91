"""The pages of a table on disk stop counting as memory of a process that has become idle."""

from __future__ import annotations

import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

import psutil
import pytest
from tests.waiting import until

from quorate.runtime.real.lmdb_table import LmdbTable

pytestmark = pytest.mark.slow

MIB = 1024 * 1024
READER = """
import sys
from quorate.runtime.interpreter.free_memory import start_returning_memory
from quorate.runtime.real.lmdb_table import LmdbTable

start_returning_memory()
table = LmdbTable(sys.argv[1])
print(sum(len(table.get(b"%d" % number)) for number in range(64)), flush=True)
sys.stdin.read()
"""


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux lists the mapped pages")
def test_an_idle_server_releases_the_pages_that_it_has_read(tmp_path: Path) -> None:
    def mapped_bytes() -> int:
        maps = psutil.Process(server.pid).memory_maps()
        return next((each.rss for each in maps if each.path.endswith("data.mdb")), sys.maxsize)

    with closing(LmdbTable(str(tmp_path))) as table:
        table.write([(b"%d" % number, bytes(MIB)) for number in range(64)])
    command = [sys.executable, "-c", READER, tmp_path]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as server:
        assert int(server.stdout.readline()) == 64 * MIB
        until(lambda: mapped_bytes() < 8 * MIB)


def test_pages_may_be_released_while_others_read_write_and_copy_the_table(tmp_path: Path) -> None:
    def write() -> None:
        for number in range(20):
            table.write([(b"%d" % number, value)])
            table.shrink()

    def read() -> None:
        while not writing.done():
            assert table.get(b"first") == value

    value = bytes(range(256)) * 1_000
    with closing(LmdbTable(str(tmp_path))) as table, ThreadPoolExecutor() as threads:
        table.write([(b"first", value)])
        writing = threads.submit(write)
        reading = threads.submit(read)
        while not writing.done():
            table.release_pages()
        writing.result()
        reading.result()
        assert table.get_many([b"%d" % number for number in range(20)]) == [value] * 20
    table.release_pages()  # the server's thread may come after the close
