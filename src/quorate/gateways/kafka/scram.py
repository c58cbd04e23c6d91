"""The server's part of one login by SCRAM (RFC 5802), without channel binding, as in Kafka."""

from __future__ import annotations

import binascii
import hashlib
import hmac
import re
from base64 import b64decode, b64encode
from typing import Final

from quorate.errors import Unauthenticated
from quorate.kv.passwords import ScramKeys

DIGESTS: Final = {"SCRAM-SHA-256": "sha256", "SCRAM-SHA-512": "sha512"}
REFUSAL: Final = (
    "the user name or password is wrong. If the password was set before a node of this release "
    "ran the Kafka gateway, set it again"
)
_FIRST: Final = re.compile(r"(?s)([ny],(?:a=([^,]*))?,)(n=([^,]+),r=([!-+\--~]+)(?:,.*)?)")
_FINAL: Final = re.compile(r"(?s)(c=([^,]+),r=([^,]+)(?:,.*)?),p=([^,]+)")


class ScramExchange:
    """Begins with the client's first message. All methods raise Unauthenticated."""

    def __init__(self, first: str) -> None:
        found = _FIRST.fullmatch(first)
        if found is None:
            raise Unauthenticated("invalid SCRAM client-first message")
        self._header, acts_as, self._said, name, self._nonce = found.groups()
        self.name, self.acts_as = _unescaped(name), _unescaped(acts_as or "")
        self._client_nonce = self._nonce

    def challenge(self, keys: ScramKeys, nonce: str) -> bytes:
        """Return the answer to the first message."""
        self._nonce += nonce
        answer = f"r={self._nonce},s={b64encode(keys.salt).decode()},i={keys.iterations}"
        self._said += f",{answer}"
        return answer.encode()

    def verify(self, keys: ScramKeys, final: str) -> bytes:
        """Check the client's proof, and return that of the server."""
        found = _FINAL.fullmatch(final)
        # Before 2.6.1, librdkafka put its own nonce before the whole one once more.
        nonces = self._nonce, self._client_nonce + self._nonce
        if found is None or found[3] not in nonces or _decoded(found[2]) != self._header.encode():
            raise Unauthenticated("invalid SCRAM client-final message")
        said, proof = f"{self._said},{found[1]}".encode(), _decoded(found[4])
        signature = hmac.digest(keys.stored_key, said, keys.digest)
        client_key = bytes(one ^ other for one, other in zip(proof, signature, strict=False))
        if not hmac.compare_digest(hashlib.new(keys.digest, client_key).digest(), keys.stored_key):
            raise Unauthenticated(REFUSAL)
        return b"v=" + b64encode(hmac.digest(keys.server_key, said, keys.digest))


def _unescaped(name: str) -> str:
    return name.replace("=2C", ",").replace("=3D", "=")


def _decoded(text: str) -> bytes:
    try:
        return b64decode(text)
    except binascii.Error, ValueError:
        return b""
