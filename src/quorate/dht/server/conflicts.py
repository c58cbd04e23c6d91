"""Merges two replicas' records of one key, in the way of the key's kind of map.

Invariant: the result does not depend on the order in which records arrive, nor on retries. So
owners that received the same records store the same.
"""

from __future__ import annotations

import msgspec

from quorate.dht.keys import MERGING, SERIAL
from quorate.protocol import crdt, paxos
from quorate.protocol.leaderless import Entry, decode_record, encode_record, newest
from quorate.protocol.paxos import Register
from quorate.runtime.ports import PREFIX_BYTES

decode_register = msgspec.msgpack.Decoder(Register).decode
encode_register = msgspec.msgpack.Encoder().encode


def is_serial(key: bytes) -> bool:
    """Return True if a key belongs to a serial map."""
    return key.startswith(SERIAL, PREFIX_BYTES)


def is_merging(key: bytes) -> bool:
    """Return True if a key belongs to a merging map."""
    return key.startswith(MERGING, PREFIX_BYTES)


def taken_over(key: bytes, record: bytes) -> bytes:
    """Return the record to store when another owner sends one for an unknown key."""
    if not is_serial(key):
        return record
    return encode_register(paxos.adopt(Register(), decode_register(record)))


def merged(key: bytes, held: bytes, record: bytes) -> bytes:
    """Return the record to store in place of two records of a key."""
    if is_serial(key):
        return encode_register(paxos.adopt(decode_register(held), decode_register(record)))
    before, after = decode_record(held), decode_record(record)
    if not is_merging(key):
        return record if newest(before, after) is after else held
    assert before.value is not None
    assert after.value is not None
    state = crdt.join(before.value, after.value)
    return encode_record(Entry(*max((before.time, before.node), (after.time, after.node)), state))
