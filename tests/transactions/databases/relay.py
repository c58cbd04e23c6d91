"""The network before a database server. It can break at the moment in which a statement passes."""

from __future__ import annotations

import socket
import threading
from collections.abc import Callable
from contextlib import suppress
from typing import NamedTuple


class Trap(NamedTuple):
    text: bytes
    action: Callable[[], object]
    is_run: bool
    effect: str


class Relay:
    """Passes connections on to the port `to`, which may change. With None, it refuses them."""

    def __init__(self, to: int) -> None:
        self.to: int | None = to
        self.has_sprung = threading.Event()
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.port = self._listener.getsockname()[1]
        self._traps: list[Trap] = []
        self._turn = threading.Lock()
        self._sockets: set[socket.socket] = set()
        threading.Thread(target=self._accept, daemon=True).start()

    def at(self, text: str, action=lambda: None, *, is_run=False, effect="cut") -> None:
        """Call `action` before the server gets `text`, or with `is_run` before its answer leaves.

        No request passes meanwhile. Then that connection is "cut", or it goes "silent" on both
        sides, or only the client's side is closed ("vanished"), or there is no effect ("none").
        """
        self.has_sprung.clear()
        self._traps[:] = [Trap(text.encode(), action, is_run, effect)]

    def close(self) -> None:
        for each in (self._listener, *list(self._sockets)):
            shut(each)
            each.close()

    def _accept(self) -> None:
        while True:
            try:
                client, _ = self._listener.accept()
            except OSError:
                return
            try:
                server = socket.create_connection(("127.0.0.1", self.to or 0))
            except OSError:
                client.close()
                continue
            self._sockets |= {client, server}
            for each in (client, server):
                each.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            sprung: list[Trap] = []
            for pair in ((client, server), (server, client)):
                arguments = (*pair, sprung, pair[0] is client)
                threading.Thread(target=self._pass_on, args=arguments, daemon=True).start()

    def _pass_on(self, source, sink, sprung: list[Trap], is_request) -> None:
        with suppress(OSError):
            while data := source.recv(65536):
                with self._turn:
                    if is_request and self._traps and self._traps[0].text in data:
                        sprung.append(self._traps.pop())
                    if sprung and is_request != sprung[0].is_run:
                        sprung[0].action()
                        self.has_sprung.set()
                        if sprung[0].effect == "vanished":
                            shut(source if is_request else sink)
                        if sprung[0].effect in {"silent", "vanished"}:
                            return
                        if sprung.pop().effect == "cut":
                            break
                sink.sendall(data)
        if not sprung or sprung[0].effect in {"cut", "none"}:
            shut(sink)
            shut(source)
            self._sockets.discard(source)
            source.close()


def shut(each: socket.socket) -> None:
    with suppress(OSError):
        each.shutdown(socket.SHUT_RDWR)
