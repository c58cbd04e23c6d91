"""Real Kafka brokers on this machine, from the jars that `tools/peers.sh` installs."""

from __future__ import annotations

import asyncio
import base64
import os
import subprocess
import time
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final
from urllib.parse import quote
from uuid import uuid4

import trustme
from cryptography.hazmat.primitives import serialization
from tests.engines.certificates import certificate
from tests.engines.servers import Servers

from quorate.local_cluster import free_ports
from quorate.runtime.transport.tls import TlsConfig

JARS: Final = Path("/usr/local/lib/kafka")
HOW_TO_GET: Final = "Kafka is not installed: run `make peers`"
START_SECONDS: Final = 280.0
SMALL: Final = ("-Xmx400m", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-Xshare:auto")
"""Java's options for a quick start with little memory."""
STARTED: Final = b"Kafka Server started"


def java(main: str, *options: str, level: str = "WARN") -> list[str]:
    """Return the command that runs one of Kafka's main classes."""
    return ["java", *options, f"-Dlog4j2.level={level}", "-cp", os.fspath(JARS / "*"), main]


def write_properties(path: Path, properties: Mapping[str, object]) -> Path:
    """Write a file of Java's properties, and return its path."""
    path.write_text("".join(f"{name}={value}\n" for name, value in properties.items()))
    return path


class KafkaServers(Servers):
    """Brokers that are also the controllers. Clients connect to the listener named CLIENT.

    `settings` are added to server.properties, and `formatting` to `kafka-storage format`.
    `for_speed` gives Java the memory and the compiler that a benchmark needs.
    """

    def __init__(
        self,
        directory: Path,
        count: int = 3,
        *,
        security: str = "PLAINTEXT",
        settings: Mapping[str, object] | None = None,
        formatting: tuple[str, ...] = (),
        for_speed: bool = False,
    ) -> None:
        super().__init__(directory, count)
        addresses = [f"127.0.0.1:{port}" for port in free_ports(3 * count)]
        self.addresses = addresses[:count]
        self._internal = addresses[count : 2 * count]
        self._controllers = addresses[2 * count :]
        self._cluster_id = "A" + base64.urlsafe_b64encode(uuid4().bytes).decode()[1:22]
        self._security = security
        self._settings = dict(settings or {})
        self._formatting = formatting
        self._for_speed = for_speed
        self._starts = [0] * count

    @property
    def url(self) -> str:
        """The URL for clients without TLS."""
        return f"kafka://{','.join(self.addresses)}"

    async def ready(self) -> None:
        """Wait until each broker has finished its last start."""
        deadline = time.monotonic() + START_SECONDS
        for server, starts in enumerate(self._starts):
            log = self._directory / f"n{server}" / "log"
            while log.read_bytes().count(STARTED) < starts:
                assert self.processes[server].poll() is None, f"Kafka has ended: see {log}"
                assert time.monotonic() < deadline, f"no Kafka: see {log}"
                await asyncio.sleep(0.2)

    def _command(self, server: int, home: Path) -> list[str]:
        file = write_properties(home / "server.properties", self._configuration(server, home))
        if not (home / "data").exists():
            tool = java("kafka.tools.StorageTool", *SMALL)
            arguments = ["--cluster-id", self._cluster_id, "--config", str(file)]
            subprocess.run(
                [*tool, "format", *arguments, *self._formatting], check=True, capture_output=True
            )
        self._starts[server] = 1
        with suppress(FileNotFoundError):
            self._starts[server] += (home / "log").read_bytes().count(STARTED)
        options = ("-Xms1g", "-Xmx1g") if self._for_speed else SMALL
        return [*java("kafka.Kafka", *options, level="INFO"), str(file)]

    def _configuration(self, server: int, home: Path) -> dict[str, object]:
        own = f"CLIENT://{self.addresses[server]},INTERNAL://{self._internal[server]}"
        voters = ",".join(f"{number}@{each}" for number, each in enumerate(self._controllers))
        majority = self.count // 2 + 1
        return {
            "node.id": server,
            "process.roles": "broker,controller",
            "log.dirs": home / "data",
            "listeners": f"{own},CONTROLLER://{self._controllers[server]}",
            "advertised.listeners": own,
            "listener.security.protocol.map": (
                f"CLIENT:{self._security},INTERNAL:PLAINTEXT,CONTROLLER:PLAINTEXT"
            ),
            "inter.broker.listener.name": "INTERNAL",
            "controller.listener.names": "CONTROLLER",
            "controller.quorum.voters": voters,
            "default.replication.factor": self.count,
            "min.insync.replicas": majority,
            "offsets.topic.replication.factor": self.count,
            "offsets.topic.num.partitions": 3,
            "transaction.state.log.replication.factor": self.count,
            "transaction.state.log.min.isr": majority,
            "transaction.state.log.num.partitions": 3,
            "group.initial.rebalance.delay.ms": 0,
            "log.cleaner.dedupe.buffer.size": 2**24,
            **self._settings,
        }


class SecuredKafka(KafkaServers):
    """One broker with TLS and ACLs. The user `admin` may do all, and `guest` nothing at first."""

    PASSWORD: Final = "p@ss/w:rd?%"
    SCRAM: Final = ("SCRAM-SHA-256", "SCRAM-SHA-512")

    def __init__(self, directory: Path) -> None:
        directory.mkdir(parents=True, exist_ok=True)
        tls = certificate(trustme.CA(), directory, "broker")
        self.authority = tls.authority
        """The file of the certificate that clients have to trust."""
        users, own = ("admin", "guest"), "listener.name.client"
        modules = "org.apache.kafka.common.security"
        scram = f"{modules}.scram.ScramLoginModule required;"
        plain = " ".join(f'user_{each}="{self.PASSWORD}"' for each in users)
        settings = {
            "ssl.keystore.type": "PEM",
            "ssl.keystore.location": _key_store(tls, directory / "store.pem"),
            "sasl.enabled.mechanisms": ",".join(("PLAIN", *self.SCRAM)),
            f"{own}.plain.sasl.jaas.config": f"{modules}.plain.PlainLoginModule required {plain};",
            **{f"{own}.{each.lower()}.sasl.jaas.config": scram for each in self.SCRAM},
            "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
            # The broker and the controller talk to each other without a login.
            "super.users": "User:admin;User:ANONYMOUS",
        }
        formatting = tuple(
            f"--add-scram={mechanism}=[name={user},password={self.PASSWORD}]"
            for user in users
            for mechanism in self.SCRAM
        )
        super().__init__(
            directory, 1, security="SASL_SSL", settings=settings, formatting=formatting
        )

    @property
    def url(self) -> str:
        """The URL for `admin`."""
        return self.url_of("admin")

    def url_of(self, user: str, mechanism: str = SCRAM[1], password: str = PASSWORD) -> str:
        """Return the URL with a login."""
        login = f"{user}:{quote(password, safe='')}"
        return f"kafka+tls://{login}@{self.addresses[0]}?mechanism={mechanism}"


def _key_store(tls: TlsConfig, path: Path) -> Path:
    """Write a key with its certificate. Kafka reads keys only in the format PKCS #8."""
    key = serialization.load_pem_private_key(Path(tls.key).read_bytes(), None)
    encoded = key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
    path.write_bytes(encoded + Path(tls.certificate).read_bytes())
    return path
