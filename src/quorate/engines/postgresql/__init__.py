"""The engine for `postgresql://`: stores data in a schema of an existing PostgreSQL."""

from quorate.engines.postgresql.store import PostgreSqlStore

__all__ = ["PostgreSqlStore"]
