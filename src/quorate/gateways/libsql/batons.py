"""Batons, by which a client goes on with its stream in the next HTTP request.

A baton has the stream's state, so that any node can take it. Only a stream with a transaction, with
temporary tables or with many stored texts stays on its node, and its baton also names it there.
"""

from __future__ import annotations

import base64
import hmac
from typing import Final

import msgspec

from quorate.gateways.libsql.callers import User
from quorate.gateways.libsql.errors import HranaError
from quorate.gateways.libsql.stream import StreamState
from quorate.node.node import Node

TEXTS_MAX: Final = 8 * 1024
"""How many characters of stored texts a baton carries."""
VERSION: Final = b"libsql baton 1"
SIGNATURE_BYTES: Final = 32


class Baton(msgspec.Struct, array_like=True, frozen=True):
    """What a baton says."""

    state: StreamState
    texts: dict[int, str]
    nonce: bytes
    """Random, and new in each response. A node that holds the stream finds it by this."""
    is_held: bool = False
    is_complete: bool = True
    """Whether the stream has nothing but this, and perhaps a transaction."""


_DECODER: Final = msgspec.msgpack.Decoder(Baton)


class Batons:
    """Signs batons for one user and one database, with the secret of the cluster's accounts.

    While accounts are off there is no secret. A forged baton then gives nothing that a statement
    would not give, since the nonce of a held stream can't be guessed.
    """

    def __init__(self, node: Node, user: User, database: str) -> None:
        self._secret = node.machine.accounts.secret
        self._scope = msgspec.msgpack.encode((VERSION, user.name, database))

    def write(self, baton: Baton) -> str:
        """Return a baton as a client gets it."""
        content = msgspec.msgpack.encode(baton)
        return base64.urlsafe_b64encode(self._sign(content) + content).decode()

    def read(self, text: str) -> Baton:
        """Return what a client's baton says. Raises HranaError."""
        try:
            signed = base64.urlsafe_b64decode(text)
            signature, content = signed[:SIGNATURE_BYTES], signed[SIGNATURE_BYTES:]
            if hmac.compare_digest(signature, self._sign(content)):
                return _DECODER.decode(content)
        except ValueError, msgspec.DecodeError:
            pass
        raise HranaError(
            "BATON_INVALID",
            "the baton does not belong to this user and database: open a new stream",
        )

    def _sign(self, content: bytes) -> bytes:
        return hmac.digest(self._secret, self._scope + content, "sha256")
