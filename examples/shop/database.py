"""The shop's tables. They are where QUORATE_URL points: in your PostgreSQL, or on a cluster."""

import functools
import os

from sqlalchemy import create_engine, make_url, text

import quorate
from quorate.tasks import create_outbox

PRICES = {"kettle": 30, "toaster": 45}
STOCK = 12
TABLES = (
    "stock (item TEXT PRIMARY KEY, units INTEGER)",
    "orders (id BIGINT PRIMARY KEY, customer TEXT, item TEXT, price INTEGER, state TEXT)",
)

if (url := os.environ.get("QUORATE_URL", "")).startswith("postgres"):
    engine = create_engine(make_url(url).set(drivername="postgresql+psycopg"), pool_pre_ping=True)
else:
    engine = create_engine("quorate:///shop")


@functools.cache
def client() -> quorate.Client:
    """Return this process's client of Quorate."""
    return quorate.Client()


def create_tables() -> None:
    """Create the tables and fill the shelves, unless that was done before."""
    with engine.begin() as connection:
        for table in TABLES:
            connection.execute(text(f"CREATE TABLE IF NOT EXISTS {table}"))
        fill = text("INSERT INTO stock VALUES (:item, :units) ON CONFLICT DO NOTHING")
        connection.execute(fill, [{"item": item, "units": STOCK} for item in PRICES])
        create_outbox(connection)


if __name__ == "__main__":
    create_tables()
