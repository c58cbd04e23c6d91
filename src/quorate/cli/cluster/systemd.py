"""Reports a node's state to systemd, by the protocol of sd_notify(3).

A node is ready once it has read its data and listens. It must not wait for a leader: the first node
of three would never start, and systemd would kill the survivors of a lost majority again and again.
The status says whether there is a leader.
"""

from __future__ import annotations

import logging
import os
import socket
import threading
from queue import Empty, SimpleQueue
from typing import Final

from quorate.platforms.clocks import thread_clock

EXTEND_EVERY_SECONDS: Final = 1.0
EXTEND_BY_SECONDS: Final = 90
FLUSH_SECONDS: Final = 1.0

logger = logging.getLogger("quorate")


class Notifier:
    """Sends to $NOTIFY_SOCKET, and does nothing without it. No method raises an error.

    It takes the variable out of the environment, so that no child process speaks for the node. A
    thread sends: reading a log blocks the event loop, and a busy systemd must not block the node.
    """

    def __init__(self) -> None:
        self._address = os.environ.pop("NOTIFY_SOCKET", "")
        self._messages: SimpleQueue[str | None] = SimpleQueue()
        self._status = ""
        self._is_reading = self._has_warned = False
        self._work_clock = thread_clock()
        self._sender = threading.Thread(target=self._run, name="quorate-systemd", daemon=True)
        if self._address:
            self._sender.start()

    @property
    def enabled(self) -> bool:
        """Whether a service manager has asked for notifications."""
        return bool(self._address)

    def status(self, text: str) -> None:
        """Set the line that `systemctl status` shows."""
        if text != self._status:
            self._post(text)

    def reading(self) -> None:
        """Extend the start's timeout until `ready`, as long as the creating thread does work.

        So a long log is read to its end, but a start on a disk that hangs times out.
        """
        self._is_reading = True
        self._post("reading its data", f"EXTEND_TIMEOUT_USEC={EXTEND_BY_SECONDS * 1_000_000}")

    def ready(self, status: str) -> None:
        """End the start: `systemctl start` returns."""
        self._is_reading = False
        self._post(status, "READY=1")

    def stopping(self) -> None:
        """Report that the node has begun to stop."""
        self._post("stopping", "STOPPING=1")

    def close(self) -> None:
        """Send what is left, waiting for at most a second."""
        if self.enabled:
            self._messages.put(None)
            self._sender.join(FLUSH_SECONDS)

    def _post(self, status: str, *fields: str) -> None:
        self._status = status
        if self.enabled:
            # A line break in an error's text would begin another field.
            self._messages.put("\n".join((*fields, f"STATUS={' '.join(status.split())[:1000]}")))

    def _run(self) -> None:
        worked = 0
        while True:
            try:
                message = self._messages.get(timeout=EXTEND_EVERY_SECONDS)
            except Empty:
                before, worked = worked, self._work_clock()
                if self._is_reading and worked > before:
                    self._send(f"EXTEND_TIMEOUT_USEC={EXTEND_BY_SECONDS * 1_000_000}")
                continue
            if message is None:
                return
            self._send(message)

    def _send(self, message: str) -> None:
        is_abstract = self._address.startswith("@")
        address = f"\0{self._address[1:]}" if is_abstract else self._address
        try:
            with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sender:
                sender.sendto(message.encode(errors="replace"), address)
        except OSError as error:
            if not self._has_warned:
                self._has_warned = True
                logger.warning("can't notify systemd at %s: %s", self._address, error)
