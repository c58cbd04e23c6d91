"""Certificates and revocation lists that `quorate certs` would not make: short-lived, or odd."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import trustme
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization

from quorate.runtime.transport.tls import TlsConfig

PEM = serialization.Encoding.PEM


def in_days(days: float) -> datetime:
    return datetime.now(UTC).replace(microsecond=0) + timedelta(days)


def replace_file(path: str | Path, *parts: bytes) -> None:
    """Replace a file as a certificate manager does: whole, or not yet."""
    new = Path(f"{path}.new")
    new.write_bytes(b"".join(parts))
    new.replace(path)


def install(stem: Path, issued: trustme.LeafCert, *trusted: trustme.CA) -> TlsConfig:
    """Write or replace the files of one party. Without `trusted`, its CA file stays."""
    tls = TlsConfig(f"{stem}.pem", f"{stem}.key", f"{stem}.ca")
    replace_file(tls.certificate, *(each.bytes() for each in issued.cert_chain_pems))
    replace_file(tls.key, issued.private_key_pem.bytes())
    if trusted:
        replace_file(tls.authority, *(each.cert_pem.bytes() for each in trusted))
    return tls


def add_to(path: str, content: bytes) -> None:
    replace_file(path, Path(path).read_bytes(), content)


def revocations(
    authority: trustme.CA, *revoked: trustme.LeafCert | trustme.CA, days: float = 7
) -> bytes:
    """Return an authority's list in PEM, whose successor is due in so many days."""
    own = x509.load_pem_x509_certificate(authority.cert_pem.bytes())
    key: Any = serialization.load_pem_private_key(authority.private_key_pem.bytes(), None)
    builder = x509.CertificateRevocationListBuilder(own.subject, in_days(-30), in_days(days))
    for each in revoked:
        pem = each.cert_pem if isinstance(each, trustme.CA) else each.cert_chain_pems[0]
        serial = x509.load_pem_x509_certificate(pem.bytes()).serial_number
        builder = builder.add_revoked_certificate(
            x509.RevokedCertificateBuilder(serial, in_days(-30)).build()
        )
    identifier = x509.AuthorityKeyIdentifier.from_issuer_public_key(key.public_key())
    builder = builder.add_extension(identifier, critical=False)
    return builder.sign(key, hashes.SHA256()).public_bytes(PEM)


def ending(authority: trustme.CA, signer: trustme.CA, ends: datetime) -> bytes:
    """Return the certificate of an authority again, with another end."""
    old = x509.load_pem_x509_certificate(authority.cert_pem.bytes())
    key: Any = serialization.load_pem_private_key(signer.private_key_pem.bytes(), None)
    builder = x509.CertificateBuilder(
        old.issuer, old.subject, old.public_key(), 7, in_days(-30), ends, list(old.extensions)
    )
    return builder.sign(key, hashes.SHA256()).public_bytes(PEM)
