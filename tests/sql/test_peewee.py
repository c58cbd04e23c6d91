"""Peewee's models give the same results in a database as in a file."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta, timezone

from peewee import DateField, DateTimeField, Model, SqliteDatabase, TimeField
from quorate.sql.peewee import QuorateDatabase

UNITS = ("year", "month", "day", "hour", "minute", "second")
MOMENTS = (
    datetime(2030, 12, 31, 23, 59, 58, 999_999, UTC).replace(tzinfo=None),
    datetime(2024, 2, 29, 0, 30, tzinfo=timezone(timedelta(hours=2))),
)


def results_in(database: SqliteDatabase) -> list[object]:
    class Event(Model):
        at = DateTimeField(null=True)
        day = DateField(null=True)
        time = TimeField(null=True)

    with database.bind_ctx([Event]), database.connection_context():
        database.create_tables([Event])
        with database.atomic():
            for moment in MOMENTS:
                Event.create(at=moment, day=moment.date(), time=moment.time())
        parts = [getattr(Event.at, unit) for unit in UNITS] + [Event.day.month, Event.time.minute]
        starts = [Event.at.truncate(unit) for unit in UNITS] + [Event.day.truncate("year")]
        found = [*Event.select(*parts, *starts).tuples()]
        Event.create()
        return [*found, Event.select().where(Event.at.year == 2030).count()]


def test_parts_of_dates_are_those_of_a_file() -> None:
    database = QuorateDatabase("memory:", pragmas={"foreign_keys": 1})
    database.unregister_function("date_part")  # only `memory:` could run these
    database.unregister_function("date_trunc")
    assert results_in(database) == results_in(SqliteDatabase(":memory:"))
