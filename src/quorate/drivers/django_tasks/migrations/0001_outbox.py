"""Creates the table in which tasks wait for the commit of their transaction."""

from __future__ import annotations

from typing import Any

from django.db import migrations

from quorate.tasks.outbox.table import create_outbox


def _create(_apps: object, editor: Any) -> None:
    create_outbox(editor.connection)


class Migration(migrations.Migration):
    """Going back keeps the table, which may have committed tasks."""

    operations = (migrations.RunPython(_create, migrations.RunPython.noop, atomic=True),)
    atomic = False  # MySQL can't create a table in a transaction of the migration
