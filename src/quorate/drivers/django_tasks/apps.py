"""The app, which brings the outbox's migration and the command `manage.py quorate`."""

from django.apps import AppConfig


class QuorateTasksConfig(AppConfig):
    """Its label names it in migrations, and for database routers."""

    name = "quorate.drivers.django_tasks"
    label = "quorate_tasks"
