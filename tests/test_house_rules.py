"""Rules for the source that no linter checks."""

from __future__ import annotations

import ast
import os
import re
import shutil
import subprocess
import sys
import tomllib
from collections.abc import Iterator
from pathlib import Path

import quorate

SOURCE = Path(quorate.__file__).parent
FUNCTION_LINES_MAX = 70
# TaskGroup and wait act in the order of memory addresses, which no seed can repeat.
FAULTY_IN_ASYNCIO = ("TaskGroup", "wait")


def nodes_in_modules(containing: str = "") -> Iterator[tuple[str, ast.AST]]:
    """Iterate over the nodes of the modules with some text, with the names of these modules."""
    for path in SOURCE.rglob("*.py"):
        if re.search(containing, text := path.read_text()):
            name = str(path.relative_to(SOURCE))
            yield from ((name, node) for node in ast.walk(ast.parse(text)))


def project_files() -> list[Path]:
    """Return the tracked files. In a copy without Git: all but those in the tools' directories."""
    root = Path(__file__).parents[1]
    if (root / ".git").exists() and shutil.which("git"):
        listed = subprocess.run(
            ["git", "ls-files", "-z"], cwd=root, capture_output=True, check=False
        )
        if listed.stdout:
            return [root / os.fsdecode(name) for name in listed.stdout.split(b"\0")]
    found: list[Path] = []
    for directory, inner, names in os.walk(root):
        inner[:] = [name for name in inner if name == ".ci" or not name.startswith((".", "__"))]
        found += (Path(directory, name) for name in names)
    return found


def test_no_file_has_merge_conflict_markers() -> None:
    # Not the line of equal signs, which also underlines headings.
    marker = re.compile(rb"^(<{7}|>{7}|\|{7})( |\r?$)", re.MULTILINE)
    files = [path for path in project_files() if path.is_file()]
    assert Path(__file__) in files
    assert not [str(path) for path in files if marker.search(path.read_bytes())]


def test_a_function_fits_a_screen() -> None:
    assert not [
        f"{name}:{node.lineno} {node.name}"
        for name, node in nodes_in_modules()
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef)
        and (node.end_lineno or 0) - node.lineno > FUNCTION_LINES_MAX
    ]


def test_asyncio_features_with_known_faults_are_not_used() -> None:
    assert not [
        f"{name}:{node.lineno}"
        for name, node in nodes_in_modules(rf"\.\s*({'|'.join(FAULTY_IN_ASYNCIO)})\b")
        if isinstance(node, ast.Attribute)
        and isinstance(node.value, ast.Name)
        and node.value.id == "asyncio"
        and node.attr in FAULTY_IN_ASYNCIO
    ]


def test_compiled_modules_have_no_struct_and_no_await_inside_try() -> None:
    # mypyc 2.4 raises the wrong error from a coroutine that awaits while it handles another, and
    # does not keep the annotations by which msgspec decodes.
    settings = tomllib.loads((SOURCE.parents[1] / "pyproject.toml").read_text())
    wheel = settings["tool"]["hatch"]["build"]["targets"]["wheel"]
    for name in wheel["hooks"]["mypyc"]["include"]:
        for node in ast.walk(ast.parse((SOURCE.parents[1] / name.lstrip("/")).read_text())):
            if isinstance(node, ast.Try):
                assert not any(isinstance(each, ast.Await) for each in ast.walk(node)), name
            if isinstance(node, ast.ClassDef):
                assert "Struct" not in " ".join(map(ast.unparse, node.bases)), name


def test_importing_the_package_does_not_load_the_client() -> None:
    script = (
        "import sys, quorate, quorate.errors; assert 'quorate.client' not in sys.modules; "
        "assert quorate.QuorateError is quorate.errors.QuorateError; "
        "assert 'quorate.client' in sys.modules; from quorate import *; Client; "
        "assert not hasattr(quorate, 'nothing')"
    )
    subprocess.run([sys.executable, "-c", script], check=True)


def test_the_package_exports_every_name_in_all() -> None:
    assert sorted(quorate.__all__) == list(quorate.__all__)
    for name in quorate.__all__:
        assert hasattr(quorate, name)


def test_no_interpreted_class_inherits_from_a_compiled_one() -> None:
    """Only a release would show it, by a TypeError when such an object is made."""
    root = Path(__file__).parents[1]
    wheel = tomllib.loads((root / "pyproject.toml").read_text())["tool"]["hatch"]["build"]
    compiled = {
        path.removeprefix("/src/").removesuffix(".py").replace("/", ".")
        for path in wheel["targets"]["wheel"]["hooks"]["mypyc"]["include"]
    }
    found = []
    for file in SOURCE.rglob("*.py"):
        if ".".join(file.relative_to(SOURCE.parent).with_suffix("").parts) in compiled:
            continue
        text = file.read_text()
        for module, names in re.findall(r"^from (\S+) import (\([^)]*\)|.*)", text, re.MULTILINE):
            for name in re.findall(r"\w+", names) if module in compiled else ():
                found += re.findall(rf"^class (\w+)\((?:.*, )?{name}\b", text, re.MULTILINE)
    assert not found


OWN_CLOCK = {
    "they are the agreed time, or its source": (
        "engines/cluster/store.py files/client/file_time.py hosting/cluster_time.py "
        "runtime/real/ports.py store/clock.py"
    ),
    "the data is inside this process": "engines/memory.py files/memory.py streams/memory.py",
    "only people read the time": (
        "cli/operate/health.py dht/client/backup.py dht/server/recovery.py doctor/certificates.py "
        "doctor/data.py doctor/nodes.py gateways/console/observer.py hosting/scrub.py "
        "node/members/gossip.py node/monitoring/timeline.py runtime/host/raft_group.py"
    ),
    "it makes a number that is new, or higher than earlier ones": (
        "dht/client/encoded_keys.py dht/client/plain_puts.py files/server/disks.py "
        "node/members/lineage.py node/monitoring/link_check.py node/monitoring/survey.py "
        "streams/client/cluster_broker.py tasks/timing.py transactions/coordination/coordinator.py"
    ),
    "certificates go by it, as in OpenSSL": "runtime/transport/issuing.py runtime/transport/tls.py",
    "an offline recovery has no other clock": "streams/server/recovery.py tree/server/recovery.py",
    "the time is the user's own claim": (
        "drivers/mount/directories.py drivers/mount/file_system.py drivers/mount/operations.py "
        "streams/client/destination.py"
    ),
    "a wrong clock refuses or delays, and deletes nothing": (
        "engines/postgresql/batches.py gateways/s3/application.py gateways/s3/policy_keys.py "
        "node/clients/logins.py recipes/counters.py recipes/queues.py "
        "runtime/monitoring/audit.py "
        "sorting/systems.py transactions/steps/answers.py transactions/steps/attempt.py"
    ),
    "it only picks candidates, and the store says which have ended": (
        "transactions/enlisting/undoable.py"
    ),
}
"""The modules that may read this machine's wall clock, by the reason why it does no harm."""


def test_ages_and_expiry_go_by_the_agreed_time() -> None:
    """Use `host.time` on a node, and `store_time` in a client."""
    reads = re.compile(r"(\.wall|\btime\.time(_ns)?|\bdatetime\.(now|utcnow|today))$")
    readers = {
        Path(name).as_posix()
        for name, node in nodes_in_modules(r"\.(wall|time|time_ns|now|utcnow|today)\b")
        if isinstance(node, ast.Attribute) and reads.search(ast.unparse(node))
    }
    assert not readers.difference(" ".join(OWN_CLOCK.values()).split())
