"""Checks the tokens of an identity provider with its public keys, which are in a file.

Invariants: the file is compared by content before each use, and one that can't be used leaves the
last good keys in place. A token is checked only with an algorithm that fits its key.
"""

from __future__ import annotations

import json
import logging
import math
import re
from importlib import import_module
from pathlib import Path
from types import ModuleType
from typing import Any, Final, NamedTuple

from quorate.errors import ConfigurationError, Unauthenticated
from quorate.node.config import NodeConfig

logger = logging.getLogger("quorate.node")

CLOCKS_DIFFER_SECONDS: Final = 60
"""A token may begin so much later than now, by the clock of its provider."""
_ALGORITHMS: Final = {
    "rsa.RSAPublicKey": ("RS256", "RS384", "RS512", "PS256", "PS384", "PS512"),
    "ec.EllipticCurvePublicKey": ("ES256", "ES384", "ES512"),
    "ed25519.Ed25519PublicKey": ("EdDSA",),
}
_PEM: Final = re.compile(r"-----BEGIN ([A-Z0-9 ]+)-----[^-]+-----END \1-----")
_OWN_CHECKS: Final = ("exp", "nbf", "iat", "aud", "iss", "sub", "jti")
"""Times are checked with the node's clock, which may be simulated."""


class LoginRefused(Unauthenticated):
    """A login that is refused although its user is known, which the audit log names."""

    def __init__(self, message: str, user: str = "") -> None:
        super().__init__(message)
        self.user = user


class PublicKey(NamedTuple):
    """One key of the provider. `name` is its `kid`, or empty."""

    key: Any
    algorithms: tuple[str, ...]
    name: str = ""


class Verified(NamedTuple):
    """What a valid token says. `key` is the encoded public key that has verified it."""

    user: str
    expires: float
    key: bytes


class IdentityProvider:
    """The provider that the settings `jwt_...` describe. Raises ConfigurationError."""

    def __init__(self, config: NodeConfig) -> None:
        self._config = config
        self._content = _read(config.jwt_key)
        self._keys = _keys_in(self._content, config.jwt_key)

    def verify(self, token: str, now: float) -> Verified:
        """Check a token at a Unix time. Raises Unauthenticated."""
        self.reload()
        jwt, config = import_jwt(), self._config
        reason = "no key in jwt_key has its algorithm and key id"
        header = jwt.get_unverified_header(token)
        for encoded, (key, algorithms, name) in self._keys.items():
            if header.get("alg") not in algorithms or (name and header.get("kid", name) != name):
                continue
            try:
                claims = decode_claims(token, key, header["alg"])
            except Unauthenticated as error:
                reason = str(error.__cause__)
                continue
            user = _user_in(claims, config.jwt_user_claim)
            _check_parties(claims, config, user)
            return Verified(user, expiry_of(claims, now, user), encoded)
        raise Unauthenticated(f"the token is not valid for this cluster: {reason}")

    def has_key(self, encoded: bytes) -> bool:
        """Return whether a key was in the file at the last `reload`."""
        return encoded in self._keys

    def reload(self) -> None:
        """Take over the keys of the file if it has changed."""
        before, self._content = self._content, b""
        try:
            self._content = _read(self._config.jwt_key)
            if self._content != before:
                self._keys = _keys_in(self._content, self._config.jwt_key)
        except ConfigurationError as error:
            if self._content != before:
                logger.warning(
                    "the changed jwt_key can't be used, so the old keys stay in use: %s", error
                )


def import_jwt() -> ModuleType:
    """Import it with the first token: it takes long, and most clusters have none."""
    return import_module("jwt")


def decode_claims(token: str, key: Any, algorithm: str) -> dict[str, Any]:
    """Return the claims of a token if a key or a secret has signed it. Raises Unauthenticated."""
    jwt = import_jwt()
    options = {f"verify_{each}": False for each in _OWN_CHECKS}
    load = jwt.Key.from_secret if isinstance(key, bytes) else jwt.Key.load
    try:
        claims: dict[str, Any] = jwt.decode(token, load(key, algorithm), options=options)
    except (jwt.PyJWTError, TypeError, ValueError, RecursionError) as error:
        raise Unauthenticated(f"the token is not valid for this cluster: {error}") from error
    return claims


def expiry_of(claims: dict[str, Any], now: float, user: str) -> float:
    """Return the Unix time at which a token expires. Raises Unauthenticated outside its time."""
    begins, expires = claims.get("nbf", 0), claims.get("exp")
    if not isinstance(expires, int | float) or not -math.inf < expires < 1 << 62:
        raise LoginRefused("the token has no expiry (exp)", user)
    if expires <= now:
        raise LoginRefused("the token has expired: log in with a new one", user)
    if not isinstance(begins, int | float) or not begins <= now + CLOCKS_DIFFER_SECONDS:
        raise LoginRefused("the token is not valid yet (nbf): check for clock skew", user)
    return expires


def _check_parties(claims: dict[str, Any], config: NodeConfig, user: str) -> None:
    if config.jwt_issuer and claims.get("iss") != config.jwt_issuer:
        raise LoginRefused("the token has another issuer (iss) than jwt_issuer", user)
    audience = claims.get("aud")
    audiences = audience if isinstance(audience, list) else [audience]
    if config.jwt_audience and config.jwt_audience not in audiences:
        raise LoginRefused("the token is for another audience (aud) than jwt_audience", user)


def _user_in(claims: dict[str, Any], claim: str) -> str:
    user = claims.get(claim)
    if not isinstance(user, str):
        raise Unauthenticated(f"the token has no claim {claim!r}: check jwt_user_claim")
    # Many providers let people enter any address. Kubernetes has the same rule.
    if claim == "email" and claims.get("email_verified", True) not in (True, "true"):
        raise LoginRefused("the provider has not verified the token's email address", user)
    return user


def _read(path: str) -> bytes:
    try:
        return Path(path).read_bytes()
    except OSError as error:
        raise ConfigurationError(f"jwt_key can't be read: {error}") from error


def _keys_in(content: bytes, path: str) -> dict[bytes, PublicKey]:
    try:
        # Needed only for these tokens, so it is an optional dependency.
        formats = import_module("cryptography.hazmat.primitives.serialization")
        unsupported = import_module("cryptography.exceptions").UnsupportedAlgorithm
        unknown = import_module("cryptography.x509").InvalidVersion
    except ImportError as error:
        raise ConfigurationError(
            f"jwt_key needs the package cryptography ({error}): pip install cryptography"
        ) from error
    errors = (ValueError, TypeError, KeyError, RecursionError, import_jwt().PyJWTError)
    try:
        text = content.decode(json.detect_encoding(content)).strip()
        keys = _from_jwks(text) if text.startswith("{") else _from_pem(text, formats)
    except (*errors, unsupported, unknown) as error:
        raise ConfigurationError(
            f"jwt_key {path} must have public keys in PEM or JWKS format: {error}"
        ) from error
    form = formats.Encoding.DER, formats.PublicFormat.SubjectPublicKeyInfo
    # A provider may publish one key under several names or algorithms.
    return {each.key.public_bytes(*form) + repr(each[1:]).encode(): each for each in keys}


def _from_pem(text: str, formats: ModuleType) -> list[PublicKey]:
    blocks = [(found[1], found[0].encode()) for found in _PEM.finditer(text)]
    if not blocks or len(blocks) != text.count("-----BEGIN"):
        raise ValueError("it has none, or one that is incomplete")
    certificate = import_module("cryptography.x509").load_pem_x509_certificate
    keys = (
        certificate(pem).public_key() if kind == "CERTIFICATE" else formats.load_pem_public_key(pem)
        for kind, pem in blocks
    )
    return [PublicKey(key, _algorithms_of(key)) for key in keys]


def _from_jwks(text: str) -> list[PublicKey]:
    document = json.loads(text)
    keys, faults = [], []
    for each in map(dict, [document] if "kty" in document else document["keys"]):
        # Providers publish their keys for encryption in the same file (RFC 7517, section 5).
        if each.get("use", "sig") != "sig":
            continue
        try:
            key = import_jwt().PyJWK({name: each[name] for name in each if name != "alg"}).key
            algorithms = tuple(e for e in _algorithms_of(key) if each.get("alg", e) == e)
        except ValueError, TypeError, KeyError, import_jwt().PyJWTError:
            # One odd key must not hold up a rotation. The error may quote it, and it may be secret.
            faults.append(f"the key {each.get('kid')!r} is no public RSA, EC or Ed25519 key")
        else:
            keys.append(PublicKey(key, algorithms, each.get("kid", "")))
    if faults and not keys:
        raise ValueError(faults[0])
    for fault in faults:
        logger.warning("a part of jwt_key is ignored: %s", fault)
    return keys


def _algorithms_of(key: Any) -> tuple[str, ...]:
    for kind, algorithms in _ALGORITHMS.items():
        module, _, name = kind.partition(".")
        # The types of keys are only registered as these classes, so their own names don't tell.
        found = import_module(f"cryptography.hazmat.primitives.asymmetric.{module}")
        if isinstance(key, getattr(found, name)):
            return algorithms
    raise ValueError("a key is private, or is not RSA, EC or Ed25519")
