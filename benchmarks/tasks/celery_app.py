"""The module of Celery's worker. As with Quorate, a task whose process dies runs again."""

from __future__ import annotations

from celery import Celery

from benchmarks.tasks import functions

app = Celery()
app.conf.update(task_acks_late=True, task_reject_on_worker_lost=True)
app.task(name="blocking")(functions.blocking)
