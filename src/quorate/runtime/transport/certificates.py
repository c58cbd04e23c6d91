"""Reads the fields of certificates. `ssl` shows only a peer's, so ours needs a handshake."""

from __future__ import annotations

import ssl
from typing import Any, Final, TypeAlias

from quorate.runtime.transport.tls import TlsConfig

ANY_TIME: Final = 0x200000
"""OpenSSL's flag X509_V_FLAG_NO_CHECK_TIME, for which Python has no name."""

Certificate: TypeAlias = dict[str, Any]
"""The fields of a certificate, as `ssl.SSLSocket.getpeercert` names them."""


def own_certificate(tls: TlsConfig) -> Certificate:
    """Return the fields of the certificate, also if its authority is unknown or its time is over.

    They are empty if it can't be read. Raises OSError if a file is missing or has something else.
    """
    client = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    client.check_hostname = False
    client.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN | ANY_TIME
    client.load_verify_locations(tls.certificate)
    server = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    server.load_cert_chain(tls.certificate, tls.key)
    try:
        return connect_in_memory(client, server, "")
    except ssl.SSLError:
        return {}


def authorities(tls: TlsConfig) -> list[Certificate]:
    """Return the fields of the trusted authorities' certificates.

    Raises OSError if the file is missing or has something else.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_verify_locations(tls.authority)
    return context.get_ca_certs()


def connect_in_memory(client: ssl.SSLContext, server: ssl.SSLContext, host: str) -> Certificate:
    """Let both sides shake hands; return the server's certificate. Raises SSLError."""
    to_server, to_client = ssl.MemoryBIO(), ssl.MemoryBIO()
    near = client.wrap_bio(to_client, to_server, server_hostname=host or None)
    far = server.wrap_bio(to_server, to_client, server_side=True)
    waiting = [near, far]
    while waiting:
        for side in tuple(waiting):
            try:
                side.do_handshake()
            except ssl.SSLWantReadError:
                continue
            waiting.remove(side)
    return near.getpeercert() or {}
