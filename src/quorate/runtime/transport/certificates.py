"""Reads the fields of certificates and revocation lists (RFC 5280), which `ssl` does not show.

Invariant: nothing here checks a signature. It reads only the operator's own files, and chains that
OpenSSL has verified.
"""

from __future__ import annotations

import base64
import ipaddress
import re
from dataclasses import dataclass, field
from datetime import UTC, datetime
from functools import lru_cache
from typing import Final, TypeAlias

NODE_MARK: Final = "quorate-node"
"""The organizational unit (OU) that `quorate certs` gives to nodes, and to no client."""

_BEGIN: Final = re.compile(rb"(?m)^(?:\xef\xbb\xbf)?-----BEGIN ")
"""As for OpenSSL, only at the start of a line: a block that is commented out does not count."""
_PEM: Final = re.compile(_BEGIN.pattern + rb"([A-Z0-9 ]+)-----([^-]*)-----END \1-----")
# Tags of DER.
_INTEGER, _SHORT_TIME, _LONG_TIME, _BMP_STRING, _SEQUENCE = 0x02, 0x17, 0x18, 0x1E, 0x30
_KEY_ID, _DNS_NAME, _IP_ADDRESS, _FIRST_OPTION, _EXTENSIONS = 0x80, 0x82, 0x87, 0xA0, 0xA3
_LONG_LENGTH: Final = 0x80
# Object identifiers.
_COMMON_NAME, _UNIT = b"\x55\x04\x03", b"\x55\x04\x0b"
_ALTERNATIVE_NAMES, _ISSUER_KEY, _PURPOSES = b"\x55\x1d\x11", b"\x55\x1d\x23", b"\x55\x1d\x25"
_SERVER_PURPOSE: Final = b"\x2b\x06\x01\x05\x05\x07\x03\x01"

_Element: TypeAlias = tuple[int, bytes]
Name: TypeAlias = tuple[tuple[bytes, str], ...]


@dataclass(frozen=True)
class Certificate:
    """The fields of a certificate. Times are Unix times."""

    encoded: bytes = field(repr=False)
    serial: int
    issuer: Name
    issuer_key: bytes
    """Tells apart authorities of the same name. It may be empty."""
    starts: float
    ends: float
    common_name: str
    units: tuple[str, ...]
    hosts: tuple[str, ...]
    """The DNS names and IP addresses among its alternative names."""
    may_serve: bool

    @property
    def names(self) -> tuple[str, ...]:
        """All of its names, the common name first."""
        return tuple(dict.fromkeys(filter(None, (self.common_name, *self.hosts))))

    def __str__(self) -> str:
        return f"the certificate of {next(iter(self.names), 'nobody')} (serial {self.serial:x})"


@dataclass(frozen=True)
class RevocationList:
    """The certificates that one authority has revoked (a CRL)."""

    issuer: Name
    issuer_key: bytes
    serials: frozenset[int]
    ends: float | None
    """When its authority has promised a newer one."""

    def revokes(self, certificate: Certificate) -> bool:
        """Return True if the certificate is on this list."""
        if certificate.serial not in self.serials or certificate.issuer != self.issuer:
            return False
        return len({self.issuer_key, certificate.issuer_key} - {b""}) <= 1


def pem_blocks(content: bytes, label: bytes) -> list[bytes]:
    """Return the decoded blocks whose label ends like this. Raises ValueError."""
    blocks = _PEM.findall(content)
    if len(blocks) != len(_BEGIN.findall(content)):
        raise ValueError("a PEM block is incomplete or encrypted")
    return [base64.b64decode(body) for found, body in blocks if found.endswith(label)]


def certificates_in(content: bytes) -> list[Certificate]:
    """Return the certificates of a PEM file. Raises ValueError."""
    return [read_certificate(each) for each in pem_blocks(content, b"CERTIFICATE")]


def revocations_in(content: bytes) -> list[RevocationList]:
    """Return the lists of a PEM file, or the one of a DER file. Raises ValueError."""
    is_der = content.startswith(bytes([_SEQUENCE])) and not _PEM.search(content)
    return [_read_list(each) for each in ([content] if is_der else pem_blocks(content, b"CRL"))]


@lru_cache(maxsize=1024)
def read_certificate(encoded: bytes) -> Certificate:
    """Read a certificate in DER. Raises ValueError."""
    (_, whole), *_ = _elements(encoded)
    serial, _, issuer, validity, subject, *rest = _signed_fields(whole, version=_FIRST_OPTION)
    starts, ends = map(_time, _elements(validity[1]))
    names, extensions = _name(subject[1]), _extensions(dict(rest).get(_EXTENSIONS, b""))
    purposes = [value for _, value in _inside(extensions.get(_PURPOSES, b""))]
    return Certificate(
        # Without the settings that follow it in a block of the kind TRUSTED CERTIFICATE.
        encoded=encoded[: encoded.index(whole) + len(whole)],
        serial=int.from_bytes(serial[1], signed=True),
        issuer=_name(issuer[1]),
        issuer_key=_issuer_key(extensions),
        starts=starts,
        ends=ends,
        common_name=next((text for kind, text in names if kind == _COMMON_NAME), ""),
        units=tuple(text for kind, text in names if kind == _UNIT),
        hosts=tuple(
            value.decode(errors="replace") if tag == _DNS_NAME else str(ipaddress.ip_address(value))
            for tag, value in _inside(extensions.get(_ALTERNATIVE_NAMES, b""))
            if tag in (_DNS_NAME, _IP_ADDRESS)
        ),
        may_serve=not purposes or _SERVER_PURPOSE in purposes,
    )


def _read_list(encoded: bytes) -> RevocationList:
    ((_, whole),) = _elements(encoded)
    _, issuer, _, *rest = _signed_fields(whole, version=_INTEGER)
    optional = dict(rest)
    entries = (_elements(entry) for _, entry in _elements(optional.get(_SEQUENCE, b"")))
    return RevocationList(
        _name(issuer[1]),
        _issuer_key(_extensions(optional.get(_FIRST_OPTION, b""))),
        frozenset(int.from_bytes(serial, signed=True) for (_, serial), *_ in entries),
        next((_time(each) for each in rest if each[0] in (_SHORT_TIME, _LONG_TIME)), None),
    )


def _elements(data: bytes) -> list[_Element]:
    """Split DER into tags and their contents."""
    found, place = [], 0
    while place < len(data):
        tag, length = data[place : place + 2]
        place += 2
        if length >= _LONG_LENGTH:
            end = place + length - _LONG_LENGTH
            length, place = int.from_bytes(data[place:end]), end
        if place + length > len(data):
            raise ValueError("a certificate or a revocation list is cut short")
        found.append((tag, data[place : place + length]))
        place += length
    return found


def _inside(data: bytes) -> list[_Element]:
    return [each for _, content in _elements(data) for each in _elements(content)]


def _signed_fields(whole: bytes, *, version: int) -> list[_Element]:
    """Return the fields under the signature, without the version, which is optional."""
    (_, signed), _, _ = _elements(whole)
    first, *rest = _elements(signed)
    return rest if first[0] == version else [first, *rest]


def _name(data: bytes) -> Name:
    pairs = (_elements(content) for _, content in _inside(data))
    return tuple(
        (kind, text.decode("utf-16-be" if tag == _BMP_STRING else "utf-8", "replace"))
        for (_, kind), (tag, text) in pairs
    )


def _extensions(data: bytes) -> dict[bytes, bytes]:
    parts = (_elements(content) for _, content in _inside(data))
    return {kind: value for (_, kind), *_, (_, value) in parts}


def _issuer_key(extensions: dict[bytes, bytes]) -> bytes:
    return dict(_inside(extensions.get(_ISSUER_KEY, b""))).get(_KEY_ID, b"")


def _time(element: _Element) -> float:
    tag, text = element[0], element[1].decode()
    if tag == _SHORT_TIME:
        text = ("20" if text < "50" else "19") + text
    return datetime.fromisoformat(f"{text[:8]}T{text[8:14]}").replace(tzinfo=UTC).timestamp()
