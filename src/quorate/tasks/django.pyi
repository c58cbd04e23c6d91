# The public path of a driver, for type checkers: see quorate/aliases.py.
from quorate.drivers.django_tasks import *  # noqa: F403
