"""Mutual TLS from files, which one loader (`TlsFiles`) reads, and reads again when they change.

Invariants: neither side accepts a connection without a certificate, unless a server is told to.
Nothing asks for a password. Changed files that can't be used leave the last good ones in use.
`TlsFiles.refusal` decides whether the other side's certificate counts, both at the end of each
handshake and for as long as the connection is open.

OpenSSL is not asked to check revocations: it would refuse everybody whose authority has no list,
or a list that is out of date.
"""

from __future__ import annotations

import asyncio
import logging
import os
import ssl
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any, Final, Literal, NamedTuple, Self, TypeAlias, get_args
from weakref import WeakValueDictionary

import msgspec

from quorate.errors import ConfigurationError
from quorate.runtime.transport.address import split_address
from quorate.runtime.transport.certificates import (
    Certificate,
    certificates_in,
    read_certificate,
    revocations_in,
)

RETRY_SECONDS: Final = 5.0
"""How often rejected files are tried again: a certificate may not have been valid yet."""
CHAINS_MAX: Final = 50_000
"""A context remembers so many clients for resumed sessions. That is more than OpenSSL keeps."""

logger = logging.getLogger("quorate.transport")

Side: TypeAlias = Literal["client", "mutual", "server", "grpc"]
"""A `server` asks for no certificate. `grpc` is `mutual`, and offers HTTP/2."""


class TlsConfig(msgspec.Struct, frozen=True):
    """Paths of PEM files: your certificate (chain), its key, and the certificate authority (CA).

    Nodes and their clients need all three. For etcd, the CA alone may be enough.

    `revocations` is a file of revocation lists (CRLs), besides any in the CA's file. With a
    `node_mark`, only a certificate with this organizational unit (OU) counts as a node's.
    """

    certificate: str = ""
    key: str = ""
    authority: str = ""
    revocations: str = ""
    node_mark: str = ""

    @classmethod
    def of_environment(cls) -> TlsConfig | None:
        """Read QUORATE_TLS_CERTIFICATE, _KEY, _AUTHORITY and so on; None if none is set."""
        names = cls.__struct_fields__
        files = [os.environ.get(f"QUORATE_TLS_{name.upper()}", "") for name in names]
        return cls(*files) if any(files) else None

    def states(self) -> tuple[bytes | None, ...]:
        """Return the contents of the files, with None for each that can't be read."""
        return tuple(map(_content, (self.certificate, self.key, self.authority, self.revocations)))

    def server_context(self) -> ssl.SSLContext:
        """Return a context for a server. Raises ConfigurationError."""
        return TlsFiles(self).context("mutual")

    def client_context(self) -> ssl.SSLContext:
        """Return a context for a client, which also checks the host name.

        Raises ConfigurationError.
        """
        return TlsFiles(self).context("client")


class Chain(NamedTuple):
    """The verified certificates of the other side, its own first."""

    certificates: tuple[Certificate, ...]
    anchors: frozenset[bytes]
    """Those of them that were in the CA file."""


class Withdrawn(ssl.SSLCertVerificationError):
    """OpenSSL has accepted a certificate, but the loader does not."""

    def __init__(self, reason: str, user: str = "") -> None:
        super().__init__(ssl.SSL_ERROR_SSL, reason)
        self.verify_code, self.verify_message, self.user = 0, reason, user


class _Trust:
    """Whose certificates count: the content of the CA file and of the revocations."""

    def __init__(self, authority: bytes, revocations: bytes | None) -> None:
        self.authorities = {each.encoded: each for each in certificates_in(authority)}
        if not self.authorities:
            raise ValueError("the CA file has no certificate")
        self.load_into(ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT))  # OpenSSL reads more exactly
        self.lists = [] if revocations is None else revocations_in(revocations)
        if revocations is not None and not self.lists:
            raise ValueError("the file of revocations is missing, or has no list")
        self.lists += revocations_in(authority)

    def load_into(self, context: ssl.SSLContext) -> None:
        context.load_verify_locations(cadata=b"".join(self.authorities))


class _Identity(NamedTuple):
    """A certificate with its intermediates, and the contexts that have its key."""

    chain: list[Certificate]
    contexts: dict[Side, _Context]


class TlsFiles:
    """The last good content of the files. Raises ConfigurationError if the first is not usable."""

    def __init__(self, config: TlsConfig) -> None:
        if not (config.certificate and config.key and config.authority):
            raise ConfigurationError(
                "nodes and their clients need all three TLS files: certificate, key and "
                "certificate authority (CA)"
            )
        self.config = config
        self._host = ""
        self.problem = ""
        """Why the files on the disk are not in use, or ""."""
        self._retry_at = 0.0
        self._seen = config.states()
        try:
            self._trust = self._read_trust()
            self._identity = self._read_identity()
        except (OSError, ValueError) as error:
            raise ConfigurationError(
                f"the TLS files {config.certificate}, {config.key} and {config.authority} cannot "
                f"be used ({error}): they must be readable PEM files, and the key must have no "
                "password and must match the certificate"
            ) from error

    @classmethod
    def of(cls, config: TlsConfig) -> TlsFiles:
        """Return the process's loader of these files, so that all ports use the same ones."""
        return _loaders.get(config) or _loaders.setdefault(config, cls(config))

    @classmethod
    def of_node(cls, config: TlsConfig, address: str) -> TlsFiles:
        """Return the same. From now on it takes only renewals that others accept at `address`."""
        self = cls.of(config)
        self.refresh()
        if config.node_mark and config.node_mark not in self.certificate.units:
            raise ConfigurationError(
                f"{config.certificate} lacks OU={config.node_mark}: give all nodes certificates "
                "with this mark before you set node_mark"
            )
        self._host, _ = split_address(address, listens=True)
        return self

    @property
    def certificate(self) -> Certificate:
        """This side's certificate."""
        return self._identity.chain[0]

    def context(self, side: Side) -> ssl.SSLContext:
        """Return a context for a new connection."""
        self.refresh()
        return self._identity.contexts[side]

    def expiries(self) -> dict[str, float]:
        """Return the earliest end among what is in use: of "node", "authority", "revocations"."""
        ends = {
            "node": [each.ends for each in self._identity.chain],
            "authority": [each.ends for each in self._trust.authorities.values()],
            "revocations": [each.ends for each in self._trust.lists if each.ends is not None],
        }
        return {use: min(times) for use, times in ends.items() if times}

    def refusal(self, chain: Chain) -> str:
        """Return why a chain that was verified earlier does not count now, or ""."""
        trust, now = self._trust, time.time()
        for each in chain.certificates:
            if now > each.ends:
                return f"{each} has expired"
            if any(revoked.revokes(each) for revoked in trust.lists):
                return f"{each} is revoked"
        if not chain.anchors <= trust.authorities.keys():
            return f"the CA of {chain.certificates[0]} is no longer trusted"
        return ""

    def check(self, host: str) -> None:
        """Connect to this certificate in memory, as another node would. Raises SSLError."""
        _shake_hands(self._identity, host)

    def refresh(self) -> None:
        """Take over the files if they have changed, and are good."""
        states, now = self.config.states(), time.monotonic()
        if states == self._seen and not (self.problem and now >= self._retry_at):
            return
        self._seen, self._retry_at = states, now + RETRY_SECONDS
        problem = ""
        # One by one: a bad renewal must not hold up a revocation, nor the other way round.
        for renew in (self._renew_trust, self._renew_identity):
            try:
                renew()
            except (OSError, ValueError) as error:
                problem = problem or str(error)
        if not problem:
            logger.info("TLS files were reloaded")
        elif problem != self.problem:
            logger.warning(
                "the changed TLS files can't be used, so the old ones stay in use: %s", problem
            )
        self.problem = problem

    def _renew_trust(self) -> None:
        trust = self._read_trust()
        if all(each.ends < time.time() for each in trust.authorities.values()):
            raise ValueError(f"all certificates in {self.config.authority} have expired")
        self._trust = trust

    def _renew_identity(self) -> None:
        identity = self._read_identity()
        checks: list[Callable[[_Identity], None]] = [_check_times]
        if self._host:
            checks.append(lambda each: _shake_hands(each, self._host))
        for check in checks:
            try:
                check(self._identity)
            except ssl.SSLError:
                continue  # the new one can be no worse in this
            check(identity)
        self._identity = identity

    def _read_trust(self) -> _Trust:
        *_, authority, revocations = self._seen
        if authority is None:
            raise ValueError(f"{self.config.authority} can't be read")
        return _Trust(authority, (revocations or b"") if self.config.revocations else None)

    def _read_identity(self) -> _Identity:
        # All at once, since `ssl` only loads from the disk, where the files may be bad later.
        contexts = {side: self._new_context(side) for side in get_args(Side)}
        if self.config.states() != self._seen:
            raise ValueError("they changed while they were read")
        return _Identity(certificates_in(self._seen[0] or b""), contexts)

    def _new_context(self, side: Side) -> _Context:
        context = _Context(ssl.PROTOCOL_TLS_CLIENT if side == "client" else ssl.PROTOCOL_TLS_SERVER)
        context.files, context.chains = self, {}
        context.authorities = frozenset(self._trust.authorities)
        context.minimum_version = ssl.TLSVersion.TLSv1_2
        context.options |= ssl.OP_NO_RENEGOTIATION  # it could bring another certificate
        context.verify_mode = ssl.CERT_NONE if side == "server" else ssl.CERT_REQUIRED
        if side == "grpc":
            context.set_alpn_protocols(("h2", "http/1.1"))
        load_key(context, self.config.certificate, self.config.key)
        self._trust.load_into(context)
        return context


_loaders: Final[WeakValueDictionary[TlsConfig, TlsFiles]] = WeakValueDictionary()


class CheckedObject(ssl.SSLObject):
    """A connection whose handshake ends with the loader's check, before any data is read."""

    chain: Chain | None = None

    def do_handshake(self) -> None:
        """Go on with the handshake. Raises SSLError."""
        super().do_handshake()
        self.chain = _checked_chain(self)


class _CheckedSocket(ssl.SSLSocket):
    def do_handshake(self, block: bool = False) -> None:  # noqa: FBT001, FBT002 - as in ssl
        super().do_handshake(block)
        _checked_chain(self)


class _Context(ssl.SSLContext):
    sslobject_class = CheckedObject
    sslsocket_class = _CheckedSocket
    files: TlsFiles
    authorities: frozenset[bytes]
    chains: dict[bytes, Chain]
    """By their first certificate, which is all that a resumed session has."""


class ReloadingContext(ssl.SSLContext):
    """A TLS context that uses the current files for each new connection.

    The event loops call `wrap_bio` once per connection. This call goes to an inner context, which
    is created again when the files change. A new one is needed, because a context can't remove an
    authority or forget its sessions.
    """

    files: TlsFiles
    port: str
    """The name of a server's port in the audit log."""
    watched: dict[asyncio.AbstractEventLoop, dict[Chain, list[asyncio.Transport]]]
    """The open connections, for `watch_certificate`."""
    _side: Side

    @classmethod
    def for_server(cls, config: TlsConfig, port: str = "listen", side: Side = "mutual") -> Self:
        """Return a context for a server. Raises ConfigurationError."""
        return cls._of(ssl.PROTOCOL_TLS_SERVER, config, port, side)

    @classmethod
    def for_client(cls, config: TlsConfig) -> Self:
        """Return a context for a client. Raises ConfigurationError."""
        return cls._of(ssl.PROTOCOL_TLS_CLIENT, config, "", "client")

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
        return self.files.context(self._side)

    @classmethod
    def _of(cls, protocol: int, config: TlsConfig, port: str, side: Side) -> Self:
        self = cls(protocol)
        self.files, self.port, self.watched, self._side = TlsFiles.of(config), port, {}, side
        return self


def load_key(context: ssl.SSLContext, certificate: str, key: str | None) -> None:
    """Give a context its certificate and key. Raises OSError, also if the key has a password."""

    def refuse() -> str:
        # Otherwise OpenSSL would ask for it on the terminal, and the process would hang.
        raise ssl.SSLError(ssl.SSL_ERROR_SSL, "the key has a password")

    context.load_cert_chain(certificate, key or None, password=refuse)


def clear_tls_errors() -> None:
    """Empty OpenSSL's queue of errors for this thread. Call it when a socket has failed.

    Python only does so for an SSLError (CPython's issue 148594). With a recent OpenSSL, a broken
    pipe stays in the queue, and fails the thread's other connections too.
    """
    with suppress(ssl.SSLError):
        ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).set_ciphers("no such cipher")


def _checked_chain(connection: Any) -> Chain | None:
    """Return the other side's chain after a handshake, if it has one. Raises Withdrawn."""
    context: _Context = connection.context
    if context.verify_mode == ssl.CERT_NONE:
        return None
    own: bytes = connection.getpeercert(binary_form=True)
    chain = context.chains.pop(own, None)
    if encoded := connection.get_verified_chain():
        try:
            chain = Chain(tuple(map(read_certificate, encoded)), context.authorities & {*encoded})
        except ValueError as error:
            raise Withdrawn(f"the certificate can't be read: {error}") from error
    if chain is None:
        raise Withdrawn("the resumed session is not known any more")
    context.chains[own] = chain
    if len(context.chains) > CHAINS_MAX:
        del context.chains[next(iter(context.chains))]
    first, mark = chain.certificates[0], context.files.config.node_mark
    if reason := context.files.refusal(chain):
        raise Withdrawn(reason, first.common_name)
    if mark and not connection.server_side and mark not in first.units:
        raise Withdrawn(f"{first} lacks the mark of a node, OU={mark}")
    return chain


def _check_times(identity: _Identity) -> None:
    for each in identity.chain:
        if not each.starts <= time.time() <= each.ends:
            raise Withdrawn(f"{each} has expired, or is not valid yet")


def _shake_hands(identity: _Identity, host: str) -> None:
    to_server, to_client = ssl.MemoryBIO(), ssl.MemoryBIO()
    waiting = [
        identity.contexts["client"].wrap_bio(to_client, to_server, server_hostname=host),
        identity.contexts["mutual"].wrap_bio(to_server, to_client, server_side=True),
    ]
    while waiting:
        for side in tuple(waiting):
            with suppress(ssl.SSLWantReadError):
                side.do_handshake()
                waiting.remove(side)


def _content(path: str) -> bytes | None:
    try:
        return Path(path).read_bytes() if path else None
    except OSError:
        return None
