"""The guide's examples run as they stand, with the databases of the tests."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest
from sqlalchemy import create_engine, text
from tests.shared_servers import SharedServers

ROOT = Path(__file__).parents[2]
GUIDE = (ROOT / "docs/how-to/transactions.md").read_text()


@pytest.mark.system
@pytest.mark.slow
def test_the_guide_moves_money_books_a_trip_and_runs_a_plan(
    shared_servers: SharedServers, databases: Callable[[str], str], tmp_path: Path
) -> None:
    money, trip, _, service, plan = re.findall(r"```python\n(.*?)```", GUIDE, re.DOTALL)
    engines = []
    for driver in ("postgresql+psycopg", "mysql+pymysql"):
        url = databases(driver)
        (shown,) = re.findall(rf'"({re.escape(driver)}://.*?)"', money)
        money = money.replace(shown, url)
        engines.append(create_engine(url))
        with engines[-1].begin() as connection:
            connection.execute(text("DROP TABLE IF EXISTS account"))
            connection.execute(text("CREATE TABLE account (owner VARCHAR(9), balance INT)"))
            connection.execute(text("INSERT INTO account VALUES ('kim', 100)"))

    def run(code: str) -> str:
        (tmp_path / "travel.py").write_text(code)
        return subprocess.run(
            [sys.executable, "travel.py"],
            env={**os.environ, "QUORATE_URL": shared_servers.cluster()},
            cwd=tmp_path,
            stdout=subprocess.PIPE,
            text=True,
            check=True,
        ).stdout

    run(money)
    balances = []
    for engine in engines:
        with engine.begin() as connection:
            balances.append(connection.execute(text("SELECT balance FROM account")).scalar())
            connection.execute(text("DROP TABLE account"))
        engine.dispose()
    assert balances == [70, 130]
    assert run(trip).splitlines() == [
        "booked a hotel in Rome",
        "cancelled room 12",
        "all flights to Rome are full",
    ]
    assert run(plan) == "paid 3\n"
    check = "\nprint([route.path for route in app.routes][-1])"
    assert run(service + check) == "/seats\n"
