"""A test that breaks a rule of the harness fails by its own name, and its neighbours pass."""

from __future__ import annotations

import re
import tomllib
from pathlib import Path

import pytest
from tests.harness.inner_run import ROOT, run_pytest
from tests.harness.ports import own_ports
from tests.harness.selection import QUICK

from quorate.local_cluster import LAST_PORT, free_ports

pytestmark = [pytest.mark.system, pytest.mark.slow]

LEFTOVERS = """
import socket, subprocess, pytest
from tests.conformance.cluster import Cluster

kept = []

async def nothing(cluster): pass

@pytest.fixture(scope="class")
def servers():
    started = []
    yield started
    started[0].kill()
    started[0].wait()

def test_child(): kept.append(subprocess.Popen(["sleep", "601"]))
def test_orphan(): subprocess.run(["sh", "-c", "sleep 602 &"])
def test_memory(): kept.append(b"x" * (150 << 20))
def test_freed_memory(): b"x" * (150 << 20)
def test_freed_cluster(): Cluster(1).run(nothing)

def test_cluster():
    kept.append(Cluster(1))
    kept[-1].run(nothing)

def test_socket():
    cycle = [socket.socket()]
    cycle.append(cycle)

class TestFixture:
    def test_ended_later(self, servers): servers.append(subprocess.Popen(["sleep", "603"]))
    def test_neighbour(self, servers): assert servers[0].poll() is None

def test_last(): assert kept.pop(0).wait() == -9
"""
THREADS = """
import threading, pytest

def serve():
    stop = threading.Event()
    threading.Thread(target=stop.wait, name="server", daemon=True).start()
    yield
    stop.set()

of_the_file = pytest.fixture(serve, scope="module", name="of_the_file")
of_the_run = pytest.fixture(serve, scope="session", name="of_the_run")

def test_of_the_file(of_the_file): pass
def test_of_the_run(of_the_run): pass
"""
STALLS = """
import os, pytest
from tests.harness import stalls

def stall(file, steps=100):
    seconds = stalls.seconds_for_steps(int(steps * stalls.STEPS_MAX))
    with open(file, "a") as noted:
        noted.write(f"process 1 held its loop for {seconds:.2f} s, at\\nthe stack\\n")

@pytest.fixture(scope="module")
def node(): return os.environ["QUORATE_STALLS"]

def test_own_node(): stall(os.environ["QUORATE_STALLS"])
def test_little_work(): stall(os.environ["QUORATE_STALLS"], 0.01)
def test_node_of_fixture(node): stall(node)
def test_after_it(node): pass

def test_beside_a_shared_server():
    with stalls.blamed_on("a shared server"):
        stall(os.environ["QUORATE_STALLS"])
"""
SKIPS = """
import subprocess, pytest

def test_listed(): pytest.skip("this machine has no IPv6")
def test_not_listed(): pytest.skip("no server here")
def test_without_the_mark_root(): pytest.skip("only root may")
def test_without_the_mark_peer(): subprocess.run(["ls"])
def test_server_without_the_mark(shared_servers): shared_servers.etcd()

@pytest.mark.root
def test_with_the_mark_root(): pytest.skip("only root may")

@pytest.mark.peer
def test_with_the_mark_peer(): subprocess.run(["ls"])
"""


def run(directory: Path, source: str, *options: str, **variables: str) -> tuple[set[str], str]:
    """Return the names of the tests that fail, and all output."""
    (directory / "test_one.py").write_text(source)
    done = run_pytest(directory, "-rA", *options, **variables)
    assert re.search(r"\d+ passed", done.stdout), done.stdout + done.stderr
    failed = set(re.findall(r"^(?:FAILED|ERROR) \S+?(\w+)(?: |$)", done.stdout, re.MULTILINE))
    assert bool(done.returncode) == bool(failed or "stalls of" in done.stdout)
    return failed, done.stdout


def test_what_a_test_leaves_behind_fails_it(tmp_path: Path) -> None:
    failed, output = run(tmp_path, LEFTOVERS, QUORATE_TEST_EXIT_SECONDS="0")
    assert failed == {"test_child", "test_orphan", "test_memory", "test_cluster", "test_socket"}
    assert "test_child left a process behind: sleep 601" in output
    assert re.search(r"test_memory left 1\d\d MiB", output)


def test_the_thread_of_a_fixture_must_end_with_its_file(tmp_path: Path) -> None:
    failed, output = run(tmp_path, THREADS, QUORATE_TEST_EXIT_SECONDS="0")
    assert failed == {"test_of_the_run"}
    assert "of_the_run runs the thread server" in output


def test_a_stall_is_blamed_on_the_owner_of_the_node(tmp_path: Path) -> None:
    failed, output = run(tmp_path, STALLS)
    assert failed == {"test_own_node", "test_node_of_fixture"}
    assert re.search(r"stalls of a_shared_server.*\n.*\nthe stack\nduring .*test_beside", output)


def test_a_stall_of_a_shared_server_fails_the_run(tmp_path: Path) -> None:
    (tmp_path / "test_one.py").write_text(STALLS)
    done = run_pytest(tmp_path, "-k", "shared_server", "--numprocesses", "1")
    assert (done.returncode, "1 passed" in done.stdout) == (1, True)


def test_a_test_needs_the_marks_of_what_it_uses_and_in_ci_only_listed_skips_pass(
    tmp_path: Path,
) -> None:
    unmarked = {
        "test_without_the_mark_root",
        "test_without_the_mark_peer",
        "test_server_without_the_mark",
    }
    assert run(tmp_path, SKIPS)[0] == unmarked
    assert run(tmp_path, SKIPS, CI="true")[0] == {
        *unmarked,
        "test_not_listed",
        "test_with_the_mark_root",
    }


def test_in_ci_a_file_that_is_skipped_as_a_whole_fails(tmp_path: Path) -> None:
    (tmp_path / "test_one.py").write_text("import pytest\npytest.importorskip('no_such_package')")
    assert "1 error" in run_pytest(tmp_path, CI="true").stdout


def test_make_test_imports_no_file_that_is_marked_for_later(tmp_path: Path) -> None:
    settings = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]["pytest"]
    assert QUICK in settings["ini_options"]["addopts"]
    later = "import pytest, no_such_package\npytestmark = [\n    pytest.mark.peer,\n]\n"
    (tmp_path / "test_later.py").write_text(later)
    assert run(tmp_path, "def test_quick(): pass", "-m", QUICK)[0] == set()
    assert "no_such_package" in run_pytest(tmp_path, "-m", "peer").stdout


def test_the_parts_of_a_run_have_each_test_once(tmp_path: Path) -> None:
    source = "".join(f"def test_{number}(): pass\n" for number in range(5))
    outputs = "".join(run(tmp_path, source, f"--part={number}/2")[1] for number in (1, 2))
    assert sorted(re.findall(r"PASSED \S+test_(\d)", outputs)) == list("01234")


def test_two_runs_never_draw_the_same_port(tmp_path: Path) -> None:
    own = {next(own_ports()) for _ in range(1_000)}
    assert free_ports(1)[0] in own
    assert min(own) > LAST_PORT
    source = f"""
from quorate.local_cluster import free_ports
def test_ports(): assert not set(free_ports(1_000)) & {own}
"""
    assert run(tmp_path, source)[0] == set()
