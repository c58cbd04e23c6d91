"""Commands in shell scripts lose no element, show no password, and run programs as shells do."""

from __future__ import annotations

import base64
import json
import os
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

pytestmark = [pytest.mark.slow, pytest.mark.system]
Shell = Callable[[str], subprocess.CompletedProcess[str]]


@pytest.fixture
def shell(tmp_path: Path) -> Shell:
    environment = {"PATH": os.defpath, "PYTHON": sys.executable, "QUORATE_URL": "file:store"}

    def run(script: str) -> subprocess.CompletedProcess[str]:
        line = ["/bin/sh", "-c", f'quorate() {{ "$PYTHON" -m quorate "$@"; }}; {script}']
        return subprocess.run(
            line,
            env=environment,
            cwd=tmp_path,
            input="",
            capture_output=True,
            text=True,
            timeout=60,
            check=False,
        )

    return run


@pytest.mark.parametrize("rest", ["-- $UNSET", "--json >&-"])
def test_an_element_that_nobody_would_get_stays(shell: Shell, rest: str) -> None:
    take = "quorate queue take q --wait 5"
    done = shell(f"quorate queue put q -- -5; {take} {rest}; {take}")
    assert done.stdout == "-5\n"


def test_json_has_the_bytes_of_an_element_that_is_no_text(shell: Shell) -> None:
    done = shell(r"""quorate queue put q "$(printf '\377')" && quorate queue take q --json""")
    assert base64.b64decode(json.loads(done.stdout)["value_base64"]) == b"\xff"


def test_take_fails_if_a_signal_puts_the_element_back(shell: Shell) -> None:
    worker = """'trap "exit 0" TERM; kill $(cat pid); while :; do sleep 1 & wait; done'"""
    take = """sh -c 'echo $$ >pid; exec "$PYTHON" -m quorate queue take q -- sh -c "$0"'"""
    done = shell(f"quorate queue put q x; {take} {worker}; echo $?; quorate queue size q")
    assert done.stdout.split() == ["143", "1"]


@pytest.mark.parametrize(("worker", "printed"), [("true", ""), ("wc -c", "1000000\n")])
def test_a_worker_may_read_a_large_element_or_not(shell: Shell, worker: str, printed: str) -> None:
    put = "head -c 1000000 /dev/zero | quorate queue put q -"
    done = shell(f"{put}; quorate queue take q -- {worker}")
    assert (done.returncode, done.stdout, done.stderr) == (0, printed, "")


def test_a_script_without_interpreter_line_runs_with_closed_input_in_the_c_locale(
    shell: Shell,
) -> None:
    write = """echo 'echo "$1 ${LC_CTYPE-unset}"' >job; chmod +x job"""
    done = shell(f"{write}; quorate lock x -- ./job 'a b' <&-")
    assert (done.returncode, done.stdout, done.stderr) == (0, "a b unset\n", "")


@pytest.mark.parametrize(
    "arguments",
    [
        "kv get a quorate://ann:hunter2@127.0.0.1:1",
        "kv get a --url quorate://ann:hunter2",
        "kv quorate://ann:hunter2@127.0.0.1:1",
        "quorate://ann:hunter2@127.0.0.1:1",
        "sort rows --bogus=quorate://ann:hunter2@127.0.0.1:1",
        "sort-generate 1 rows --user ann:hunter2",
    ],
)
def test_a_usage_error_hides_passwords(shell: Shell, arguments: str) -> None:
    done = shell(f"quorate {arguments}")
    assert done.returncode == 2
    assert "hunter2" not in done.stderr
