"""A certificate authority (CA) in a directory: it issues, renews and revokes certificates.

Invariants: keys are readable only by their owner. A request is checked before its first file is
written. A replaced certificate is remembered, since it stays valid until it is revoked too.
"""

from __future__ import annotations

import ipaddress
import os
import re
import secrets
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Final

from quorate.errors import ConfigurationError
from quorate.platforms import syncs
from quorate.platforms.file_locks import open_locked
from quorate.runtime.disk.private_files import make_private_directory
from quorate.runtime.transport.certificates import (
    NODE_MARK,
    Certificate,
    certificates_in,
    pem_blocks,
)

try:
    from cryptography import x509
    from cryptography.hazmat.primitives import hashes, serialization
    from cryptography.hazmat.primitives.asymmetric import ec
    from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID
except ImportError as error:
    raise ConfigurationError(
        "making certificates needs the package cryptography: pip install cryptography"
    ) from error

AUTHORITY_DAYS: Final = 3650
EARLIER: Final = timedelta(hours=1)
"""Certificates start so early, for machines whose clocks are behind."""
OWN_NAMES: Final = ("authority", "revoked", "replaced")
OTHER_USES: Final = (
    *("digital_signature", "content_commitment", "key_encipherment", "data_encipherment"),
    *("key_agreement", "encipher_only", "decipher_only"),
)
PEM: Final = serialization.Encoding.PEM


class Authority:
    """The CA of a directory. Its methods raise ConfigurationError and OSError."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self.written: list[Path] = []
        """The files that have changed."""

    @contextmanager
    def locked(self, *, creates: bool) -> Iterator[None]:
        """Wait for other commands, which would else overwrite each other's revocations."""
        if creates:
            make_private_directory(self._directory)
        elif not self._directory.is_dir():
            raise ConfigurationError(f"{self._directory} is no directory with a CA")
        lock = open_locked(self._directory / ".lock", os.O_RDWR | os.O_CREAT, 0o600, wait=True)
        try:
            yield
        finally:
            os.close(lock)

    def create(
        self,
        nodes: Mapping[str, Sequence[str]],
        clients: Sequence[str],
        *,
        days: int,
        replace: bool = False,
    ) -> None:
        """Issue certificates to nodes, for their hosts, and to clients. Make the CA if needed."""
        names = [*nodes, *clients]
        for name in names:
            if not re.fullmatch(r"\w[\w.@-]{0,63}", name, re.ASCII) or name.lower() in OWN_NAMES:
                raise ConfigurationError(f"{name!r} can't be the name of a certificate")
            if names.count(name) > 1:
                raise ConfigurationError(f"{name} is given twice: each needs a name of its own")
            if not replace and (self._read(f"{name}.pem") or self._read(f"{name}.key")):
                raise ConfigurationError(f"{name} has a certificate: renew it, or add --replace")
        hosts = {name: list(map(_host, each)) for name, each in nodes.items()}
        if not (self._read("authority.pem") or self._read("authority.key")):
            make_private_directory(self._directory)
            self._add_authority()
        for name in names:
            self._issue(name, hosts.get(name, []), days, is_node=name in nodes)
        if not self._read("revoked.pem"):
            self._revoke([])

    def renew(self, names: Sequence[str], *, days: int) -> None:
        """Give these certificates, or all, a new key and a new end, from the newest CA."""
        for name, old in self._current(names).items():
            self._issue(name, list(map(_host, old.hosts)), days, is_node=NODE_MARK in old.units)

    def revoke(self, name: str, *, only_replaced: bool = False) -> None:
        """Revoke all certificates that a name has had, and delete its files; or the former ones."""
        replaced = certificates_in(self._read("replaced.pem"))
        found = [each for each in replaced if each.common_name == name]
        if not only_replaced:
            found += self._current([name]).values()
        elif not found:
            raise ConfigurationError(f"no certificate of {name} has been replaced")
        self._revoke(found)
        for ending in () if only_replaced else ("key", "pem"):
            (self._directory / f"{name}.{ending}").unlink(missing_ok=True)

    def rotate(self) -> None:
        """Add a new CA, which signs from now on. The old one counts until it is retired."""
        if len(self._signers()) > 1:
            raise ConfigurationError("there are two CAs already: retire the old one first")
        self._add_authority()
        self._revoke([])

    def retire(self) -> None:
        """Remove the old CA, once all certificates are from the new one."""
        (newest, key), *old = self._signers()
        if not old:
            raise ConfigurationError("there is only one CA: rotate it first")
        if left := [name for name, each in self._current([]).items() if not _signed(newest, each)]:
            raise ConfigurationError(f"renew these first, which have the old CA: {' '.join(left)}")
        self._write("authority.pem", newest.public_bytes(PEM))
        self._write("authority.key", _private(key))
        self._revoke([])

    def _current(self, names: Sequence[str]) -> dict[str, Certificate]:
        files = sorted(self._directory.glob("*.pem"))
        names = names or [each.stem for each in files if each.stem not in OWN_NAMES]
        found = {name: certificates_in(self._read(f"{name}.pem")) for name in names}
        signers = self._signers()
        for name, chain in found.items():
            is_named = chain and chain[0].common_name == name
            if not (is_named and any(_signed(signer, chain[0]) for signer, _ in signers)):
                raise ConfigurationError(f"{name}.pem is no certificate of this CA for {name}")
        return {name: chain[0] for name, chain in found.items()}

    def _signers(self) -> list[tuple[x509.Certificate, ec.EllipticCurvePrivateKey]]:
        """Return the CAs with their keys, the newest first."""
        blocks = pem_blocks(self._read("authority.key"), b"PRIVATE KEY")
        keys = [serialization.load_der_private_key(each, None) for each in blocks]
        blocks = pem_blocks(self._read("authority.pem"), b"CERTIFICATE")
        signers = [
            (each, key)
            for each in map(x509.load_der_x509_certificate, blocks)
            for key in keys
            if isinstance(key, ec.EllipticCurvePrivateKey) and key.public_key() == each.public_key()
        ]
        if not signers or len(signers) < len(blocks):
            raise ConfigurationError(
                f"{self._directory} needs authority.pem, and its EC key in authority.key"
            )
        return signers

    def _add_authority(self) -> None:
        key = ec.generate_private_key(ec.SECP256R1())
        name = _name(f"Quorate authority {secrets.token_hex(4)}")
        usage = x509.KeyUsage(key_cert_sign=True, crl_sign=True, **dict.fromkeys(OTHER_USES, False))
        builder = _builder(name, name, key, AUTHORITY_DAYS).add_extension(usage, critical=True)
        builder = builder.add_extension(
            x509.BasicConstraints(ca=True, path_length=0), critical=True
        )
        made = builder.sign(key, hashes.SHA256()).public_bytes(PEM)
        self._write("authority.key", _private(key) + self._read("authority.key"))
        self._write("authority.pem", made + self._read("authority.pem"))

    def _issue(self, name: str, hosts: list[x509.GeneralName], days: int, *, is_node: bool) -> None:
        (signer, signer_key), *_ = self._signers()
        key = ec.generate_private_key(ec.SECP256R1())
        builder = _builder(signer.subject, _name(name, is_node=is_node), key, days)
        extensions: list[x509.ExtensionType] = [
            x509.BasicConstraints(ca=False, path_length=None),
            x509.AuthorityKeyIdentifier.from_issuer_public_key(signer_key.public_key()),
            # A client serves too: the workers of a sort fetch its files.
            x509.ExtendedKeyUsage(
                [ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH]
            ),
            *([x509.SubjectAlternativeName(hosts)] if hosts else []),
        ]
        for each in extensions:
            builder = builder.add_extension(each, critical=False)
        made = builder.sign(signer_key, hashes.SHA256()).public_bytes(PEM)
        if old := self._read(f"{name}.pem"):
            self._write("replaced.pem", self._read("replaced.pem") + old)
        self._write(f"{name}.key", _private(key))
        self._write(f"{name}.pem", made)

    def _revoke(self, certificates: Sequence[Certificate]) -> None:
        """Write the list of each CA again, with these certificates added."""
        now, lists = datetime.now(UTC), b""
        earlier = list(map(x509.load_der_x509_crl, pem_blocks(self._read("revoked.pem"), b"CRL")))
        for signer, key in self._signers():
            dates = {each.serial: now for each in certificates if _signed(signer, each)}
            for old in (each for each in earlier if each.issuer == signer.subject):
                dates |= {each.serial_number: each.revocation_date_utc for each in old}
            entries = [x509.RevokedCertificateBuilder(*each).build() for each in dates.items()]
            # Nothing writes it regularly, so it lasts as long as its CA.
            builder = x509.CertificateRevocationListBuilder(
                signer.subject, now - EARLIER, signer.not_valid_after_utc, [], entries
            )
            lists += builder.sign(key, hashes.SHA256()).public_bytes(PEM)
        self._write("revoked.pem", lists)

    def _read(self, name: str) -> bytes:
        path = self._directory / name
        return path.read_bytes() if path.exists() else b""

    def _write(self, name: str, content: bytes) -> None:
        """Replace a file at once, since a node may be reading it."""
        descriptor, temporary = tempfile.mkstemp(dir=self._directory)  # private to its owner
        with os.fdopen(descriptor, "wb") as file:
            file.write(content)
            file.flush()
            syncs.sync(descriptor)
        if not name.endswith(".key"):
            Path(temporary).chmod(0o644)
        self.written.append(Path(temporary).replace(self._directory / name))


def _builder(
    issuer: x509.Name, subject: x509.Name, key: ec.EllipticCurvePrivateKey, days: int
) -> x509.CertificateBuilder:
    now, public = datetime.now(UTC), key.public_key()
    return x509.CertificateBuilder(
        issuer, subject, public, x509.random_serial_number(), now - EARLIER, now + timedelta(days)
    ).add_extension(x509.SubjectKeyIdentifier.from_public_key(public), critical=False)


def _name(common_name: str, *, is_node: bool = False) -> x509.Name:
    mark = [x509.NameAttribute(NameOID.ORGANIZATIONAL_UNIT_NAME, NODE_MARK)] if is_node else []
    return x509.Name([*mark, x509.NameAttribute(NameOID.COMMON_NAME, common_name)])


def _host(text: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ipaddress.ip_address(text))
    except ValueError:
        if re.fullmatch(r"(\*\.)?[\w.-]+", text, re.ASCII):
            return x509.DNSName(text)
        raise ConfigurationError(f"{text!r} is no host name or IP address") from None


def _signed(signer: x509.Certificate, certificate: Certificate) -> bool:
    return x509.load_der_x509_certificate(certificate.encoded).issuer == signer.subject


def _private(key: ec.EllipticCurvePrivateKey) -> bytes:
    return key.private_bytes(PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
