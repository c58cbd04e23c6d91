"""Commands take no empty password, and never repeat one."""

from __future__ import annotations

import io

import pytest
from tests.cli.commands import here

from quorate.cli.access.user import read_password


@pytest.mark.parametrize("command", ["add", "passwd"])
@pytest.mark.parametrize("given", ["", "\n", "\r\n"])
def test_the_end_of_the_input_is_no_password(capsys, monkeypatch, command, given) -> None:
    monkeypatch.setattr("sys.stdin", io.StringIO(given))
    done = here(capsys, "user", command, "root", "--url", "memory:")
    assert done.code
    assert "can't be empty" in done.error


def test_a_password_from_a_windows_file_is_the_same(monkeypatch) -> None:
    monkeypatch.setattr("sys.stdin", io.StringIO("\ufeff a b \r\n"))
    assert read_password("") == " a b "


@pytest.mark.parametrize("words", [["--password", "hunter2"], ["--passphrase=hunter2"]])
def test_an_unknown_option_for_a_secret_is_not_repeated(capsys, words) -> None:
    with pytest.raises(SystemExit):
        here(capsys, "kv", "get", "key", *words)
    shown = capsys.readouterr().err
    assert "--pass" in shown
    assert "hunter2" not in shown
