"""production.md, followed word by word, gives a cluster whose nightly backup restores everything.

Each machine is a directory. One user plays all users, and `Machine.systemctl` plays systemd by the
units that the page has installed. The installed package is that of the tests.
"""

from __future__ import annotations

import asyncio
import re
import shlex
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from random import Random
from string import Template

import pytest
from tests.backup import contents
from tests.packaging.systemd import PACKAGING, Service, settings_of
from tests.seeds import SEED

from quorate import AsyncClient, Client, PermissionDenied, QuorateError, TlsConfig
from quorate.local_cluster import free_ports

pytestmark = [pytest.mark.system, pytest.mark.soak, pytest.mark.timeout(600)]
PAGE = (PACKAGING.parent / "docs/how-to/production.md").read_text()
PROGRAMS = Path(sys.executable).parent
VARIABLES = {"PATH": f"{PROGRAMS}:/usr/bin:/bin"}


def blocks(heading: str, language: str = "sh") -> list[str]:
    (section,) = (each for each in PAGE.split("\n## ") if each.startswith(heading))
    return re.findall(rf"```{language}\n(.*?)```", section, re.DOTALL)


class Machine:
    """`home` is where the operator works."""

    def __init__(self, root: Path, addresses: dict[str, str]) -> None:
        self.root, self.home = root, root / "home"
        self.node: Service | None = None
        self._replaced = {
            **addresses,
            "127.0.0.1:7500": f"127.0.0.1:{free_ports(1)[0]}",
            "/opt/quorate/bin": str(PROGRAMS),
            "/backup/quorate": f"{root.parent}/backup/quorate",
            **{path: f"{root}{path}" for path in ("/etc/", "/var/")},
        }
        for path in ("home", "etc/systemd/system", "var/tmp"):
            (root / path).mkdir(parents=True)
        (self.home / "packaging").symlink_to(PACKAGING)

    def here(self, text: str) -> str:
        text = re.sub("|".join(self._replaced), lambda found: self._replaced[found[0]], text)
        return re.sub(r"10\.0\.0\.\d", "127.0.0.1", text)

    def run(self, script: str) -> str:
        if script.startswith("sudo systemctl"):
            return "".join(self.systemctl(line) for line in script.splitlines())
        script = re.sub(r"(?m)^sudo (useradd|python3 -m venv|\S+/pip|chown) .*\n", "", script)
        script = re.sub(r"sudo (-u \S+ )?|-[og] quorate\S* ", "", script)
        return self._run(["bash", "-euc", self.here(script)], VARIABLES)

    def systemctl(self, line: str) -> str:
        verb, *_, name = line.split()[2:]
        file = name if "." in name else f"{name}.service"
        unit = self.here((self.root / "etc/systemd/system" / file).read_text())
        assignments = settings_of(unit, "Environment")
        for path in settings_of(unit, "EnvironmentFile"):
            assert not Path(path).stat().st_mode & 0o007
            assignments += Path(path).read_text().splitlines()
        variables = VARIABLES | dict(each.split("=", 1) for each in assignments)
        commands = [
            [Template(word).substitute(variables) for word in shlex.split(each)]
            for each in settings_of(unit, "ExecStart")
        ]
        if settings_of(unit, "Type") != ["notify"]:
            return "".join(self._run(command, variables) for command in commands)
        if verb == "restart" and self.node:
            self.node.stop()
        self.node = Service(commands[0], variables=variables)
        self.node.hear("READY", "1")
        return ""

    def _run(self, command: list[str], variables: dict[str, str]) -> str:
        done = subprocess.run(
            command, cwd=self.home, env=variables, capture_output=True, text=True, check=False
        )
        assert done.returncode == 0, f"{command[-1]}\n{done.stdout}{done.stderr}"
        return done.stdout


class Site:
    """The trusted machine, and those of the nodes."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        ports = enumerate(free_ports(3), 1)
        self._addresses = {f"10.0.0.{place}:7400": f"127.0.0.1:{port}" for place, port in ports}
        self.url = f"quorate://{','.join(self._addresses.values())}"
        self.machines: dict[str, Machine] = {}
        self.trusted = self.with_certificates("trusted")

    def with_certificates(self, name: str) -> Machine:
        machine = Machine(self.directory / name, self._addresses)
        machine.run(*blocks("1."))
        return machine

    def as_root(self, script: str) -> str:
        return self.trusted.run(blocks("3.")[0] + script)

    def tls(self, name: str) -> TlsConfig:
        files = (f"{name}.pem", f"{name}.key", "authority.pem")
        return TlsConfig(*(str(self.trusted.home / each) for each in files))

    def install(self) -> None:
        (settings,) = blocks("2.", "toml")
        install, start = blocks("2.")
        for place, name in enumerate("abc", 1):
            machine = self.machines[name] = Machine(self.directory / name, self._addresses)
            self._copy(machine, "authority.pem", "revoked.pem", f"{name}.pem", f"{name}.key")
            own = settings.replace('name = "a"', f'name = "{name}"')
            own = own.replace('listen = "10.0.0.1', f'listen = "10.0.0.{place}')
            (machine.home / "quorate.toml").write_text(machine.here(own))
            machine.run(install.replace("name=a", f"name={name}"))
        for machine in self.machines.values():
            machine.run(start)
        assert self.as_root(blocks("3.")[1]).count("healthy") == 3

    def install_backups(self) -> None:
        machine = self.machines["a"]
        self._copy(machine, "backup.pem", "backup.key", "backup.secret")
        (machine.home / "backup.env").write_text(machine.here(*blocks("5.", "ini")))
        machine.run(blocks("5.")[0])

    def back_up(self) -> None:
        assert "is whole" in self.machines["a"].run(blocks("5.")[1])

    def restart_one_by_one(self) -> None:
        restart, wait = blocks("6.")
        for machine in self.machines.values():
            machine.run(restart)
            self.as_root(wait)

    def lose_all(self) -> None:
        while self.machines:
            _, machine = self.machines.popitem()
            if machine.node:
                machine.node.close()
            shutil.rmtree(machine.root)

    def write(self, *, first: bool) -> dict[str, object]:
        async def write() -> None:
            async with AsyncClient(self.url, tls=self.tls("root"), timeout=60) as client:
                await (contents.fill if first else contents.change)(
                    client, Random(SEED + first), 80
                )

        asyncio.run(write())
        return self.dump()

    def dump(self) -> dict[str, object]:
        async def dump() -> dict[str, object]:
            async with AsyncClient(self.url, tls=self.tls("root"), timeout=60) as client:
                return await contents.dump(client)

        return asyncio.run(dump())

    def _copy(self, machine: Machine, *names: str) -> None:
        for name in names:
            shutil.copy(self.trusted.home / name, machine.home)


@pytest.fixture
def site(tmp_path: Path) -> Iterator[Site]:
    made = Site(tmp_path)
    try:
        made.install()
        yield made
    finally:
        made.lose_all()


def test_the_nightly_backup_restores_everything_after_all_nodes_are_lost(site: Site) -> None:
    site.as_root(blocks("3.")[2])
    site.install_backups()
    site.back_up()
    site.write(first=True)
    site.back_up()
    site.restart_one_by_one()
    saved = site.write(first=False)
    assert all(saved[kind] for kind in ("keys", "plain", "serial", "merging", "rows", "files"))
    site.back_up()

    site.lose_all()
    site.install()
    site.install_backups()
    grant, revoke = re.findall(r"`(quorate user \S+-role backup root)`", PAGE)
    site.as_root(grant)
    assert "restored everything" in site.machines["a"].run(*blocks("When all nodes are lost"))
    site.as_root(revoke)

    assert site.dump() == saved
    with Client(site.url, tls=site.tls("app")) as program:
        program.kv.put("app/greeting", "hello")
        with pytest.raises(PermissionDenied):
            program.kv.get("other")
    site.back_up()
    assert len(list((site.directory / "backup/quorate/encrypted/backups").iterdir())) == 4


def test_a_new_authority_replaces_the_old_one_while_the_nodes_run(site: Site) -> None:
    old, new = site.trusted.home, site.with_certificates("later").home
    both = site.directory / "both.pem"
    both.write_text((old / "authority.pem").read_text() + (new / "authority.pem").read_text())

    def put(home: Path, timeout: float = 60) -> None:
        tls = TlsConfig(str(home / "root.pem"), str(home / "root.key"), str(both))
        for address in site.url.removeprefix("quorate://").split(","):
            with Client(f"quorate://{address}", tls=tls, timeout=timeout) as client:
                client.kv.put("key", address)

    for machine in site.machines.values():
        shutil.copy(both, machine.root / "etc/quorate/authority.pem")
    for name, machine in site.machines.items():
        put(old)
        put(new)
        for kind in ("pem", "key"):
            shutil.copy(new / f"{name}.{kind}", machine.root / f"etc/quorate/node.{kind}")
    for machine in site.machines.values():
        shutil.copy(new / "authority.pem", machine.root / "etc/quorate")
    put(new)
    with pytest.raises(QuorateError):
        put(old, timeout=2)

    # Only new links between the nodes show that they accept each other.
    site.trusted.home = new
    site.restart_one_by_one()
