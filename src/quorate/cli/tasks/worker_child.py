"""A worker's child process: it imports the program, and runs what its parent sends."""

from __future__ import annotations

import logging
import socket
import sys

from quorate.cli.tasks.worker_program import load_program, log_to_stderr
from quorate.platforms import loops, processes, signals
from quorate.transactions.steps import threads
from quorate.transactions.steps.processes import serve_parent


def main() -> None:
    """Take the modules, the channel's descriptor and the parent's id from the command line."""
    *modules, descriptor, parent = sys.argv[1:]
    channel = socket.socket(fileno=int(descriptor))
    channel.set_inheritable(False)
    processes.end_with_parent(int(parent), *signals.named("SIGKILL"))
    # A supervisor may signal all processes of a service. The parent decides when this one stops.
    signals.ignore_except_in_forks(*signals.named("SIGTERM", "SIGINT", "SIGHUP"))
    sys.stdout.reconfigure(line_buffering=True)  # type: ignore[union-attr]  # a kill must not lose output
    load_program(modules)
    log_to_stderr(logging.WARNING)
    threads.lend_main_thread(lambda: loops.run(serve_parent(channel)))


if __name__ == "__main__":
    main()
