"""The dialect mysql notices a missing transaction. MariaDB runs its statements as MySQL does."""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial
from uuid import uuid4

import pytest
from sqlalchemy import Connection, create_engine
from tests.shared_servers import SharedServers

from quorate import InvalidRequest
from quorate.fencing import SqlFence
from quorate.fencing.sqlalchemy import SqlAlchemyFence

pytestmark = pytest.mark.peer


@pytest.fixture
def autocommit(shared_servers: SharedServers) -> Iterator[Connection]:
    name = f"fenced_{uuid4().hex}"
    engine = create_engine(
        f"mysql+pymysql://{shared_servers.mariadb()}", isolation_level="AUTOCOMMIT"
    )
    with engine.connect() as connection:
        connection.exec_driver_sql(f"CREATE DATABASE {name}")
        connection.exec_driver_sql(f"USE {name}")
        engine.dialect.is_mariadb = False
        SqlAlchemyFence().create(connection)
        yield connection
        connection.exec_driver_sql(f"DROP DATABASE {name}")
    engine.dispose()


@pytest.mark.parametrize("caller", ["driver", "sqlalchemy"])
def test_autocommit_needs_an_explicit_transaction(autocommit: Connection, caller: str) -> None:
    check = partial(SqlAlchemyFence().check, autocommit)
    if caller == "driver":
        check = partial(
            SqlFence("mysql", paramstyle="format").check, autocommit.connection.cursor()
        )
    with pytest.raises(InvalidRequest, match="autocommit"):
        check("ledger", 5)
    autocommit.exec_driver_sql("BEGIN")
    check("ledger", 5)
    autocommit.exec_driver_sql("COMMIT")
