"""The loader of TLS files: what it reads, which changes it takes over, and what it refuses."""

from __future__ import annotations

import os
import ssl
from collections.abc import Callable
from contextlib import suppress
from ipaddress import ip_address
from pathlib import Path

import pytest
import trustme
from cryptography import x509
from cryptography.hazmat.primitives import serialization
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from quorate.errors import ConfigurationError
from quorate.runtime.transport import tls as loader
from quorate.runtime.transport.certificates import certificates_in, read_certificate, revocations_in
from quorate.runtime.transport.tls import TlsConfig, TlsFiles, Withdrawn

from .authorities import PEM, add_to, ending, in_days, install, replace_file, revocations

HOST = "127.0.0.1"
ROOT = trustme.CA()
SAMPLE = ssl.PEM_cert_to_DER_cert(ROOT.issue_cert(HOST).cert_chain_pems[0].bytes().decode())


@pytest.fixture
def node(tmp_path: Path) -> TlsFiles:
    tls = install(tmp_path / "node", ROOT.issue_cert(HOST, common_name="first"), ROOT)
    return TlsFiles.of_node(tls, f"{HOST}:7400")


def connect(
    server: TlsFiles, client: ssl.SSLContext, session: ssl.SSLSession | None = None
) -> ssl.SSLObject:
    """Return the client's side of a new connection. Raises what either side refuses with."""
    there, back = ssl.MemoryBIO(), ssl.MemoryBIO()
    near = client.wrap_bio(back, there, server_hostname=HOST, session=session)
    far = server.context("mutual").wrap_bio(there, back, server_side=True)
    waiting = [near, far]
    while waiting:
        for side in tuple(waiting):
            with suppress(ssl.SSLWantReadError):
                side.do_handshake()
                waiting.remove(side)
    far.write(b"!")
    assert near.read() == b"!"
    return near


def client_of(directory: Path, issued: trustme.LeafCert) -> ssl.SSLContext:
    return install(directory / "client", issued, ROOT).client_context()


# Reading.


@pytest.mark.parametrize("key_type", trustme.KeyType)
@pytest.mark.parametrize("days", [-1, 1, 30_000])
def test_a_certificate_is_read_as_cryptography_reads_it(
    days: int, key_type: trustme.KeyType
) -> None:
    issued = ROOT.issue_cert(
        *("a.example", "::1", "a@example.org"),
        common_name="Zoë",
        organization_unit_name="a unit",
        not_after=in_days(days),
        key_type=key_type,
    )
    pem = issued.cert_chain_pems[0].bytes()
    (ours,), theirs = certificates_in(pem), x509.load_pem_x509_certificate(pem)
    assert ours.serial == theirs.serial_number
    assert ours.starts == theirs.not_valid_before_utc.timestamp()
    assert ours.ends == theirs.not_valid_after_utc.timestamp()
    assert ours.names == ("Zoë", "a.example", str(ip_address("::1")))
    assert ours.units == ("a unit",)


@given(st.integers(0, len(SAMPLE) - 1), st.binary(max_size=3))
def test_damage_raises_nothing_but_a_value_error(place: int, damage: bytes) -> None:
    damaged = SAMPLE[:place] + damage + SAMPLE[place + 1 :]
    for read in (read_certificate, revocations_in):
        with suppress(ValueError):
            read(damaged)


def test_an_authority_that_is_commented_out_does_not_count() -> None:
    lines = ROOT.cert_pem.bytes().splitlines(keepends=True)
    assert certificates_in(b"".join(b"# " + line for line in lines)) == []


def test_the_earliest_end_of_each_kind_is_reported(tmp_path: Path) -> None:
    issuing, other = ROOT.create_child_ca(), trustme.CA()
    issued, ends = issuing.issue_cert(HOST), [in_days(5), in_days(9)]
    tls = install(tmp_path / "node", issued, ROOT)
    replace_file(tls.certificate, issued.cert_chain_pems[0].bytes(), ending(issuing, ROOT, ends[0]))
    add_to(tls.authority, ending(other, other, ends[1]) + revocations(ROOT, days=2))
    assert TlsFiles(tls).expiries() == {
        "node": ends[0].timestamp(),
        "authority": ends[1].timestamp(),
        "revocations": pytest.approx(in_days(2).timestamp(), abs=600),
    }


# Renewing.


def test_a_change_is_noticed_by_its_content(node: TlsFiles, tmp_path: Path) -> None:
    before = node.context("mutual")
    os.utime(node.config.certificate)
    assert node.context("mutual") is before
    install(tmp_path / "node", ROOT.issue_cert(HOST, common_name="second"))
    assert node.context("mutual") is not before
    assert node.certificate.common_name == "second"


def encrypt_key(stem: Path) -> None:
    issued = ROOT.issue_cert(HOST)
    key = serialization.load_pem_private_key(issued.private_key_pem.bytes(), None)
    secret = serialization.BestAvailableEncryption(b"a passphrase")
    encrypted = key.private_bytes(PEM, serialization.PrivateFormat.PKCS8, secret)
    replace_file(install(stem, issued).key, encrypted)


BAD_CHANGES: dict[str, Callable[[Path], object]] = {
    "encrypted key": encrypt_key,
    "other key": lambda stem: replace_file(f"{stem}.key", ROOT.private_key_pem.bytes()),
    "no key": lambda stem: Path(f"{stem}.key").unlink(),
    "expired": lambda stem: install(stem, ROOT.issue_cert(HOST, not_after=in_days(-1))),
    "not valid yet": lambda stem: install(stem, ROOT.issue_cert(HOST, not_before=in_days(1))),
    "other host": lambda stem: install(stem, ROOT.issue_cert("elsewhere.example")),
    "unknown CA": lambda stem: install(stem, trustme.CA().issue_cert(HOST)),
    "empty CA file": lambda stem: replace_file(f"{stem}.ca"),
    "no CA file": lambda stem: Path(f"{stem}.ca").unlink(),
    "half a CA file": lambda stem: replace_file(
        f"{stem}.ca", trustme.CA().cert_pem.bytes(), ROOT.cert_pem.bytes()[:100]
    ),
    "expired CA": lambda stem: replace_file(f"{stem}.ca", ending(ROOT, ROOT, in_days(-1))),
}


@pytest.mark.parametrize("change", BAD_CHANGES)
def test_a_bad_change_leaves_the_good_files_in_use(
    node: TlsFiles, tmp_path: Path, change: str
) -> None:
    before = node.expiries()
    BAD_CHANGES[change](tmp_path / "node")
    connect(node, client_of(tmp_path, ROOT.issue_cert("app")))
    assert node.problem
    assert (node.certificate.common_name, node.expiries()) == ("first", before)
    # A port that opens later gets the same.
    assert TlsFiles.of(node.config).context("grpc")

    install(tmp_path / "node", ROOT.issue_cert(HOST, common_name="second"), ROOT)
    node.refresh()
    assert (node.certificate.common_name, node.problem) == ("second", "")


def test_rejected_files_are_tried_again(
    node: TlsFiles, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(loader, "RETRY_SECONDS", 0)
    install(tmp_path / "node", ROOT.issue_cert(HOST, common_name="second", not_before=in_days(-1)))
    with monkeypatch.context() as behind:
        behind.setattr("time.time", in_days(-2).timestamp)
        node.refresh()
    assert node.certificate.common_name == "first"
    node.refresh()
    assert node.certificate.common_name == "second"


def test_an_encrypted_key_is_refused_without_a_prompt(tmp_path: Path) -> None:
    tls = install(tmp_path / "node", ROOT.issue_cert(HOST), ROOT)
    encrypt_key(tmp_path / "node")
    with pytest.raises(ConfigurationError, match="the key has a password"):
        tls.client_context()


# Revoking.


@pytest.mark.parametrize("days", [7, -7], ids=["current", "out of date"])
def test_a_list_refuses_only_those_on_it(node: TlsFiles, tmp_path: Path, days: int) -> None:
    without_list, issuing = trustme.CA(), ROOT.create_child_ca()
    gone = ROOT.issue_cert("gone")
    add_to(node.config.authority, without_list.cert_pem.bytes())
    add_to(node.config.authority, revocations(ROOT, gone, issuing, days=days))
    for welcome in (ROOT, without_list, ROOT.create_child_ca()):
        connect(node, client_of(tmp_path, welcome.issue_cert("app")))
    for refused in (gone, issuing.issue_cert("app")):
        with pytest.raises(Withdrawn, match="is revoked"):
            connect(node, client_of(tmp_path, refused))


def test_an_authority_revokes_only_its_own_certificates(node: TlsFiles, tmp_path: Path) -> None:
    issued = ROOT.issue_cert("app")
    add_to(node.config.authority, revocations(trustme.CA(), issued))
    connect(node, client_of(tmp_path, issued))


@pytest.mark.parametrize("encoding", [PEM, serialization.Encoding.DER])
def test_a_list_may_have_a_file_of_its_own(
    tmp_path: Path, encoding: serialization.Encoding
) -> None:
    issued, path = ROOT.issue_cert("app"), tmp_path / "revoked"
    tls = replace(install(tmp_path / "node", ROOT.issue_cert(HOST), ROOT), revocations=str(path))
    with pytest.raises(ConfigurationError, match="revocations is missing"):
        TlsFiles(tls)
    replace_file(path, x509.load_pem_x509_crl(revocations(ROOT, issued)).public_bytes(encoding))
    node = TlsFiles(tls)
    path.unlink()  # which takes nothing back
    with pytest.raises(Withdrawn, match="is revoked"):
        connect(node, client_of(tmp_path, issued))


def test_a_bad_renewal_does_not_hold_up_a_revocation(node: TlsFiles, tmp_path: Path) -> None:
    issued = ROOT.issue_cert("app")
    encrypt_key(tmp_path / "node")
    add_to(node.config.authority, revocations(ROOT, issued))
    with pytest.raises(Withdrawn, match="is revoked"):
        connect(node, client_of(tmp_path, issued))


@pytest.mark.parametrize("version", [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3])
def test_a_resumed_session_ends_with_its_chain(
    node: TlsFiles, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, version: ssl.TLSVersion
) -> None:
    issuing = ROOT.create_child_ca()
    issued = issuing.issue_cert("app")
    tls = install(tmp_path / "client", issued, ROOT)
    short = ending(issuing, ROOT, in_days(1))
    replace_file(tls.certificate, issued.cert_chain_pems[0].bytes(), short)
    client = tls.client_context()
    client.maximum_version = version
    resumed = connect(node, client, connect(node, client).session)
    assert resumed.session_reused
    monkeypatch.setattr("time.time", in_days(2).timestamp)
    with pytest.raises(Withdrawn, match="has expired"):
        connect(node, client, resumed.session)


def test_a_client_can_insist_on_the_mark_of_a_node(node: TlsFiles, tmp_path: Path) -> None:
    tls: TlsConfig = install(tmp_path / "client", ROOT.issue_cert("app"), ROOT)
    client = replace(tls, node_mark="ours").client_context()
    with pytest.raises(Withdrawn, match="lacks the mark"):
        connect(node, client)
    install(tmp_path / "node", ROOT.issue_cert(HOST, organization_unit_name="ours"))
    connect(node, client)
