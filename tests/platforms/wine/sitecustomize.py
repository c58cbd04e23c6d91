"""Works around a bug of Wine before 9.2, in each process with this folder in PYTHONPATH.

While one thread sends on a non-blocking socket, Wine refuses the sends of others as if the buffer
were full. Windows does not (Wine's commit aac09982625 has the fix and a test). asyncio wakes its
loop with such a send, and takes the refusal to mean that a wake-up is pending. So the loop could
sleep for ever with a callback in its queue. Here the threads take turns.
"""

import threading
from asyncio.proactor_events import BaseProactorEventLoop
from asyncio.selector_events import BaseSelectorEventLoop

_sending = threading.RLock()  # a signal handler or a finalizer may wake a loop in between


def _in_turns(wake):
    def wake_in_turn(loop):
        with _sending:
            wake(loop)

    return wake_in_turn


for _kind in (BaseProactorEventLoop, BaseSelectorEventLoop):
    _kind._write_to_self = _in_turns(_kind._write_to_self)
