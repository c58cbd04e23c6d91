"""What takes processes of its own works on macOS, and keeps its guarantees.

On Linux, these tests and all quick ones (`make like-macos`) run with the imitation in `macos/`.
"""

from __future__ import annotations

import json
import random
import signal
import subprocess
import sys
from pathlib import Path

import psutil
import pytest
from tests.platforms.imitation import imitate_macos
from tests.shared_servers import SharedServers
from tests.waiting import has_ended, until

from quorate import Client
from quorate.cli import main
from quorate.platforms import file_names

pytestmark = [pytest.mark.slow, pytest.mark.system]
QUORATE = (sys.executable, "-m", "quorate")


@pytest.fixture
def deep(tmp_path: Path, shared_servers: SharedServers, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Let new processes run as on macOS, in a directory that is too deep for a socket's address."""
    shared_servers.cluster()
    imitate_macos(monkeypatch)
    (tmp_path / "private").mkdir()
    (tmp_path / "var").symlink_to("private")  # as macOS's directory for temporary files is
    monkeypatch.setenv("TMPDIR", str(tmp_path / "var"))
    directory = tmp_path / ("a long name " * 10)
    directory.mkdir()
    monkeypatch.chdir(directory)
    return directory


def output_of(*command: str, given: str = "") -> str:
    done = subprocess.run(command, input=given, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout.strip()


def printed(program: str) -> str:
    return output_of(sys.executable, "-c", program)


@pytest.mark.usefixtures("deep")
def test_the_calls_of_linux_are_missing() -> None:
    program = """
import ctypes, os, time
from quorate.platforms import procfs
print(hasattr(time, "CLOCK_BOOTTIME"), hasattr(ctypes.CDLL(None), "prctl"), end=" ")
print(os.path.exists("/proc/self"), procfs.exists())
"""
    assert printed(program) == "False False False False"


@pytest.mark.usefixtures("deep")
def test_a_lock_is_lost_while_the_lid_is_closed(shared_servers: SharedServers) -> None:
    program = f"""
import time, quorate
read = time.clock_gettime_ns
with quorate.Client({shared_servers.cluster()!r}) as client:
    held = client.lock("platforms/lid", ttl=600).acquire()
    print(held.lost, end=" ")
    # Python's own monotonic clock, and CLOCK_UPTIME_RAW, stand still meanwhile.
    slept = {{time.CLOCK_MONOTONIC_RAW: 3600 * 10**9}}
    time.clock_gettime_ns = lambda clock: read(clock) + slept.get(clock, 0)
    print(held.lost)
"""
    assert printed(program) == "False True"


DURABLE = """
import fcntl, os, pathlib, quorate
from quorate.fencing import fenced_write

synced, control = [], fcntl.fcntl
def noting(descriptor, command, argument=0):
    if command == fcntl.F_FULLFSYNC:
        synced.append(os.fstat(descriptor).st_ino)
    return control(descriptor, command, argument)
fcntl.fcntl = noting
del os.fsync

def check(name, write):
    synced.clear()
    write()
    print(name, bool(synced))

with quorate.Client("file:data") as client:
    check("key", lambda: client.kv.put("a", "1"))
    check("map", lambda: client.map("m").put("a", b"1"))
    check("table", lambda: client.database("d").execute("CREATE TABLE t (x)"))
    check("file", lambda: client.files.write("/f", bytes(2 << 20)))
    check("message", lambda: client.topic("t").send(b"1"))
    client.database("d").save("saved.db")
    print("saved", {os.stat(each).st_ino for each in ("saved.db", ".")} <= set(synced))
check("fenced", lambda: fenced_write("fenced", b"1", token=1))
"""


@pytest.mark.usefixtures("deep")
def test_every_write_flushes_the_cache_of_the_drive() -> None:
    names = ["key", "map", "table", "file", "message", "saved", "fenced"]
    assert printed(DURABLE).splitlines() == [f"{name} True" for name in names]


@pytest.mark.usefixtures("deep")
@pytest.mark.parametrize("url", ["memory:", "file:../var/data"])
def test_a_database_opens_behind_a_symbolic_link(url: str) -> None:
    program = f"""
import quorate
with quorate.Client({url!r}) as client:
    client.database("shop").execute("CREATE TABLE orders AS SELECT 7 AS id")
    client.database("shop").save("saved.db")
    client.database("copy").load("saved.db")
    print(list(client.database("copy").execute("SELECT id FROM orders"))[0][0])
"""
    assert printed(program) == "7"


FORKING = """
import os, signal, sys, quorate
client = quorate.Client("file:data")
client.kv.put("a", "1")
if os.fork():
    os.kill(os.getpid(), signal.SIGKILL)
print("forked", flush=True)
sys.stdin.read()
os._exit(0)
"""


@pytest.mark.usefixtures("deep")
def test_a_forked_child_does_not_keep_the_directory_of_its_dead_parent() -> None:
    command = [sys.executable, "-W", "ignore", "-c", FORKING]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as parent:
        assert (parent.stdout.readline(), parent.wait()) == (b"forked\n", -signal.SIGKILL)
        assert output_of(*QUORATE, "kv", "get", "a", "--url", "file:data") == "1"


def test_a_dev_cluster_serves_takes_orders_and_ends_with_its_command(deep: Path) -> None:
    directory = ("--data-dir", str(deep / "cluster"))
    command = [*QUORATE, "dev", "--json", "--port", "0", "--nodes", "1", *directory]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as dev:
        try:
            url = json.loads(dev.stdout.readline())["url"]
            assert "was killed" in output_of(*QUORATE, "dev", "kill", "node1", *directory)
            assert "runs as" in output_of(*QUORATE, "dev", "start", "node1", *directory)
            output_of(*QUORATE, "sql", "shop", "CREATE TABLE orders (id)", "--url", url)
            nodes = psutil.Process(dev.pid).children()
        finally:
            dev.kill()
    assert nodes
    until(lambda: all(has_ended(each.pid) for each in nodes))


def test_doctor_examines_the_machine(deep: Path) -> None:
    node = ("--name", "a", "--listen", "127.0.0.1:0", "--peers", "a=127.0.0.1:7400")
    command = [*QUORATE, "doctor", "--data-dir", str(deep), *node]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.stderr == ""
    assert all(each in done.stdout for each in ("a sync takes", "of memory", "file system"))
    assert "(unknown)" not in done.stdout


@pytest.mark.parametrize("source", ["lines", "<lines", "<(cat lines)"])
def test_workers_sort_a_file(deep: Path, source: str) -> None:
    generator = random.Random(1)
    lines = [f"{generator.getrandbits(400):x}\n" for _ in range(200_000)]
    (deep / "lines").write_text("".join(lines))
    sort = (*QUORATE, "sort", "--workers", "2", "--memory", "256M")
    output_of("bash", "-c", f'"$@" {source} >sorted', "bash", *sort)
    assert (deep / "sorted").read_text() == "".join(sorted(lines))


@pytest.mark.parametrize("names", [("Notes", "notes"), ("caf\xe9", "cafe\u0301")])
def test_a_copy_does_not_lose_one_of_two_names_that_a_mac_takes_for_the_same(
    shared_servers: SharedServers, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys, names
) -> None:
    url, directory = shared_servers.cluster(), f"/platforms/{tmp_path.name}"
    with Client(url) as client:
        for name in names:
            client.files.write(f"{directory}/{name}", name.encode())
    monkeypatch.setattr(file_names, "IGNORE_CASE", True)
    assert main.run(["files", "cp", "-r", f"quorate:{directory}", str(tmp_path), "--url", url]) == 2
    assert "are the same name" in capsys.readouterr().err
    assert list(tmp_path.iterdir()) == []


def test_a_file_is_copied_from_standard_input(deep: Path, shared_servers: SharedServers) -> None:
    (deep / "note").write_text("text")
    files = (*QUORATE, "files", "--url", shared_servers.cluster())
    output_of("sh", "-c", '"$@" cp - quorate:/platforms/note <note', "sh", *files)
    assert output_of(*files, "cat", "/platforms/note") == "text"


def test_a_copy_to_standard_output_keeps_what_its_file_has(
    deep: Path, shared_servers: SharedServers
) -> None:
    with Client(shared_servers.cluster()) as client:
        client.files.write("/platforms/line", b"new")
    (deep / "log").write_text("old ")
    copy = (*QUORATE, "files", "cp", "quorate:/platforms/line", "/dev/stdout")
    output_of("sh", "-c", '"$@" >>log', "sh", *copy, "--url", shared_servers.cluster())
    assert (deep / "log").read_text() == "old new"


MANY_CLIENTS = """
import os, resource, quorate
resource.setrlimit(resource.RLIMIT_NOFILE, (256, %d))
clients = []
try:
    for _ in range(100):
        clients.append(quorate.Client("memory:"))
except quorate.Unavailable as error:
    print(error, flush=True)
os._exit(0)
"""


@pytest.mark.usefixtures("deep")
def test_many_clients_fit_the_default_limit_of_files_or_are_told_about_a_hard_one() -> None:
    assert printed(MANY_CLIENTS % 2048) == ""
    assert "ulimit -n" in printed(MANY_CLIENTS % 256)


def test_a_sort_sees_the_end_of_a_named_pipe_that_poll_would_miss(deep: Path) -> None:
    program = """
import os, selectors, threading, quorate
selectors.PollSelector.select = None
os.mkfifo("pipe")
threading.Thread(target=lambda: open("pipe", "wb", buffering=0).write(b"b\\na\\n")).start()
quorate.sort("pipe", "sorted")
"""
    printed(program)
    assert (deep / "sorted").read_text() == "a\nb\n"
