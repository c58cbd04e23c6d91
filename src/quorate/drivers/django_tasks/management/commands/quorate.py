"""`manage.py quorate ...`: Quorate's commands, with the project's settings and store."""

from __future__ import annotations

import os
import subprocess
import sys
from argparse import REMAINDER, ArgumentParser
from typing import Any

from django.conf import settings
from django.core.management.base import BaseCommand

from quorate.drivers.django_tasks.backend import configured_backends


class Command(BaseCommand):
    """Runs `quorate` in the place of this process."""

    help = "Run a command of Quorate for this project, such as `worker`, `task list` or `console`."

    def add_arguments(self, parser: ArgumentParser) -> None:
        """Take the rest of the command line as it is."""
        parser.add_argument("command", nargs=REMAINDER)

    def handle(self, *_: object, **options: Any) -> None:
        """Become the command, so that signals reach it."""
        environment = {**os.environ, "PYTHONPATH": os.pathsep.join(sys.path)}
        environment["DJANGO_SETTINGS_MODULE"] = settings.SETTINGS_MODULE
        if url := next((backend.url for backend in configured_backends()), None):
            environment["QUORATE_URL"] = url
        line = [sys.executable, "-m", "quorate", *options["command"]]
        if sys.platform == "win32":  # there `exec` would return to the shell at once
            sys.exit(subprocess.call(line, env=environment))  # noqa: S603  the user's own command
        os.execve(sys.executable, line, environment)  # noqa: S606  the same
