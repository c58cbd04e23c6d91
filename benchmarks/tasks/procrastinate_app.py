"""The module of Procrastinate's worker."""

from __future__ import annotations

import os

import procrastinate

from benchmarks.tasks import functions

app = procrastinate.App(
    connector=procrastinate.PsycopgConnector(conninfo=os.getenv("DATABASE_URL", ""), max_size=10)
)
app.task(name="blocking")(functions.blocking)
app.task(name="asynchronous")(functions.asynchronous)
