"""A node with accounts, mutual TLS on all its ports, and an identity provider.

It runs in a thread of this process, so that tests can move the clock by which tokens expire.
All of its data is named `SECRET`.
"""

from __future__ import annotations

import asyncio
import itertools
import json
import logging
import ssl
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, NamedTuple

import jwt
import pytest
import trustme
from cryptography.hazmat.primitives.asymmetric import ec
from tests.waiting import PATIENCE_SECONDS

import quorate
from quorate.cli.cluster.serve import _pages_of
from quorate.engines.cluster.access_keys import AccessKey
from quorate.gateways.host import GatewayHost
from quorate.gateways.s3.access_keys import add_key
from quorate.gateways.table import GATEWAYS
from quorate.kv.commands import AddUser
from quorate.kv.passwords import verifier_of
from quorate.local_cluster import free_ports
from quorate.node import Node, NodeConfig
from quorate.runtime.monitoring import audit
from quorate.store.port import Limits

SECRET = "secret"
PASSWORD = "open sesame"
AUDIENCE = "quorate"
EVERYTHING = "everything"
"""A role that may read and write all keys, but is not root."""


class Who(NamedTuple):
    """What a client shows. Its certificate names no user, unless that is its login."""

    tls: quorate.TlsConfig
    user: str = ""
    password: str = ""
    token: str = ""
    key: AccessKey | None = None

    @property
    def bearer(self) -> str:
        return self.key.token if self.key else self.token

    @property
    def credentials(self) -> quorate.Credentials | None:
        if self.password:
            return quorate.Credentials(user=self.user, password=self.password)
        return quorate.Credentials(token=self.token) if self.token else None

    def context(self) -> ssl.SSLContext:
        context = ssl.create_default_context(cafile=self.tls.authority)
        context.load_cert_chain(self.tls.certificate, self.tls.key)
        return context


def certificate(
    authority: trustme.CA, directory: Path, name: str, *hosts: str
) -> quorate.TlsConfig:
    issued = authority.issue_cert(f"{name}.test", *hosts, common_name=name)
    paths = [str(directory / f"{name}{ending}") for ending in (".pem", ".key", "-ca.pem")]
    contents = issued.cert_chain_pems[0], issued.private_key_pem, authority.cert_pem
    for path, content in zip(paths, contents, strict=True):
        content.write_to_path(path)
    return quorate.TlsConfig(*paths)


class AuditLines(logging.Handler):
    def __init__(self) -> None:
        super().__init__()
        self.lines: list[dict[str, Any]] = []

    def emit(self, record: logging.LogRecord) -> None:
        self.lines.append(json.loads(record.getMessage()))

    def having(self, **fields: str) -> list[dict[str, Any]]:
        return [line for line in list(self.lines) if fields.items() <= line.items()]


class GuardedNode:
    def __init__(self, directory: Path, limits: Limits | None) -> None:
        self.directory = directory
        self.audit = AuditLines()
        self.authority = trustme.CA()
        self.nobody = Who(certificate(self.authority, directory, "nobody"))
        self.seconds_ahead = 0.0
        self.signing_keys: dict[str, ec.EllipticCurvePrivateKey] = {}
        self.other_authorities: dict[str, trustme.CA] = {}
        self._own = certificate(self.authority, directory, "node1", "127.0.0.1")
        self._numbers = itertools.count()
        self._loop = asyncio.new_event_loop()
        self._limits = limits
        names = ("listen", "http", *(each.name for each in GATEWAYS))
        ports = zip(names, free_ports(len(names)), strict=True)
        self.at = {name: f"127.0.0.1:{port}" for name, port in ports}
        self.url = f"quorate://{self.at['listen']}"
        self.publish_keys()

    def run(self, work: Any) -> Any:
        """Run a coroutine in the node's thread."""
        return asyncio.run_coroutine_threadsafe(work, self._loop).result(PATIENCE_SECONDS)

    def client(self, who: Who) -> quorate.Client:
        options = {"tls": who.tls, "credentials": who.credentials, "timeout": PATIENCE_SECONDS}
        return quorate.Client(self.url, **options)

    def new_user(self, by: str = "password", role: str = "") -> Who:
        """Add a user who logs in by a password, a token, an access key or a certificate."""
        name = f"user{next(self._numbers)}"
        verifier = verifier_of(PASSWORD, bytes(16), cost=1)  # quick to check
        self.run(self.admin.accounts.change(AddUser(name, verifier)))
        if role:
            self.root.accounts.grant_role(name, role)
        who = self.nobody._replace(user=name)
        if by == "token":
            self.signing_keys[name] = ec.generate_private_key(ec.SECP256R1())
            self.publish_keys()
            return who._replace(token=self.token(name))
        if by == "access key":
            return who._replace(key=self.run(add_key(self.admin, name)))
        if by == "certificate":
            self.other_authorities[name] = trustme.CA()
            self.publish_authorities()
            own = certificate(self.other_authorities[name], self.directory, name)
            return who._replace(tls=quorate.TlsConfig(own.certificate, own.key, who.tls.authority))
        return who._replace(password=PASSWORD)

    def token(self, user: str, seconds: float = 3600) -> str:
        claims = {"sub": user, "aud": AUDIENCE, "exp": time.time() + self.seconds_ahead + seconds}
        return jwt.encode(
            claims, jwt.Key.load(self.signing_keys[user], "ES256"), headers={"kid": user}
        )

    def publish_keys(self) -> None:
        keys = [
            jwt.algorithms.ECAlgorithm.to_jwk(key.public_key(), as_dict=True) | {"kid": name}
            for name, key in self.signing_keys.items()
        ]
        self._replace(self.directory / "jwks.json", json.dumps({"keys": keys}).encode())

    def publish_authorities(self) -> None:
        authorities = (self.authority, *self.other_authorities.values())
        self._replace(Path(self._own.authority), b"".join(e.cert_pem.bytes() for e in authorities))

    def _replace(self, path: Path, content: bytes) -> None:
        (new := self.directory / "new").write_bytes(content)
        new.replace(path)

    async def _start(self) -> None:
        at = self.at
        config = NodeConfig(
            name="node1",
            data_dir=str(self.directory / "data"),
            peers=(f"node1={at['listen']}",),
            tls=self._own,
            jwt_key=str(self.directory / "jwks.json"),
            jwt_audience=AUDIENCE,
            jwt_user_claim="sub",
            http_tls="mutual",
            zookeeper_open=True,
            gateways={name: at[name] for name in ("kafka", "zookeeper")},
            **{name: at[name] for name in ("listen", "http", "etcd", "s3")},
        )
        self.node = Node(config, self._limits)
        self.node.logins._now = lambda: time.time() + self.seconds_ahead
        self.node.http.pages.update(_pages_of(self.node, ""))
        await self.node.start()
        self._hosts = [GatewayHost(each, self.node) for each in GATEWAYS]
        for host in self._hosts:
            await host.start()
        self.root_login = Who(certificate(self.authority, self.directory, "root"), "root")
        self.admin = quorate.AsyncClient(
            self.url, tls=self.root_login.tls, timeout=PATIENCE_SECONDS
        )

    async def _stop(self) -> None:
        await self.admin.close()
        for host in self._hosts:
            await host.close()
        await self.node.stop()
        await self._loop.shutdown_default_executor()

    def _fill(self) -> None:
        root, accounts = self.root, self.root.accounts
        accounts.add_user("root")
        accounts.grant_role("root", "root")
        accounts.add_role(EVERYTHING)
        everything = quorate.Permission.on_prefix("", quorate.Access.READ_WRITE)
        accounts.grant_permission(EVERYTHING, everything)
        self.lease = root.kv.grant(3600).id
        root.kv.put(SECRET, SECRET, lease=self.lease)
        root.map(SECRET, values=str).put(SECRET, SECRET)
        root.database(SECRET).execute(f"CREATE TABLE {SECRET}(value)")
        root.topic(SECRET, partitions=16).create()  # in every shard
        root.files.write(f"/{SECRET}/{SECRET}", SECRET.encode())
        accounts.enable()


@contextmanager
def guarded_node(directory: Path, limits: Limits | None = None) -> Iterator[GuardedNode]:
    node = GuardedNode(directory, limits)
    thread = threading.Thread(target=node._loop.run_forever, daemon=True)
    thread.start()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(audit.logger, "handlers", [node.audit])
        patch.setattr(audit.logger, "propagate", False)
        audit.logger.setLevel(logging.INFO)
        node.run(node._start())
        try:
            with node.client(node.root_login) as node.root:
                node._fill()
                yield node
        finally:
            node.run(node._stop())
            node._loop.call_soon_threadsafe(node._loop.stop)
            thread.join()
            node._loop.close()
            audit.logger.setLevel(logging.NOTSET)
