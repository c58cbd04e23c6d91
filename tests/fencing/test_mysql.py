"""The dialect mysql notices a missing transaction. MariaDB runs its statements as MySQL does."""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial

import pytest
from sqlalchemy import Connection, create_engine
from tests.shared_servers import SharedServers
from tests.transactions.conftest import _create

from quorate import InvalidRequest
from quorate.fencing import SqlFence
from quorate.fencing.sqlalchemy import SqlAlchemyFence

pytestmark = pytest.mark.peer


@pytest.fixture
def autocommit(shared_servers: SharedServers) -> Iterator[Connection]:
    engine = create_engine(_create(shared_servers, "mariadb"), isolation_level="AUTOCOMMIT")
    with engine.connect() as connection:
        engine.dialect.is_mariadb = False
        SqlAlchemyFence().create(connection)
        yield connection
        connection.exec_driver_sql("DROP TABLE quorate_fences")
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
