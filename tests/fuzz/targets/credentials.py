"""Certificates and revocation lists, and the keys and tokens of an identity provider."""

from __future__ import annotations

import json
from base64 import b64encode, urlsafe_b64encode
from collections.abc import Iterator
from functools import cache
from pathlib import Path
from tempfile import TemporaryDirectory
from types import SimpleNamespace
from typing import Final
from unittest.mock import patch

from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat
from jwt.algorithms import ECAlgorithm, OKPAlgorithm, RSAAlgorithm
from tests.fuzz.target import SEPARATOR, Target, accepted

from quorate.errors import ConfigurationError, Unauthenticated
from quorate.kv.machine import KeyValueMachine
from quorate.node.clients import identity_provider
from quorate.node.clients.logins import Logins
from quorate.node.config import NodeConfig
from quorate.runtime.transport import certificates
from quorate.runtime.transport.issuing import Authority
from quorate.store.port import Limits

TARGET: Final = Target(
    "quorate.runtime.transport.certificates",
    "quorate.node.clients.identity_provider",
    "quorate.node.clients.logins",
    "jwt",
)
NOW: Final = 1_700_000_000
KEY: Final = ed25519.Ed25519PrivateKey.from_private_bytes(bytes(32))
CONFIG: Final = NodeConfig(
    name="node",
    data_dir="data",
    jwt_key="keys",
    jwt_audience="a",
    jwt_issuer="i",
    jwt_user_claim="email",
)


@cache
def _issued() -> dict[str, bytes]:
    with TemporaryDirectory() as directory:
        authority = Authority(Path(directory))
        authority.create({"node": ["host", "10.0.0.1", "::1"]}, ["gone"], days=1)
        authority.revoke("gone")
        return {each.stem: each.read_bytes() for each in Path(directory).glob("*.pem")}


def _certificates() -> list[bytes]:
    return certificates.pem_blocks(_issued()["node"] + _issued()["authority"], b"CERTIFICATE")


@TARGET.parser(_certificates, ValueError)
def certificate(data: bytes) -> None:
    # Past the cache, which would keep the inputs.
    found = certificates.read_certificate.__wrapped__(data)
    assert str(found)
    with accepted(ValueError):
        assert certificates.read_certificate.__wrapped__(found.encoded) == found


@TARGET.parser(lambda: certificates.pem_blocks(_issued()["revoked"], b"CRL"), ValueError)
def revocation_list(data: bytes) -> None:
    certificates.revocations_in(data)


@TARGET.parser(lambda: [_issued()["authority"] + _issued()["revoked"]], ValueError)
def pem_file(data: bytes) -> None:
    certificates.certificates_in(data)
    certificates.revocations_in(data)


def _key_set() -> bytes:
    keys = (
        OKPAlgorithm.to_jwk(KEY.public_key(), as_dict=True) | {"kid": "one", "use": "sig"},
        ECAlgorithm.to_jwk(ec.derive_private_key(7, ec.SECP256R1()).public_key(), as_dict=True),
        RSAAlgorithm.to_jwk(rsa.RSAPublicNumbers(65537, 2**2048 - 1).public_key(), as_dict=True),
    )
    return json.dumps({"keys": keys}).encode()


def _key_files() -> Iterator[bytes]:
    yield _key_set()
    yield from (json.dumps(each).encode() for each in json.loads(_key_set())["keys"])
    yield KEY.public_key().public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo)


@TARGET.parser(_key_files, ConfigurationError)
def key_file(data: bytes) -> None:
    identity_provider._keys_in(data, "keys")


@TARGET.parser(_certificates, ConfigurationError)
def certificate_as_key_file(data: bytes) -> None:
    key_file(b"-----BEGIN CERTIFICATE-----\n%s\n-----END CERTIFICATE-----\n" % b64encode(data))


def _signed(data: bytes) -> bytes:
    def encoded(part: bytes) -> bytes:
        return urlsafe_b64encode(part).rstrip(b"=")

    header, _, claims = data.partition(SEPARATOR)
    text = encoded(header) + b"." + encoded(claims)
    return text + b"." + encoded(KEY.sign(text))


def _claims() -> list[bytes]:
    header = {"alg": "EdDSA", "kid": "one", "typ": "JWT"}
    claims = {"email": "u", "email_verified": True, "aud": ["a"], "iss": "i"}
    claims |= {"nbf": NOW, "exp": NOW + 0.5}
    return [json.dumps(header).encode() + SEPARATOR + json.dumps(claims).encode()]


class _Logins(Logins):
    """Stops where the token has been read, and the accounts would be asked."""

    def _now(self) -> float:
        return NOW

    def _checked(self, login: object) -> object:
        return login


@cache
def _logins() -> Logins:
    with patch.object(identity_provider, "_read", lambda _: _key_set()):
        logins = _Logins(KeyValueMachine(Limits()), SimpleNamespace(), CONFIG)
    logins._provider.reload = lambda: None  # there is no file
    return logins


@TARGET.parser(lambda: map(_signed, _claims()), Unauthenticated)
def token(data: bytes) -> None:
    login = _logins().by_token(data.decode(errors="surrogateescape"))
    assert login.by == "token"
    assert login.expires > NOW


@TARGET.parser(_claims, Unauthenticated)
def signed_token(data: bytes) -> None:
    """The parts are the header and the claims. The provider's key signs them."""
    token(_signed(data))
