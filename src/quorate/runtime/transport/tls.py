"""Mutual TLS from three files, which are reloaded when they change.

Invariants: neither side accepts a connection without a certificate, unless a server is told to. A
renewed certificate needs no restart: the files are checked at each new connection. If they have
changed but do not match, for example while they are being replaced, the old ones stay in use.
"""

from __future__ import annotations

import logging
import os
import ssl
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Self, TypeAlias

import msgspec

from quorate.errors import ConfigurationError

logger = logging.getLogger("quorate.transport")

FileState: TypeAlias = tuple[int, int, int, int]


class TlsConfig(msgspec.Struct, frozen=True):
    """Paths of PEM files: your certificate (chain), its key, and the certificate authority (CA).

    Nodes and their clients need all three. For etcd, the CA alone may be enough.
    """

    certificate: str = ""
    key: str = ""
    authority: str = ""

    @classmethod
    def of_environment(cls) -> TlsConfig | None:
        """Read QUORATE_TLS_CERTIFICATE, _KEY and _AUTHORITY; None if none of them is set."""
        names = cls.__struct_fields__
        files = [os.environ.get(f"QUORATE_TLS_{name.upper()}", "") for name in names]
        return cls(*files) if any(files) else None

    def states(self) -> tuple[FileState | None, ...]:
        """Return a value that changes whenever one of the files changes."""
        return tuple(_state(path) for path in (self.certificate, self.key, self.authority))

    def server_context(self) -> ssl.SSLContext:
        """Return a context for a server. Raises ConfigurationError."""
        return self._load(ssl.PROTOCOL_TLS_SERVER)

    def client_context(self) -> ssl.SSLContext:
        """Return a context for a client, which also checks the host name.

        Raises ConfigurationError.
        """
        return self._load(ssl.PROTOCOL_TLS_CLIENT)

    def _load(self, protocol: int) -> ssl.SSLContext:
        if not (self.certificate and self.key and self.authority):
            raise ConfigurationError(
                "nodes and their clients need all three TLS files: certificate, key and "
                "certificate authority (CA)"
            )
        context = ssl.SSLContext(protocol)
        context.minimum_version = ssl.TLSVersion.TLSv1_2
        context.verify_mode = ssl.CERT_REQUIRED
        try:
            context.load_cert_chain(self.certificate, self.key, password=_no_password)
            context.load_verify_locations(self.authority)
        except (OSError, ValueError) as error:
            raise ConfigurationError(
                f"the TLS files {self.certificate}, {self.key} and {self.authority} cannot be "
                f"used ({error}): they must be readable PEM files, and the key must have no "
                "password and must match the certificate"
            ) from error
        return context


class ReloadingContext(ssl.SSLContext):
    """A TLS context that uses the current files for each new connection.

    The event loops call `wrap_bio` once per connection. This call goes to an inner context, which
    is created again when the files change. A new one is needed, because a context can't remove an
    authority or forget its sessions.
    """

    _make: Callable[[], ssl.SSLContext]
    _config: TlsConfig
    _state: tuple[FileState | None, ...]
    _current: ssl.SSLContext

    @classmethod
    def for_server(
        cls, config: TlsConfig, *, protocols: Sequence[str] = (), is_mutual: bool = True
    ) -> Self:
        """Return a context for a server that offers these protocols (ALPN).

        Unless it `is_mutual`, clients are not asked for a certificate. Raises ConfigurationError.
        """

        def make() -> ssl.SSLContext:
            context = config.server_context()
            if not is_mutual:
                context.verify_mode = ssl.CERT_NONE
            if protocols:
                context.set_alpn_protocols(protocols)
            return context

        return cls._of(ssl.PROTOCOL_TLS_SERVER, config, make)

    @classmethod
    def for_client(cls, config: TlsConfig) -> Self:
        """Return a context for a client. Raises ConfigurationError."""
        return cls._of(ssl.PROTOCOL_TLS_CLIENT, config, config.client_context)

    def wrap_bio(
        self,
        incoming: ssl.MemoryBIO,
        outgoing: ssl.MemoryBIO,
        server_side: bool = False,  # noqa: FBT001, FBT002 - the signature is ssl's
        server_hostname: str | bytes | None = None,
        session: ssl.SSLSession | None = None,
    ) -> ssl.SSLObject:
        """Start a connection with the current files."""
        return self.current().wrap_bio(incoming, outgoing, server_side, server_hostname, session)

    def current(self) -> ssl.SSLContext:
        """Return the context of the current files."""
        self._refresh()
        return self._current

    @classmethod
    def _of(cls, protocol: int, config: TlsConfig, make: Callable[[], ssl.SSLContext]) -> Self:
        self = cls(protocol)
        self._make = make
        self._config = config
        # Checked before loading, so that a change in between is noticed later.
        self._state = config.states()
        self._current = make()
        return self

    def _refresh(self) -> None:
        state = self._config.states()
        if state == self._state:
            return
        self._state = state
        try:
            self._current = self._make()
        except ConfigurationError as error:
            logger.warning(
                "the changed TLS files can't be used, so the old ones stay in use: %s", error
            )
        else:
            logger.info("TLS files were reloaded")


def clear_tls_errors() -> None:
    """Empty OpenSSL's queue of errors for this thread. Call it when a socket has failed.

    Python only does so for an SSLError (CPython's issue 148594). With a recent OpenSSL, a broken
    pipe stays in the queue, and fails the thread's other connections too.
    """
    with suppress(ssl.SSLError):
        ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).set_ciphers("no such cipher")


def _state(path: str) -> FileState | None:
    try:
        found = Path(path).stat()
    except OSError:
        return None
    # The change time too: it moves with every write, even one that restores the other two.
    return found.st_ino, found.st_size, found.st_mtime_ns, found.st_ctime_ns


def _no_password() -> str:
    # Otherwise OpenSSL would ask for it on the terminal, and the node would hang.
    raise ValueError("the key has a password")
