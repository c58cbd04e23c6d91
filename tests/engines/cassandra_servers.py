"""Real Cassandra nodes on this machine, from the jars that `tools/peers.sh` installs."""

from __future__ import annotations

import asyncio
import json
import logging
import os
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, Final
from uuid import uuid4

from tests.engines.servers import Servers

from quorate.local_cluster import free_ports
from quorate.runtime.transport.tls import TlsConfig

JARS: Final = Path("/usr/local/lib/cassandra")
JAVA: Final = Path("/usr/local/lib/java/17/bin/java")
"""Cassandra 5 does not start on Java 25."""
HOW_TO_GET: Final = "Cassandra is not installed: run `make peers`"
START_SECONDS: Final = 280.0
ADMIN: Final = ("cassandra", "cassandra")
"""The login that a new Cassandra has."""
OPENED: Final = (
    *(f"java.base/java.{each}" for each in ("io", "lang", "lang.reflect", "nio", "util")),
    *(f"java.base/java.util.{each}" for each in ("concurrent", "concurrent.atomic")),
    *(f"java.base/jdk.internal.{each}" for each in ("misc", "ref", "math", "module", "loader")),
    "java.base/sun.nio.ch",
    "java.rmi/sun.rmi.registry",
    "java.rmi/sun.rmi.server",
    "java.management/com.sun.jmx.remote.security",
    "jdk.management/com.sun.management.internal",
)
"""The parts of Java 17 that Cassandra reaches into."""
LOG: Final = """<configuration>
<appender name="out" class="ch.qos.logback.core.ConsoleAppender">
<encoder><pattern>%date %level %msg%n</pattern></encoder></appender>
<root level="INFO"><appender-ref ref="out"/></root>
</configuration>"""


def is_installed() -> bool:
    """Return whether Cassandra and its Java are here."""
    return JARS.exists() and JAVA.exists()


class CassandraServers(Servers):
    """Nodes on 127.0.0.1, 127.0.0.2 and so on, which sync each write before they answer.

    With `tls`, clients need a certificate and a login. `for_speed` gives Java the memory and the
    compiler that a benchmark needs. `settings` are added to cassandra.yaml.
    """

    def __init__(
        self,
        directory: Path,
        count: int = 3,
        *,
        tls: TlsConfig | None = None,
        for_speed: bool = False,
        **settings: object,
    ) -> None:
        super().__init__(directory, count)
        self.hosts = [f"127.0.0.{1 + server}" for server in range(count)]
        self.port, self._storage_port = free_ports(2)
        self._tls = tls
        self._for_speed = for_speed
        self._settings = settings

    @property
    def url(self) -> str:
        """The URL for clients, without a keyspace."""
        return "cassandra://" + ",".join(f"{host}:{self.port}" for host in self.hosts)

    def new_keyspace(self) -> str:
        """Create a keyspace with a copy on each node, and return its URL."""
        name = f"test_{uuid4().hex}"
        copies = f"{{'class': 'NetworkTopologyStrategy', 'datacenter1': {self.count}}}"
        with self.session() as session:
            # A node that has just started may miss what another one tells it.
            for host in session.cluster.metadata.all_hosts():
                statement = f"CREATE KEYSPACE IF NOT EXISTS {name} WITH replication = {copies}"
                session.execute(statement, host=host)
        return f"{self.url}/{name}"

    @contextmanager
    def session(self) -> Iterator[Any]:
        """Connect as the administrator."""
        from cassandra.auth import PlainTextAuthProvider
        from cassandra.cluster import EXEC_PROFILE_DEFAULT, Cluster, ExecutionProfile
        from cassandra.policies import RoundRobinPolicy

        profile = ExecutionProfile(RoundRobinPolicy(), request_timeout=60)
        cluster = Cluster(
            self.hosts,
            self.port,
            protocol_version=4,
            execution_profiles={EXEC_PROFILE_DEFAULT: profile},
            auth_provider=PlainTextAuthProvider(*ADMIN),
            ssl_context=self._tls and self._tls.client_context(),
            schema_metadata_enabled=False,
        )
        try:
            yield cluster.connect(wait_for_all_pools=True)
        finally:
            cluster.shutdown()

    async def ready(self) -> None:
        """Wait until each node can reach all others."""
        deadline = time.monotonic() + START_SECONDS
        log = logging.getLogger("cassandra")
        level = log.level
        log.setLevel(logging.CRITICAL)
        try:
            while not await asyncio.to_thread(self._all_answer):
                assert all(each.poll() is None for each in self.processes), self._directory
                assert time.monotonic() < deadline, f"no Cassandra: see {self._directory}"
                await asyncio.sleep(1)
        finally:
            log.setLevel(level)

    def _all_answer(self) -> bool:
        from cassandra import DriverException
        from cassandra.cluster import NoHostAvailable

        query = "SELECT status FROM system_views.gossip_info"
        with suppress(NoHostAvailable, DriverException), self.session() as session:
            hosts = session.cluster.metadata.all_hosts()
            seen = [list(session.execute(query, host=host)) for host in hosts]
            return len(seen) == self.count and all(len(each) == self.count for each in seen)
        return False

    def _command(self, server: int, home: Path) -> list[str]:
        (home / "cassandra.yaml").write_text(json.dumps(self._configuration(server, home)))
        (home / "logback.xml").write_text(LOG)
        (home / "triggers").mkdir(exist_ok=True)
        properties = {
            "cassandra.config": f"file://{home}/cassandra.yaml",
            "cassandra.storagedir": home,
            "cassandra.triggers_dir": home / "triggers",
            "cassandra-foreground": "yes",
            "cassandra.ring_delay_ms": 1000,
            "cassandra.skip_wait_for_gossip_to_settle": 0,
            "cassandra.superuser_setup_delay_ms": 0,
            "logback.configurationFile": home / "logback.xml",
            "java.io.tmpdir": home,
        }
        small = ["-Xmx400m", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC"]
        return [
            os.fspath(JAVA),
            *(["-Xms1g", "-Xmx1g"] if self._for_speed else small),
            f"-javaagent:{next(JARS.glob('jamm-*.jar'))}",
            *(f"--add-opens={each}=ALL-UNNAMED" for each in OPENED),
            *(f"-D{name}={value}" for name, value in properties.items()),
            *("-cp", os.fspath(JARS / "*"), "org.apache.cassandra.service.CassandraDaemon"),
        ]

    def _configuration(self, server: int, home: Path) -> dict[str, object]:
        seeds = ",".join(f"{host}:{self._storage_port}" for host in self.hosts)
        provider = "org.apache.cassandra.locator.SimpleSeedProvider"
        return {
            "cluster_name": f"test-{self.port}",
            "partitioner": "org.apache.cassandra.dht.Murmur3Partitioner",
            "endpoint_snitch": "SimpleSnitch",
            "seed_provider": [{"class_name": provider, "parameters": [{"seeds": seeds}]}],
            "num_tokens": 1,
            "initial_token": str(-(2**63) + 1 + server * (2**64 // self.count)),
            "listen_address": self.hosts[server],
            "rpc_address": self.hosts[server],
            "storage_port": self._storage_port,
            "native_transport_port": self.port,
            "commitlog_sync": "batch",
            "commitlog_total_space": "256MiB",
            "auto_snapshot": False,
            "crypto_provider": {"class_name": "org.apache.cassandra.security.JREProvider"},
            **self._security(home),
            **self._settings,
        }

    def _security(self, home: Path) -> dict[str, object]:
        if self._tls is None:
            return {}
        own = home / "own.pem"
        own.write_text(_pkcs8(self._tls.key) + Path(self._tls.certificate).read_text())
        factory = "org.apache.cassandra.security.PEMBasedSslContextFactory"
        return {
            "authenticator": "PasswordAuthenticator",
            "authorizer": "CassandraAuthorizer",
            "client_encryption_options": {
                "enabled": True,
                "optional": False,
                "require_client_auth": True,
                "ssl_context_factory": {"class_name": factory},
                "keystore": str(own),
                "truststore": self._tls.authority,
            },
        }


def _pkcs8(path: str) -> str:
    """Return a key in the only form that Cassandra reads."""
    from cryptography.hazmat.primitives import serialization as forms

    key = forms.load_pem_private_key(Path(path).read_bytes(), None)
    form = forms.PrivateFormat.PKCS8
    return key.private_bytes(forms.Encoding.PEM, form, forms.NoEncryption()).decode()
