"""The exit codes that all commands share, and the message for a misused -h."""

from __future__ import annotations

from typing import Final

EXIT_FAILED: Final = 1
EXIT_MISUSE: Final = 2
EXIT_UNAVAILABLE: Final = 3
EXIT_INTERRUPTED: Final = 130
EXIT_UNREAD: Final = 141
"""What a shell shows for a program that wrote to a pipe which nobody reads any more."""
SHORT_HELP: Final = (
    "-h only prints the help, and names no host or sizes: leave it out, or use --help"
)
