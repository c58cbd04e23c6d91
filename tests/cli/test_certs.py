"""`quorate certs` makes files that nodes accept, and loses none by accident."""

from __future__ import annotations

import ssl
import stat
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from cryptography import x509
from tests.runtime.transport.test_certificates import connect

from quorate.cli import options
from quorate.cli.access import certs
from quorate.errors import ConfigurationError
from quorate.runtime.transport.certificates import NODE_MARK
from quorate.runtime.transport.tls import TlsConfig, TlsFiles, Withdrawn


def run(directory: Path, words: str) -> None:
    command, *rest = words.split()
    assert certs.run([command, str(directory), *rest]) == 0


def files_of(directory: Path, name: str) -> TlsConfig:
    names = (f"{name}.pem", f"{name}.key", "authority.pem", "revoked.pem")
    return TlsConfig(*(str(directory / each) for each in names), NODE_MARK)


def contents(directory: Path) -> dict[str, bytes]:
    return {each.name: each.read_bytes() for each in directory.iterdir()}


@pytest.fixture
def made(tmp_path: Path) -> Path:
    run(tmp_path / "certs", "create --node a=127.0.0.1,a.example --client alice --client bob")
    return tmp_path / "certs"


def test_only_nodes_get_the_mark(made: Path) -> None:
    run(made, "renew")
    node, alice = (TlsFiles(files_of(made, name)) for name in ("a", "alice"))
    assert node.certificate.names == ("a", "127.0.0.1", "a.example")
    assert (node.certificate.units, alice.certificate.units) == ((NODE_MARK,), ())
    strict = alice.context("client")
    strict.verify_flags |= ssl.VERIFY_X509_STRICT | ssl.VERIFY_CRL_CHECK_LEAF
    strict.load_verify_locations(made / "revoked.pem")
    connect(node, strict)


@pytest.mark.skipif(sys.platform == "win32", reason="Windows has no modes")
def test_keys_are_private(made: Path) -> None:
    assert {stat.S_IMODE(each.stat().st_mode) for each in made.glob("*.key")} == {0o600}


@pytest.mark.parametrize(
    ("words", "says"),
    [
        ("create --client new --client alice", "alice has a certificate"),
        ("create --client authority --replace", "can't be the name"),
        ("create --client ../outside", "can't be the name"),
        ("create --node b=127.0.0.1 --client b", "given twice"),
        ("create --node b", "expected NAME=HOST"),
        ("create --client new --node b=10.0.0.2:7400", "no host name"),
        ("renew alice nobody", "nobody.pem is no certificate"),
        ("renew authority", "authority.pem is no certificate"),
        ("renew --days 0", "--days must be"),
        ("revoke nobody", "nobody.pem is no certificate"),
        ("revoke alice --replaced", "has been replaced"),
        ("retire", "only one CA"),
    ],
)
def test_a_mistake_changes_nothing(made: Path, words: str, says: str) -> None:
    before = contents(made)
    with pytest.raises(ConfigurationError, match=says):
        run(made, words)
    assert contents(made) == before


def test_a_ca_without_its_key_is_not_replaced(made: Path) -> None:
    (made / "authority.key").unlink()
    with pytest.raises(ConfigurationError, match=r"authority\.key"):
        run(made, "create --client new")


def test_revoking_a_name_covers_its_earlier_certificates(made: Path) -> None:
    node, first = TlsFiles(files_of(made, "a")), files_of(made, "alice").client_context()
    run(made, "renew alice")
    second = files_of(made, "alice").client_context()
    connect(node, first)
    run(made, "revoke alice --replaced")
    connect(node, second)
    with pytest.raises(Withdrawn, match=r"alice .* is revoked"):
        connect(node, first)
    run(made, "renew alice")
    third = files_of(made, "alice").client_context()
    run(made, "revoke alice")
    for each in (first, second, third):
        with pytest.raises(Withdrawn, match="is revoked"):
            connect(node, each)
    connect(node, files_of(made, "bob").client_context())
    run(made, "renew")
    assert not (made / "alice.pem").exists()


def test_revocations_at_the_same_time_all_count(made: Path) -> None:
    names = [f"user{number}" for number in range(8)]
    run(made, "create " + " ".join(f"--client {name}" for name in names))
    with ThreadPoolExecutor(len(names)) as threads:
        list(threads.map(lambda name: run(made, f"revoke {name}"), names))
    assert len(x509.load_pem_x509_crl((made / "revoked.pem").read_bytes())) == len(names)


def test_commands_take_all_tls_settings_from_the_environment(made: Path, monkeypatch) -> None:
    wanted = files_of(made, "alice")
    for name in TlsConfig.__struct_fields__:
        monkeypatch.setenv(f"QUORATE_TLS_{name.upper()}", getattr(wanted, name))
    options.add_cluster(parser := options.new_parser("any", ""))
    assert options.tls_of(parser.parse_args([])) == wanted


def test_the_ca_is_replaced_in_two_steps(made: Path) -> None:
    node = TlsFiles.of_node(files_of(made, "a"), "127.0.0.1:7400")
    run(made, "rotate")
    alice, bob = (files_of(made, name).client_context() for name in ("alice", "bob"))
    run(made, "revoke bob")
    with pytest.raises(Withdrawn, match="is revoked"):
        connect(node, bob)
    with pytest.raises(ConfigurationError, match="two CAs"):
        run(made, "rotate")
    with pytest.raises(ConfigurationError, match="old CA: a alice"):
        run(made, "retire")
    run(made, "renew")
    connect(node, alice)
    run(made, "retire")
    with pytest.raises(ssl.SSLCertVerificationError):
        connect(node, alice)
    connect(node, files_of(made, "alice").client_context())


def test_the_missing_package_is_named(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delitem(sys.modules, "quorate.runtime.transport.issuing", raising=False)
    monkeypatch.setitem(sys.modules, "cryptography", None)
    with pytest.raises(ConfigurationError, match="pip install cryptography"):
        run(tmp_path, "create")
