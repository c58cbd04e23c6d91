"""Inputs that once raised the wrong error, or took seconds. Each now gets its parser's refusal."""

from __future__ import annotations

import msgspec
import pytest
from tests.fuzz.target import SEPARATOR
from tests.fuzz.targets import backups, credentials, frames, kafka, s3, snapshots

from quorate.backup.manifest import Catalogue, Location
from quorate.codecs.kafka import batches
from quorate.errors import ConfigurationError, LogDamaged, SnapshotDamaged
from quorate.gateways.kafka import sasl
from quorate.gateways.s3.errors import S3Error
from quorate.kv.leases import Lease
from quorate.kv.snapshot import Changes, Header, Leases
from quorate.store.types import KeyValue
from quorate.streams.commands import Code

DEEP_JSON = b"[" * 100_000
DEEP_MESSAGEPACK = b"\x91" * 100_000
encode = msgspec.msgpack.encode


def test_a_log_entry_with_deep_nesting_is_damaged() -> None:
    with pytest.raises(LogDamaged):
        frames.log_entry(b"\x94\x01\x01\x90" + DEEP_MESSAGEPACK)


def test_spaces_after_bearer_are_read_only_once() -> None:
    # With backtracking, the last space becomes the token, and 64 KiB of them take 20 seconds.
    assert sasl._BEARER.match("n,,\x01auth=Bearer   \x01") is None
    assert sasl._BEARER.match("n,,\x01auth=Bearer   token\x01")[2] == "token"


def test_a_batch_whose_highest_time_overflows_is_invalid() -> None:
    batch = kafka._batch(0)
    header = batches.header_of(batch)._replace(first_time=2**63 - 1, max_time=-1)
    answer = kafka.produced_batch(b"\0" + batches.assemble(header, batch[batches.HEADER_BYTES :]))
    assert answer.code == Code.INVALID_RECORD


@pytest.mark.parametrize(
    "parameters",
    [
        pytest.param(b"; boundary*=utf-8\0''a", id="zero in the name of a charset"),
        pytest.param(b'; boundary="' + b";" * 1000, id="semicolons that take quadratic time"),
    ],
)
def test_a_form_with_odd_parameters_is_malformed(parameters: bytes) -> None:
    with pytest.raises(S3Error) as refusal:
        s3.parameters(parameters)
    assert refusal.value.code == "MalformedPOSTRequest"


def test_a_parameter_with_and_without_a_number_is_refused() -> None:
    # Newer Pythons can read it, and then find no boundary.
    with pytest.raises(S3Error, match=r"invalid or too many parameters|must be multipart"):
        s3.parameters(b"; a*=a; a*0=b")


def test_a_key_file_with_deep_nesting_is_refused() -> None:
    with pytest.raises(ConfigurationError):
        credentials.key_file(b'{"keys":' + DEEP_JSON)


def test_a_key_file_with_a_certificate_of_an_unknown_version_is_refused() -> None:
    version = b"\xa0\x03\x02\x01"
    certificate = credentials._certificates()[0].replace(version + b"\x02", version + b"\x42", 1)
    with pytest.raises(ConfigurationError):
        credentials.certificate_as_key_file(certificate)


def test_a_manifest_with_deep_nesting_is_damaged() -> None:
    with pytest.raises(SnapshotDamaged):
        backups.manifest_file(b'{"manifest":' + DEEP_JSON)


def test_a_manifest_with_a_time_after_the_year_9999_is_damaged() -> None:
    good = msgspec.json.encode(backups._manifest())
    with pytest.raises(SnapshotDamaged, match="impossible time"):
        backups.manifest_content(good.replace(b'"time_ms":1', b'"time_ms":%d' % 2**62))


def with_index(index: bytes) -> bytes:
    catalogue = Catalogue({}, [Location(bytes(32), "b.1", 0, len(index))], {})
    return index + SEPARATOR + encode(catalogue)


@pytest.mark.parametrize(
    "packs",
    [
        pytest.param(b"\x81", id="truncated catalogue"),
        pytest.param(b"\x81\xa1x" + DEEP_MESSAGEPACK, id="deep catalogue"),
        pytest.param(with_index(b"\x01"), id="index that is no list"),
        pytest.param(with_index(encode([(b"", (b"", "", 2**63, 1))])), id="huge offset"),
        pytest.param(backups._packs()[0].replace(b"\xc4\x03one", b"\xa4oops"), id="text as a key"),
    ],
)
def test_a_block_that_matches_its_digest_and_makes_no_sense_is_damaged(packs: bytes) -> None:
    with pytest.raises(SnapshotDamaged, match="can't be read"):
        backups.packs(packs)


def test_a_snapshot_with_deep_metadata_is_damaged() -> None:
    with pytest.raises(SnapshotDamaged):
        snapshots.snapshot_content(b"\x97\0\0\0\xc4\0\0\0" + DEEP_MESSAGEPACK)


NEGATIVE_REVISION = Changes([KeyValue(b"a", b"", 1, -7, 1), KeyValue(b"a", b"", 0, 4, 0)])
LEASE = Lease(1, 1000, 0, 1)
FOR_A_NODE, FOR_A_BACKUP = snapshots.store_for_a_node, snapshots.store_for_a_backup


@pytest.mark.parametrize(
    ("read", "frame"),
    [
        pytest.param(FOR_A_NODE, encode(NEGATIVE_REVISION), id="negative revision"),
        pytest.param(FOR_A_NODE, b"\x92\x44\x91\x93\xa1\xff\x01\xc4\0", id="name is not UTF-8"),
        pytest.param(FOR_A_NODE, b"\x93\x3d\x90" + DEEP_MESSAGEPACK, id="deep frame"),
        pytest.param(FOR_A_BACKUP, encode(Leases([LEASE, LEASE])), id="one lease twice"),
        pytest.param(FOR_A_BACKUP, encode(Leases([Lease(2**63, 1, 0, 1)])), id="huge lease id"),
    ],
)
def test_a_frame_of_the_store_that_makes_no_sense_is_damaged(read, frame: bytes) -> None:
    with pytest.raises(SnapshotDamaged, match="a frame"):
        read(encode(Header(1, 1, 1, 1, 0, 0)) + SEPARATOR + frame)
