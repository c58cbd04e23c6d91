"""A worker's child process: it imports the program, and runs what its parent sends."""

from __future__ import annotations

import logging
import os
import signal
import socket
import sys
import threading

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
    _ignore_except_in_forks(*signals.named("SIGTERM", "SIGINT", "SIGHUP"))
    sys.stdout.reconfigure(line_buffering=True)  # type: ignore[union-attr]  # a kill must not lose output
    load_program(modules)
    log_to_stderr(logging.WARNING)
    threads.lend_main_thread(lambda: loops.run(serve_parent(channel)))


def _ignore_except_in_forks(*numbers: signal.Signals) -> None:
    """Ignore signals, but let a task end the processes that it forks, as `multiprocessing` does."""

    def ignore(*_: object) -> None:
        """Unlike SIG_IGN, a handler is not passed on to other programs."""

    earlier = {number: signal.signal(number, ignore) for number in numbers}
    if sys.platform != "win32":
        forking = threading.local()

        def hold() -> None:
            # A signal that reached the fork before it has its handlers back would be lost.
            forking.mask = signal.pthread_sigmask(signal.SIG_BLOCK, numbers)

        def release() -> None:
            signal.pthread_sigmask(signal.SIG_SETMASK, forking.mask)

        def restore() -> None:
            for number, handler in earlier.items():
                if signal.getsignal(number) is ignore:  # the program may have set its own
                    signal.signal(number, handler)
            release()

        os.register_at_fork(before=hold, after_in_parent=release, after_in_child=restore)


if __name__ == "__main__":
    main()
