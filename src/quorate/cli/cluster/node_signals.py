"""The signals by which `quorate dev` cuts a node off from the others, and connects it again."""

from __future__ import annotations

import signal
from typing import Final

CUT: Final = signal.SIGUSR1
CONNECT: Final = signal.SIGUSR2
