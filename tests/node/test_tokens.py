"""Tokens of an identity provider, checked with its public key."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import jwt
import pytest
from cryptography.hazmat.primitives.asymmetric.ec import (
    SECP256R1,
    EllipticCurvePrivateKey,
    generate_private_key,
)
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from quorate.errors import Unauthenticated
from quorate.node.clients.auth import Tokens

NOW = 1_800_000_000
HOUR = 3600


class StillClock:
    """A clock that stands still."""

    def monotonic(self) -> int:
        return 0

    def wall(self) -> int:
        return NOW * 1_000_000_000


def new_key(path: Path) -> EllipticCurvePrivateKey:
    """Make a provider's key, and write its public part."""
    key = generate_private_key(SECP256R1())
    public = key.public_key().public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo)
    path.write_bytes(public)
    return key


def token(key: EllipticCurvePrivateKey, **claims: Any) -> str:
    return jwt.encode({"username": "ann", "exp": NOW + HOUR, **claims}, key, algorithm="ES256")


def test_a_providers_token_may_name_its_audience(tmp_path: Path) -> None:
    key = new_key(tmp_path / "key.pem")
    tokens = Tokens(StillClock(), str(tmp_path / "key.pem"))
    for claims in ({}, {"aud": "quorate"}, {"aud": ["a", "b"]}, {"nbf": NOW}, {"nbf": NOW + 30}):
        assert tokens.read(b"secret", token(key, **claims)) == ("ann", 0)


@pytest.mark.parametrize(
    "claims", [{"exp": NOW - 1}, {"nbf": NOW + HOUR}, {"nbf": "later"}, {"username": 5}]
)
def test_a_token_counts_only_in_its_time(tmp_path: Path, claims: dict[str, Any]) -> None:
    key = new_key(tmp_path / "key.pem")
    tokens = Tokens(StillClock(), str(tmp_path / "key.pem"))
    with pytest.raises(Unauthenticated):
        tokens.read(b"secret", token(key, **claims))


def test_a_new_key_of_the_provider_needs_no_restart(tmp_path: Path) -> None:
    old = new_key(tmp_path / "key.pem")
    tokens = Tokens(StillClock(), str(tmp_path / "key.pem"))
    new = new_key(tmp_path / "key.pem")
    assert tokens.read(b"secret", token(new)) == ("ann", 0)
    with pytest.raises(Unauthenticated):
        tokens.read(b"secret", token(old))
    (tmp_path / "key.pem").write_text("half a file")
    assert tokens.read(b"secret", token(new)) == ("ann", 0)
