"""An option or a file's ending that a command does not honour is an error, and nothing happens."""

from __future__ import annotations

import json
import shlex
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from quorate.cli.backups import backup
from quorate.cli.data import kv
from quorate.cli.data import map as map_command
from quorate.cli.main import run

from .commands import Done

Command = Callable[[str], Done]
FILES = {"in.txt": "b\na\n", "in.csv": "n,m\n2,x\n1,y\n", "in.jsonl": '{"n": 2}\n{"n": 1}\n'}


@pytest.fixture
def command(
    capfd: pytest.CaptureFixture[str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> Command:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("QUORATE_URL", "memory:")
    # The handler of `quorate sort` would stay in this process.
    monkeypatch.setattr("quorate.cli.sorting.sort.signal.signal", lambda *_: None)
    for name, text in FILES.items():
        Path(name).write_text(text)

    def call(line: str) -> Done:
        try:
            code = run(shlex.split(line))
        except SystemExit as end:
            code = int(end.code or 0)
        return Done(code, *capfd.readouterr())

    return call


@pytest.mark.parametrize(
    ("line", "reason"),
    [
        ("sort -rh in.txt", "-h only prints"),
        ("sort in.txt -h", "-h only prints"),
        ("files ls -lh", "-h only prints"),
        ("files du -h reports", "-h only prints"),
        ("sql -header", "-h"),
        ("kv put key -h", "-h only prints"),
        ("lock name df -h", "-h only prints"),
        ("-h kv get key", "-h only prints"),
        ("sort --version in.txt", "quorate --version"),
        ("sort in.txt -o a -o b", "given twice"),
        ("backup restore . --database a --database b", "given twice"),
        ("topic create t --compact --no-compact", "contradict"),
        ("sort in.txt -o out.gz", "ends in .gz"),
        ("sort in.txt -o out.txt.ZST", "ends in .zst"),
        ("sort in.csv --key n -o out.parquet", "ends in .parquet"),
        ("sort in.csv --key n -o out.jsonl", "ends in .jsonl"),
        ("sort in.csv --key n -o out.tsv", "ends in .tsv"),
        ("sort in.jsonl --key n -o out.csv", "ends in .csv"),
        ("sort in.jsonl -o out.csv", "ends in .csv"),
        ("sort in.txt -o out.xlsx", "ends in .xlsx"),
        ("sort in.txt --record-size 2", "--record-size needs"),
        ("sort in.txt --format records --record-size 2 -r", "records are sorted"),
        ("sort in.jsonl --format jsonl --key n -t ,", "are for csv"),
        ("sort in.txt -k1 --quotes", "--quotes needs"),
        ("sort -c in.txt -o out", "-c writes nothing"),
        ("sort -c in.txt --json", "-c writes nothing"),
        ("sort-generate 1 out.gz", "ends in .gz"),
        ("database save shop out.sql", "ends in .sql"),
        ("sql shop --save out.db.gz", "ends in .gz"),
        ("sql shop --save ''", "need a file"),
        ("sql shop --list", "--list takes no database"),
        ("sql --list --csv", "no --csv"),
        ("sql shop .dump --json", "prints SQL"),
        ("sql shop '.import in.jsonl t'", "ends in .jsonl"),
        ("sql shop 'BEGIN; CREATE TABLE t(x);'", "without COMMIT"),
        ("map save users out.json", "ends in .json"),
        ("snapshot save out.gz", "ends in .gz"),
        ("backup save out.tar.gz", "ends in .gz"),
        ("recover --data-dir . --name a --address 127.0.0.1:1 --losses out.csv", "ends in .csv"),
        ("simulate --seed 1 --trace out.gz", "ends in .gz"),
        ("simulate --seed 1 --seeds 2-3", "--seed runs one"),
        ("simulate --seeds 3-2 --json", "invalid seed range"),
        ("kv compact 0", "at least 1"),
        ("files trash top --days 1 --empty", "not allowed with"),
        ("files quota top --none --bytes 1G", "not both"),
        ("files cat top/file --json", "--json"),
        ("files cp quorate:top/file - --json", "--json"),
        ("member place a", "--weight or --zone"),
        ("registry list api -- true", "runs no command"),
        ("registry register api a:1 --metadata k=1 --metadata k=2 -- true", "given twice"),
        ("lock --lis name -- true", "--list runs no command"),
        ("dev --nodes 5 --data-dir . stop node1", "only for starting"),
        ("doctor --url memory: --config in.txt", "not both"),
        ("queue failed jobs --delete 80/0000000000000007", "was set aside"),
    ],
)
def test_what_is_not_honoured_is_refused(command: Command, line: str, reason: str) -> None:
    done = command(line)
    assert (done.code, done.out) == (2, "")
    assert reason in done.error
    assert {path.name for path in Path().iterdir()} == set(FILES)


@pytest.mark.parametrize(
    "line",
    [
        "kv get --url memory: -h",
        "sort in.txt --help",
        "-h kv",
        "sort in.txt -o out.csv",
        "sort in.csv --key n -o out.csv -o out.csv",
        "sort in.jsonl --key n -o out.json",
        "queue failed jobs",
        "sql shop 'BEGIN; SELECT 1'",
        "sql shop 'BEGIN; CREATE TABLE t(x); ROLLBACK; BEGIN'",
    ],
)
def test_what_has_one_meaning_is_done(command: Command, line: str) -> None:
    assert command(line).code == 0


def test_the_options_of_an_alias_can_be_overridden() -> None:
    twice = ["get", "key", "--url", "file:a", "--url", "memory:"]
    assert kv.build_parser().parse_args(twice).url == "memory:"
    parser = backup.build_parser()
    for name in "ab":
        assert parser.parse_args(["restore", ".", "--map", name]).map == name


def test_json_keeps_the_bytes_of_a_map_s_value(capsys: pytest.CaptureFixture[str]) -> None:
    arguments = map_command.build_parser().parse_args(["get", "users", "ann", "--json"])
    map_command._print("ann", b"\xff", arguments)
    assert json.loads(capsys.readouterr().out)["value_base64"] == "/w=="


def test_the_shell_s_lists_follow_the_format(command: Command) -> None:
    done = command("sql shop 'CREATE TABLE t(x);\n.tables\n.schema' --json")
    assert [*map(json.loads, done.out.splitlines())] == [
        {"name": "t"},
        {"sql": "CREATE TABLE t(x)"},
    ]


@pytest.mark.slow
@pytest.mark.parametrize(("given", "code"), [("2K\n1G\n", 2), ("", 0)])
def test_sizes_from_a_pipe_are_not_answered_with_the_help(given: str, code: int) -> None:
    line = [sys.executable, "-m", "quorate", "sort", "-h"]
    done = subprocess.run(line, input=given, capture_output=True, text=True, check=False)
    assert (done.returncode, bool(done.stdout)) == (code, not code)
