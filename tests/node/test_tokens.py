"""Tokens of an identity provider, checked with its public keys."""

from __future__ import annotations

import json
import os
import tomllib
from pathlib import Path
from typing import Any

import jwt
import pytest
import trustme
from cryptography.hazmat.primitives.asymmetric import ec, ed448, ed25519, rsa
from cryptography.hazmat.primitives.serialization import (
    Encoding,
    PublicFormat,
    load_pem_private_key,
)

from quorate.errors import ConfigurationError, Unauthenticated
from quorate.node import NodeConfig
from quorate.node.clients.identity_provider import IdentityProvider

NOW = 1_800_000_000
HOUR = 3600
KEY, OTHER = (ec.generate_private_key(ec.SECP256R1()) for _ in range(2))


def pem(*keys: Any) -> bytes:
    form = Encoding.PEM, PublicFormat.SubjectPublicKeyInfo
    return b"".join(each.public_key().public_bytes(*form) for each in keys)


def jwk(key: Any, algorithm: str, **more: str) -> dict[str, Any]:
    return jwt.get_algorithm_by_name(algorithm).to_jwk(key, as_dict=True) | more


def provider(directory: Path, content: bytes = b"", **settings: str) -> IdentityProvider:
    (directory / "keys").write_bytes(content or pem(KEY))
    path = str(directory / "keys")
    return IdentityProvider(NodeConfig(name="a", data_dir="a", jwt_key=path, **settings))


def token(key: Any = KEY, algorithm: str = "ES256", kid: str = "", **claims: Any) -> str:
    claims = {"username": "ann", "exp": NOW + HOUR, **claims}
    loaded = None if algorithm == "none" else jwt.Key.load(key, algorithm)
    return jwt.encode(claims, loaded, algorithm, {"kid": kid} if kid else {})


def accepts(keys: IdentityProvider, given: str) -> bool:
    try:
        return keys.verify(given, NOW).user == "ann"
    except Unauthenticated:
        return False


def test_without_the_setting_a_token_may_name_any_audience(tmp_path: Path) -> None:
    keys = provider(tmp_path)
    for claims in ({}, {"aud": "quorate"}, {"aud": ["a", "b"]}, {"nbf": NOW}, {"nbf": NOW + 30}):
        assert accepts(keys, token(**claims))


def test_a_token_for_another_service_or_of_another_issuer_is_refused(tmp_path: Path) -> None:
    keys = provider(tmp_path, jwt_audience="quorate", jwt_issuer="https://id")
    for audience in ("quorate", ["wiki", "quorate"]):
        assert accepts(keys, token(aud=audience, iss="https://id"))
    for audience in ("wiki", "quorate-staging", [], None, {"quorate": 1}):
        assert not accepts(keys, token(aud=audience, iss="https://id"))
    for claims in ({}, {"iss": "https://id.example"}, {"iss": "https://"}):
        assert not accepts(keys, token(aud="quorate", **claims))


@pytest.mark.parametrize(
    "claims",
    [
        *({"exp": each} for each in (NOW - 1, None, "never", float("inf"), float("nan"), 10**400)),
        *({"nbf": each} for each in (NOW + HOUR, "later", float("nan"))),
        {"username": 5},
    ],
    ids=lambda claims: f"{claims!r:.20}",
)
def test_a_token_counts_only_in_its_time(tmp_path: Path, claims: dict[str, Any]) -> None:
    assert not accepts(provider(tmp_path), token(**claims))


def test_the_settings_of_the_guide_work(tmp_path: Path) -> None:
    page = (Path(__file__).parents[2] / "docs/how-to/users.md").read_text()
    settings = tomllib.loads(page.partition("```toml")[2].partition("```")[0])
    del settings["jwt_key"]
    keys = provider(tmp_path, **settings)
    assert accepts(keys, token(sub="ann", aud="quorate", iss="https://login.example.com"))


def test_the_claim_that_names_the_user_is_a_setting(tmp_path: Path) -> None:
    keys = provider(tmp_path, jwt_user_claim="email")
    assert accepts(keys, token(username="root", email="ann"))
    assert not accepts(keys, token())
    assert not accepts(keys, token(email="ann", email_verified=False))


def test_a_file_may_have_several_keys_and_certificates(tmp_path: Path) -> None:
    issued = trustme.CA().issue_cert("id")
    certified = load_pem_private_key(issued.private_key_pem.bytes(), None)
    content = b"old key\n" + pem(KEY, OTHER) + issued.cert_chain_pems[0].bytes()
    keys = provider(tmp_path, b"\xef\xbb\xbf" + content.replace(b"\n", b"\r\n"))
    assert all(accepts(keys, token(each)) for each in (KEY, OTHER, certified))


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_a_key_set_is_used_as_providers_publish_it(tmp_path: Path, encoding: str) -> None:
    large, small = rsa.generate_private_key(65537, 2048), ed25519.Ed25519PrivateKey.generate()
    published = [
        jwk(large.public_key(), "RS256", kid="1", alg="RS256", use="sig"),
        jwk(small.public_key(), "EdDSA", kid="2"),
        jwk(KEY.public_key(), "ES256", kid="3", use="enc", alg="ECDH-ES"),
        jwk(b"s" * 32, "HS256", kid="4"),
        jwk(ed448.Ed448PrivateKey.generate().public_key(), "EdDSA", kid="5"),
        {"kty": "AKP", "kid": "6"},
    ]
    keys = provider(tmp_path, json.dumps({"keys": published}).encode(encoding))
    assert accepts(keys, token(large, "RS256", "1"))
    assert accepts(keys, token(small, "EdDSA"))
    assert not accepts(keys, token(large, "RS256", "2"))
    assert not accepts(keys, token(large, "PS256", "1"))
    assert not accepts(keys, token(KEY, "ES256", "3"))
    assert not accepts(keys, token(b"s" * 32, "HS256", "4"))
    assert not accepts(keys, token(None, "none"))


@pytest.mark.parametrize(
    "content",
    [
        b"<html>",
        b"{}",
        b'{"keys": [1]}',
        b'{"keys": [{"kty": "RSA"}]}',
        json.dumps({"keys": [jwk(KEY, "ES256")]}).encode(),
        pem(KEY, OTHER)[:-40],
    ],
    ids=["a page", "no keys", "no key", "half a key", "a private key", "half a file"],
)
def test_a_file_that_is_not_all_keys_stops_the_start(tmp_path: Path, content: bytes) -> None:
    with pytest.raises(ConfigurationError, match="jwt_key"):
        provider(tmp_path, content)


def test_a_new_key_of_the_provider_needs_no_restart(tmp_path: Path) -> None:
    keys, path = provider(tmp_path), tmp_path / "keys"
    before = path.stat()
    path.write_bytes(pem(OTHER))
    os.utime(path, ns=(before.st_atime_ns, before.st_mtime_ns))
    assert accepts(keys, token(OTHER))
    assert not accepts(keys, token(KEY))
    path.write_text("half a file")
    assert accepts(keys, token(OTHER))
    path.unlink()
    assert accepts(keys, token(OTHER))
