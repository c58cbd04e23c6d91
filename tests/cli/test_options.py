"""Options that commands share can also be in the environment."""

from __future__ import annotations

import pytest

from quorate.cli.cluster import serve
from quorate.cli.operate import status
from quorate.cli.options import tls_of
from quorate.runtime.transport.tls import TlsConfig


def test_clients_find_their_certificates_in_the_environment(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    for name in ("certificate", "key", "authority"):
        monkeypatch.setenv(f"QUORATE_TLS_{name.upper()}", f"{name}.pem")
    found = tls_of(status.build_parser().parse_args(["--tls-key", "other.pem"]))
    assert found == TlsConfig("certificate.pem", "other.pem", "authority.pem")
    # Those of a node are in its settings.
    assert tls_of(serve.build_parser().parse_args([])) is None
