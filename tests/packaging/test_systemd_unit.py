"""The units for systemd are valid, close what is not needed, and let the programs do their work."""

from __future__ import annotations

import os
import re
import shutil
import signal
import subprocess
import sys
from collections import defaultdict
from pathlib import Path

import pytest
from tests.packaging.systemd import PACKAGING, settings_of
from tests.waiting import until

from quorate import Client
from quorate.local_cluster import free_ports

UNIT = PACKAGING / "quorate.service"
BACKUP = PACKAGING / "quorate-backup.service"
PROGRAM = "/opt/quorate/bin/quorate"
EXPOSURE_MAX = 20
"""In tenths, as `systemd-analyze security` judges: 100 is a service without any protection."""
ANALYZE = shutil.which("systemd-analyze")

pytestmark = [
    pytest.mark.peer,
    pytest.mark.skipif(ANALYZE is None, reason="there is no systemd-analyze"),
]


def analyze(*arguments: str) -> subprocess.CompletedProcess[str]:
    command = [ANALYZE or "", *arguments]
    return subprocess.run(command, capture_output=True, text=True, check=False)


def test_systemd_understands_the_units_and_finds_them_safe(tmp_path: Path) -> None:
    for unit in (UNIT, BACKUP, BACKUP.with_suffix(".timer")):
        (tmp_path / unit.name).write_text(unit.read_text().replace(PROGRAM, sys.executable))
    verified = analyze("verify", *map(str, tmp_path.iterdir()))
    assert (verified.returncode, verified.stderr) == (0, "")
    for unit in tmp_path.glob("*.service"):
        judged = analyze("security", "--offline=true", f"--threshold={EXPOSURE_MAX}", str(unit))
        assert judged.returncode == 0, judged.stdout
    assert settings_of(UNIT.read_text(), "Type") == ["notify"]


def allowed_calls() -> set[str]:
    """Return the system calls that the filter of the units lets through."""
    (wanted,) = {settings_of(each.read_text(), "SystemCallFilter")[0] for each in (UNIT, BACKUP)}
    sets = defaultdict[str, set[str]](set)
    name = ""
    for line in analyze("syscall-filter").stdout.splitlines():
        if line.startswith("@"):
            name = line.strip()
        elif line.strip() and not line.strip().startswith("#"):
            sets[name].add(line.strip())
    found, left = set(), set(wanted.split())
    while left:
        each = left.pop()
        if each.startswith("@"):
            left |= sets[each]
        else:
            found.add(each)
    return found


@pytest.mark.soak
@pytest.mark.system
@pytest.mark.skipif(not shutil.which("strace"), reason="there is no strace: make peers")
def test_a_node_and_a_backup_need_no_other_system_call(tmp_path: Path) -> None:
    port, http, etcd, s3 = free_ports(4)
    address = f"127.0.0.1:{port}"
    calls = tmp_path / "calls"
    command = [
        *("strace", "--follow-forks", "--quiet=all", f"--output={calls}"),
        *(sys.executable, "-m", "quorate", "serve", "--name=a", f"--data-dir={tmp_path}/a"),
        *(f"--listen={address}", f"--http=127.0.0.1:{http}", f"--peers=a={address}"),
        *(f"--etcd-listen=127.0.0.1:{etcd}", "--gateway-workers=1", f"--s3=127.0.0.1:{s3}"),
        *(f"--sort-root={tmp_path}/sorts", "--snapshot-entries=20"),
    ]
    with subprocess.Popen(command) as traced:
        with Client(f"quorate://{address}", timeout=60) as client:
            for number in range(50):
                client.kv.put(f"key {number}", b"value")
            client.map("map").put("key", b"value")
            client.database("data").execute("CREATE TABLE t(x)")
            client.files.write("bucket/file", b"data")
        backup = ("backup", "save", f"{tmp_path}/backups", f"--url=quorate://{address}")
        tracer = ("strace", "--follow-forks", "--quiet=all", f"--output={calls}-of-backup")
        subprocess.run([*tracer, sys.executable, "-m", "quorate", *backup], check=True)
        ready = (sys.executable, "-m", "quorate", "health", "--ready", f"--http=127.0.0.1:{http}")
        until(lambda: subprocess.run(ready, check=False).returncode == 0)
        children = Path(f"/proc/{traced.pid}/task/{traced.pid}/children").read_text().split()
        os.kill(int(children[0]), signal.SIGTERM)
        assert traced.wait(60) == 0
    traces = calls.read_text() + Path(f"{calls}-of-backup").read_text()
    used = set(re.findall(r"^\d+ +(\w+)\(", traces, re.MULTILINE))
    assert {"fdatasync", "accept4"} <= used
    assert used - allowed_calls() == set()
