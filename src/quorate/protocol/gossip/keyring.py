"""Encrypts and authenticates gossip datagrams, with keys that can change while the cluster runs.

The cipher is AES-256-GCM. Each message has its own key, derived from half of a random nonce of 24
bytes. So many nodes can use the same key for ever, while plain GCM with random nonces is limited to
2^32 messages (NIST SP 800-38D, 8.3).

An attacker who replays datagrams can raise a suspicion, which the node refutes, but can't bring
back a dead node that is still remembered.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from hashlib import blake2b
from typing import Final, Protocol

from quorate.errors import ConfigurationError, FrameInvalid


class Cipher(Protocol):
    """An authenticated cipher with one key, such as `AESGCM` of `cryptography`."""

    def encrypt(self, nonce: bytes, data: bytes, associated_data: bytes | None, /) -> bytes:
        """Return the encrypted data and its tag."""
        ...

    def decrypt(self, nonce: bytes, data: bytes, associated_data: bytes | None, /) -> bytes:
        """Return the decrypted data; raises an error of its own if the tag is wrong."""
        ...


class Keyring:
    """Encrypts with the first of its keys, and decrypts with any of them.

    `cipher` creates the cipher of a key, such as `AESGCM` of `cryptography`. To change the key,
    give every node (old, new), then every node (new, old), then (new,). Start each step only when
    the last one is done on all nodes. Raises `ConfigurationError` without keys, or if a key does
    not have 32 bytes.
    """

    NONCE_BYTES: Final = 24
    OVERHEAD: Final = 45
    """How many bytes encryption adds to a message: format, key's name, nonce and tag."""

    _FORMAT: Final = b"\x01"
    _HEAD: Final = 5

    def __init__(self, keys: Sequence[bytes], cipher: Callable[[bytes], Cipher]) -> None:
        if not keys or any(len(key) != 32 for key in keys):
            raise ConfigurationError("gossip needs one or more keys of exactly 32 bytes each")
        self._cipher = cipher
        self._keys = {blake2b(key, digest_size=4, person=b"key name").digest(): key for key in keys}
        self._first = next(iter(self._keys))

    def seal(self, data: bytes, nonce: bytes) -> bytes:
        """Return the encrypted data. `nonce` must be 24 new random bytes from the system."""
        head = self._FORMAT + self._first
        cipher = self._derive(self._keys[self._first], nonce)
        return head + nonce + cipher.encrypt(nonce[12:], data, head)

    def open(self, sealed: bytes) -> bytes:
        """Return the decrypted data; raises `FrameInvalid` if no key of this ring fits."""
        head = sealed[: self._HEAD]
        key = self._keys.get(head[1:])
        if len(sealed) < self.OVERHEAD or head[:1] != self._FORMAT or key is None:
            raise FrameInvalid(
                f"{len(sealed)} received bytes are not encrypted with a key of this node: compare "
                "the keys of both nodes"
            )
        nonce = sealed[self._HEAD : self._HEAD + self.NONCE_BYTES]
        try:
            return self._derive(key, nonce).decrypt(
                nonce[12:], sealed[self._HEAD + self.NONCE_BYTES :], head
            )
        except Exception as error:
            # Each cryptography library has its own exception for a wrong tag.
            raise FrameInvalid(f"{len(sealed)} encrypted bytes were changed in transit") from error

    def _derive(self, key: bytes, nonce: bytes) -> Cipher:
        return self._cipher(blake2b(nonce[:12], digest_size=32, key=key).digest())
