"""`quorate.tasks.django`: an app with a backend for `django.tasks`.

A task is a row in the project's own database until a worker takes it, so it runs only if the
surrounding `atomic()` commits. Before Django 6.0, it needs the package `django-tasks`.
"""

from quorate.drivers.django_tasks.backend import Backend
from quorate.drivers.django_tasks.definition import Task, task

__all__ = ["Backend", "Task", "task"]
