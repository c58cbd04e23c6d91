# The public path of a driver, for type checkers: see quorate/aliases.py.
from quorate.drivers.asgi import *  # noqa: F403
