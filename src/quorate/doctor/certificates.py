"""Checks a node's TLS files by a handshake in memory, and how long they stay valid."""

from __future__ import annotations

import ssl
import stat
import time
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

from quorate.doctor.finding import Finding, State, fine, problem, warning
from quorate.errors import ConfigurationError
from quorate.node.members.peers import names_member
from quorate.protocol.raft import Member
from quorate.runtime.transport.address import split_address
from quorate.runtime.transport.certificates import (
    Certificate,
    connect_in_memory,
    own_certificate,
)
from quorate.runtime.transport.tls import TlsConfig

ABOUT: Final = "certificate"
DAY_SECONDS: Final = 24 * 3600
SOON_DAYS: Final = 30
EXPIRED: Final = 10
NOT_YET_VALID: Final = 9
UNKNOWN_AUTHORITY: Final = (2, 18, 19, 20, 21)
WRONG_PURPOSE: Final = 26
WRONG_NAME: Final = (62, 64)
"""OpenSSL's reasons for refusing a certificate (X509_V_ERR_...)."""


def examine_certificates(tls: TlsConfig, name: str, address: str) -> list[Finding]:
    """Look at the files of the node with this name, which others reach at this address."""
    try:
        server, client = tls.server_context(), tls.client_context()
    except ConfigurationError as error:
        return [_unusable(tls, error)]
    host, _ = split_address(address)
    certificate = own_certificate(tls)
    findings = check_end(certificate, tls.certificate)
    for authority in client.get_ca_certs():
        findings += [each for each in check_end(authority, tls.authority) if each.advice]
    try:
        connect_in_memory(client, server, host)
    except ssl.SSLCertVerificationError as error:
        is_told = error.verify_code == EXPIRED and State.PROBLEM in {e.state for e in findings}
        if not is_told:
            findings.append(explain(error, tls.certificate, host))
    except ssl.SSLError as error:
        findings.append(problem(ABOUT, f"{tls.certificate} can't be used: {error}", "replace it"))
    else:
        if not names_member(_names_in(certificate), Member(0, name, address)):
            findings.append(_unnamed(tls.certificate, host))
    if Path(tls.key).stat().st_mode & stat.S_IROTH:
        meaning = f"every user on this machine can read {tls.key}, and so impersonate the node"
        findings.append(warning(ABOUT, meaning, f"chmod 600 {tls.key}"))
    return findings


def check_end(certificate: Certificate, where: str) -> list[Finding]:
    """Say when a certificate expires. `where` tells people which one it is."""
    if "notAfter" not in certificate:
        return []
    end = ssl.cert_time_to_seconds(certificate["notAfter"])
    date = datetime.fromtimestamp(end, UTC).date()
    days = (end - time.time()) / DAY_SECONDS
    if days < 0:
        return [_expired(where, f"expired on {date}")]
    if days < SOON_DAYS:
        meaning = f"{where} expires in {int(days)} days, on {date}"
        return [warning(ABOUT, meaning, "replace the file; the node reloads it without a restart")]
    return [fine(ABOUT, f"{where} is valid until {date}")]


def explain(error: ssl.SSLCertVerificationError, where: str, host: str) -> Finding:
    """Say why a certificate was refused, and what to do."""
    match error.verify_code:
        case code if code == EXPIRED:
            return _expired(where, "has expired")
        case code if code == NOT_YET_VALID:
            advice = "set the clock of this machine, or issue a new certificate"
            return problem(ABOUT, f"{where} is not valid yet", advice)
        case code if code in UNKNOWN_AUTHORITY:
            return problem(
                ABOUT,
                f"{where} was not signed by the configured certificate authority (CA), so other "
                "nodes reject it",
                "use a certificate from the cluster's CA, or add its issuer to the CA file",
            )
        case code if code in WRONG_NAME:
            return _unnamed(where, host)
        case code if code == WRONG_PURPOSE:
            return problem(
                ABOUT,
                f"{where} is not valid for both server and client authentication, and nodes need "
                "both",
                "issue one with the extended key usages serverAuth and clientAuth",
            )
    return problem(ABOUT, f"{where} is refused: {error.verify_message}", "issue a new one")


def _unusable(tls: TlsConfig, error: ConfigurationError) -> Finding:
    cause = error.__cause__
    if isinstance(cause, ssl.SSLError) and cause.reason == "KEY_VALUES_MISMATCH":
        meaning = f"the key {tls.key} does not match the certificate {tls.certificate}"
        return problem(ABOUT, meaning, "copy both files again, from the same place")
    return problem(ABOUT, str(error), "correct the settings or the files")


def _expired(where: str, how: str) -> Finding:
    return problem(ABOUT, f"{where} {how}, so other nodes reject it", "issue a new one")


def _unnamed(where: str, host: str) -> Finding:
    return problem(
        ABOUT,
        f"{where} is not valid for {host}, the address at which others reach the node, so they "
        "reject it",
        f"issue one that lists {host} as a subject alternative name, without wildcards",
    )


def _names_in(certificate: Certificate) -> list[str]:
    subject = [pair for part in certificate.get("subject", ()) for pair in part]
    names = [value for kind, value in subject if kind == "commonName"]
    return [*names, *(value for _, value in certificate.get("subjectAltName", ()))]
