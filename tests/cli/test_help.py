"""Every command explains itself, and explaining is quick because it loads little."""

from __future__ import annotations

import argparse
import importlib
import re
import subprocess
import sys
from collections.abc import Iterator, Mapping
from pathlib import Path

import pytest

from quorate.cli.main import COMMANDS, GROUPS, SHARED_OPTIONS
from quorate.cli.options import add_connection

from .commands import here

REFERENCE = Path(__file__).parents[2] / "docs" / "reference" / "command-line.md"


def parsers_of(parser: argparse.ArgumentParser) -> Iterator[argparse.ArgumentParser]:
    yield parser
    for action in parser._actions:
        if isinstance(action.choices, Mapping):
            for inner in action.choices.values():
                yield from parsers_of(inner)


PARSERS = [
    pytest.param(parser, id=parser.prog)
    for module, _ in COMMANDS.values()
    for parser in parsers_of(importlib.import_module(module).build_parser())
]


@pytest.mark.parametrize("parser", PARSERS)
def test_help_says_what_a_command_does_with_an_example(parser: argparse.ArgumentParser) -> None:
    assert parser.description
    shown = parser.format_help()
    chooses = any(
        isinstance(action.choices, Mapping) and action.required for action in parser._actions
    )
    assert chooses or f"example:\n  {parser.prog}" in shown or "example:\n  eval" in shown
    for action in parser._actions:
        if action.option_strings:
            assert action.help, action.option_strings


@pytest.mark.parametrize("parser", PARSERS)
def test_every_command_and_subcommand_prints_its_help(
    parser: argparse.ArgumentParser, capsys: pytest.CaptureFixture[str]
) -> None:
    for option in ("--help", "-h"):
        with pytest.raises(SystemExit, match=r"^0$"):
            here(capsys, *parser.prog.split()[1:], option)
        assert capsys.readouterr() == (parser.format_help(), "")


@pytest.mark.parametrize("parser", PARSERS)
def test_the_reference_names_every_command_and_option(parser: argparse.ArgumentParser) -> None:
    _, command, *inner = parser.prog.split()
    text = REFERENCE.read_text().partition(f"## `quorate {command}`")[2].partition("\n## ")[0]
    assert text
    for name in inner:
        assert f"- **`{name} " in text or f"- **`{name}`" in text
    # "All" includes the options of the section that it links to.
    for anchor in re.findall(r"\(#([\w-]+)\): (?:.*; )?all\b", text):
        heading = anchor.replace("quorate-", "`quorate ", 1) + "`"
        if anchor.startswith("options-"):
            heading = "Options and exit codes"
        text += REFERENCE.read_text().partition(f"## {heading}")[2].partition("\n## ")[0]
    for action in parser._actions:
        if action.help != argparse.SUPPRESS:
            for option in action.option_strings[:1]:
                assert option == "-h" or f"`{option}`" in text, option


def test_the_overview_lists_every_command_once_under_its_purpose(
    capsys: pytest.CaptureFixture[str],
) -> None:
    done = here(capsys, "--help")
    assert done.code == 0
    _, *groups, _ = (each.splitlines() for each in done.out.split("\n\n"))
    listed = {heading: [line.split()[0] for line in lines] for heading, *lines in groups}
    assert listed == {f"{purpose}:": list(group) for purpose, group in GROUPS.items()}
    assert sorted(name for names in listed.values() for name in names) == sorted(COMMANDS)


def test_the_commands_of_each_heading_have_a_folder_of_their_own() -> None:
    folders = [{module.split(".")[2] for module, _ in each.values()} for each in GROUPS.values()]
    assert [len(each) for each in folders] == [1] * len(GROUPS)
    assert len(set().union(*folders)) == len(GROUPS)


def test_the_overview_loads_no_command() -> None:
    code = (
        "import sys; from quorate.cli.main import run; run(['--help']);"
        "loaded = {name.partition('.')[0] for name in sys.modules};"
        "assert not loaded & {'shtab', 'rich', 'aiohttp', 'argparse'}, loaded"
    )
    subprocess.run([sys.executable, "-c", code], check=True, stdout=subprocess.DEVNULL)


def test_a_command_that_is_none_is_misuse(capsys: pytest.CaptureFixture[str]) -> None:
    done = here(capsys, "burn")
    assert done.code == 2
    assert "there is no command 'burn'" in done.error
    assert "did you mean status?" in here(capsys, "stauts").error
    assert here(capsys).code == 2


def test_options_may_stand_before_the_command(capsys: pytest.CaptureFixture[str]) -> None:
    for line in (
        "--url memory: --json kv put a b",
        "kv --url memory: --json put a b",
        "--json kv --url=memory: put a b",
    ):
        assert here(capsys, *line.split()).out == '{"revision": 2}\n'


def test_these_are_the_options_that_all_commands_share() -> None:
    parser = argparse.ArgumentParser(add_help=False)
    add_connection(parser)
    assert {name for action in parser._actions for name in action.option_strings} == {
        *SHARED_OPTIONS
    }


def test_help_is_a_command_too(capsys: pytest.CaptureFixture[str]) -> None:
    assert here(capsys, "help") == here(capsys, "--help")
    with pytest.raises(SystemExit, match="0"):
        here(capsys, "help", "kv")
    assert capsys.readouterr().out.startswith("usage: quorate kv ")


def test_a_path_that_cannot_be_used_is_named_in_one_line(
    capsys: pytest.CaptureFixture[str], tmp_path: Path
) -> None:
    (tmp_path / "file").touch()
    done = here(capsys, "dev", "--data-dir", str(tmp_path / "file" / "data"))
    assert done.code != 0
    assert done.error.startswith("quorate: ")
    assert str(tmp_path / "file") in done.error
    assert done.error.count("\n") == 1
