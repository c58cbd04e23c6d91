"""A sort shows neither private rows nor passwords to others."""

from __future__ import annotations

import stat
import traceback
from pathlib import Path

import pytest

import quorate


@pytest.mark.parametrize("mode", [0o600, 0o640, 0o666])
def test_an_output_keeps_the_mode_of_the_file_that_it_replaces(tmp_path: Path, mode: int) -> None:
    path = tmp_path / "rows"
    path.write_text("b\na\n")
    path.chmod(mode)
    quorate.sort(path, path)
    modes = {each.name: stat.S_IMODE(each.stat().st_mode) for each in tmp_path.iterdir()}
    assert modes == {"rows": mode, "rows.manifest.json": mode}


def test_errors_hide_the_password_of_an_address(tmp_path: Path) -> None:
    address = "memory://ann:hunter2@host/*.csv"
    with pytest.raises(quorate.QuorateError, match="ann@host") as raised:
        quorate.sort(address, tmp_path / "out")
    assert "hunter2" not in "".join(traceback.format_exception(raised.value))
