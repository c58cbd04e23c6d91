"""Encrypts backups and snapshots with a random key, which a passphrase wraps, as restic does.

A file is age's payload (c2sp.org/age), which is the STREAM construction of Hoang, Reyhanitabar,
Rogaway and Vizár: segments under ChaCha20-Poly1305, whose nonces are their numbers and a mark for
the last one. So any range can be read alone, and no segment can be changed, moved or cut off.
Unlike in age, the file's name goes into its key, and the last segment is never full.

The wrapped key is `QUORKEY1`, a salt, and the master key, encrypted with scrypt (r = 8, p = 1) of
the passphrase. A file's key is HKDF-SHA256 of the master key, a random salt and the file's name.
The blocks of a backup are named by an HMAC-SHA256, and their boundaries are not visible.
"""

from __future__ import annotations

import hashlib
import hmac
import os
from collections.abc import Callable
from typing import Final, TypeAlias

from quorate.errors import ConfigurationError, SnapshotDamaged

Passphrase: TypeAlias = str | bytes
"""What a person has chosen, or the content of a key file."""

MAGIC: Final = b"QUORKEY"
FORMAT: Final = b"1"
SCRYPT_COST: Final = 2**17
"""It takes 128 MiB. As a part of the format, no file can ask for more."""
KEY_BYTES: Final = 32
SALT_BYTES: Final = 16
TAG_BYTES: Final = 16
WRAPPED_BYTES: Final = len(MAGIC + FORMAT) + SALT_BYTES + KEY_BYTES + TAG_BYTES
SEGMENT_BYTES: Final = 64 * 1024
_STORED_BYTES: Final = SEGMENT_BYTES + TAG_BYTES


class KeyRefusedError(ConfigurationError):
    """The passphrase is wrong, empty or missing, or was given for something plain."""


class Stream:
    """The segments of one file. On disk, they follow the salt of their key."""

    def __init__(self, key: bytes, shown: str) -> None:
        try:
            from cryptography.exceptions import InvalidTag
            from cryptography.hazmat.primitives.ciphers.aead import ChaCha20Poly1305
        except ImportError as error:
            raise ConfigurationError(
                "encryption needs the package cryptography: pip install cryptography"
            ) from error
        self._cipher, self._mismatch = ChaCha20Poly1305(key), InvalidTag
        self._shown = shown
        self._held = bytearray()
        self._written = 0

    def encrypt(self, data: bytes | memoryview) -> bytes:
        """Add data, and return the segments that it completes."""
        self._held += data
        count = len(self._held) // SEGMENT_BYTES
        return b"".join(self.flush() for _ in range(count))

    def flush(self) -> bytes:
        """Return the next segment. Call it once after all data, for the last one."""
        plain = bytes(self._held[:SEGMENT_BYTES])
        del self._held[:SEGMENT_BYTES]
        self._written += 1
        return self._cipher.encrypt(_nonce(self._written - 1, len(plain)), plain, None)

    def decrypt(self, read: Callable[[int, int], bytes], start: int, end: int) -> bytes:
        """Return a range, or less at the file's end. Raises SnapshotDamaged.

        `read` returns a range of the stored segments.
        """
        first, after = start // SEGMENT_BYTES, -(-end // SEGMENT_BYTES)
        stored, segments = read(first * _STORED_BYTES, after * _STORED_BYTES), []
        for number in range(first, after):
            offset = (number - first) * _STORED_BYTES
            segment = stored[offset : offset + _STORED_BYTES]
            try:
                nonce = _nonce(number, len(segment) - TAG_BYTES)
                segments.append(self._cipher.decrypt(nonce, segment, None))
            except self._mismatch:
                raise SnapshotDamaged(
                    f"{self._shown} is damaged: it was changed, cut off or replaced"
                ) from None
            if len(segment) < _STORED_BYTES:
                break
        return b"".join(segments)[start % SEGMENT_BYTES : end - first * SEGMENT_BYTES]


class MasterKey:
    """The random key of one snapshot, or of all backups in one place."""

    def __init__(self, secret: bytes | None = None) -> None:
        self._secret = secret or os.urandom(KEY_BYTES)

    @classmethod
    def unwrap(cls, wrapped: bytes, passphrase: Passphrase, shown: str) -> MasterKey:
        """Return the key that `wrap` has encrypted. Raises KeyRefusedError."""
        salted = WRAPPED_BYTES - KEY_BYTES - TAG_BYTES
        if wrapped.startswith(MAGIC) and not wrapped.startswith(MAGIC + FORMAT):
            raise KeyRefusedError(f"{shown} is damaged, or needs a newer release of quorate")
        stream = _wrapping(passphrase, wrapped[:salted])
        try:
            return cls(stream.decrypt(lambda _start, _end: wrapped[salted:], 0, KEY_BYTES))
        except SnapshotDamaged:
            raise KeyRefusedError(
                f"wrong key or passphrase for {shown}, or the key that is stored there is damaged"
            ) from None

    def wrap(self, passphrase: Passphrase) -> bytes:
        """Return this key, encrypted with a passphrase. Slow on purpose."""
        header = MAGIC + FORMAT + new_salt()
        stream = _wrapping(passphrase, header)
        return header + stream.encrypt(self._secret) + stream.flush()

    def stream(self, name: str, salt: bytes, shown: str) -> Stream:
        """Return the stream of a file. Each write needs a `new_salt`."""
        return Stream(self._derive(salt, b"file " + name.encode()), shown)

    def digest(self, block: bytes | memoryview) -> bytes:
        """Return a name for a block that tells nothing about it without this key."""
        return hmac.digest(self._derive(b"", b"blocks"), block, "sha256")

    def _derive(self, salt: bytes, purpose: bytes) -> bytes:
        from cryptography.hazmat.primitives.hashes import SHA256
        from cryptography.hazmat.primitives.kdf.hkdf import HKDF

        return HKDF(SHA256(), KEY_BYTES, salt, purpose).derive(self._secret)


def new_salt() -> bytes:
    """Return random bytes. They never come from a simulation's generator, which repeats itself."""
    return os.urandom(SALT_BYTES)


def check_expected(shown: str, passphrase: Passphrase | None, *, is_encrypted: bool) -> None:
    """Raise KeyRefusedError unless there is a passphrase for just what is encrypted."""
    if is_encrypted and passphrase is None:
        raise KeyRefusedError(f"{shown} is encrypted: give its key file or passphrase")
    if not is_encrypted and passphrase is not None:
        raise KeyRefusedError(f"{shown} is not encrypted, but a key or passphrase was given for it")


def plain_size(stored: int) -> int:
    """Return how many bytes are in segments of this size; -1 if no file has that size."""
    full, last = divmod(stored, _STORED_BYTES)
    return full * SEGMENT_BYTES + last - TAG_BYTES if stored > 0 and last >= TAG_BYTES else -1


def _wrapping(passphrase: Passphrase, header: bytes) -> Stream:
    if not passphrase:
        raise KeyRefusedError("the key or passphrase is empty")
    given = passphrase if isinstance(passphrase, bytes) else passphrase.encode()
    key = hashlib.scrypt(given, salt=header, n=SCRYPT_COST, r=8, p=1, maxmem=2**28, dklen=KEY_BYTES)
    return Stream(key, "the key")


def _nonce(number: int, size: int) -> bytes:
    return number.to_bytes(11) + bytes([size < SEGMENT_BYTES])
