"""The Helm chart gives valid objects, and the command lines in them make a cluster."""

from __future__ import annotations

import os
import shlex
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import kubernetes_validate
import pytest
import trustme
import yaml
from tests.system import ordinary_user
from tests.system.namespaces import Network, inside, unavailable
from tests.waiting import until

ROOT = Path(__file__).parents[2]
CHART = ROOT / "packaging/helm/quorate"
HELM = shutil.which("helm") or "/usr/local/lib/helm/bin/helm"
COMPOSE = shutil.which("docker-compose") or "/usr/local/lib/docker-compose/bin/docker-compose"
VALUES = [None, *sorted((CHART / "ci").glob("*.yaml"))]
WITHOUT_SCHEMA = {"Certificate", "Issuer", "ServiceMonitor"}
"""The kinds that others than Kubernetes define."""

Item = dict[str, Any]

needs_helm = pytest.mark.skipif(not Path(HELM).exists(), reason="there is no helm: make peers")


def helm(*options: str) -> subprocess.CompletedProcess[str]:
    command = [HELM, "template", "quorate", str(CHART), *options]
    return subprocess.run(command, capture_output=True, text=True, check=False)


def rendered(*options: str) -> list[Item]:
    """Return all objects of the chart."""
    done = helm(*options)
    assert done.returncode == 0, done.stderr
    return [each for each in yaml.safe_load_all(done.stdout) if each]


def one(objects: list[Item], kind: str) -> Item:
    (found,) = (each for each in objects if each["kind"] == kind)
    return found


@needs_helm
@pytest.mark.parametrize("values", VALUES, ids=lambda path: path.stem if path else "default")
@pytest.mark.parametrize("version", ["1.25", kubernetes_validate.latest_version()])
def test_kubernetes_knows_every_object(values: Path | None, version: str) -> None:
    objects = rendered(*(["--values", str(values)] if values else []))
    kinds = {each["kind"] for each in objects}
    assert kinds >= {"StatefulSet", "Service", "ConfigMap", "PodDisruptionBudget"}
    for each in objects:
        if each["kind"] not in WITHOUT_SCHEMA:
            kubernetes_validate.validate(each, version, strict=True)
    pod = one(objects, "StatefulSet")["spec"]["template"]["spec"]
    mounted = {each["name"] for each in pod["containers"][0]["volumeMounts"]} - {"data"}
    assert mounted == {each["name"] for each in pod["volumes"]}


@needs_helm
@pytest.mark.parametrize(
    "wrong", ["replicas=many", "replica=5", "settings.peers=a", "whenTooFewMachines=Wait"]
)
def test_a_wrong_value_is_refused(wrong: str) -> None:
    assert helm("--set", wrong).returncode != 0


@needs_helm
def test_new_members_and_those_without_a_volume_join() -> None:
    found = one(rendered("--set", "replicas=4", "--set", "rejoin={quorate-1}"), "ConfigMap")["data"]
    joins = {name for name, settings in found.items() if "\njoin = [" in settings}
    assert joins == {"quorate-1.toml", "quorate-3.toml"}


@needs_helm
def test_only_settings_restart_the_running_nodes() -> None:
    """A new member does not change the pods of the others."""

    def template(*options: str) -> Item:
        found: Item = one(rendered(*options), "StatefulSet")["spec"]["template"]
        return found

    assert template() == template("--set", "replicas=5")
    assert template() != template("--set", "settings.quota_bytes=2000000")


@pytest.mark.skipif(not Path(COMPOSE).exists(), reason="there is no docker-compose: make peers")
def test_docker_compose_understands_the_example() -> None:
    file = ROOT / "packaging/docker/docker-compose.yaml"
    command = [COMPOSE, "--file", str(file), "config"]
    done = subprocess.run(command, capture_output=True, text=True, check=True)
    services = yaml.safe_load(done.stdout)["services"]
    sources = {name: each["volumes"][0]["source"] for name, each in services.items()}
    assert sources == {"a": "data-a", "b": "data-b", "c": "data-c"}


class Pods:
    """Runs the pods of the chart: each has an address, and all find the others by name."""

    def __init__(self, directory: Path, network: Network) -> None:
        self._directory = directory
        self._network = network
        self._hosts = directory / "hosts"
        self._hosts.touch()
        self._places: dict[str, int] = {}
        self._running: dict[str, subprocess.Popen[bytes]] = {}

    def apply(self, *options: str) -> None:
        """Take over the objects of the chart."""
        objects = rendered(*options)
        spec = one(objects, "StatefulSet")["spec"]["template"]["spec"]
        (container,) = spec["containers"]
        self._arguments, self._environment = container["args"], container["env"]
        for each in objects:
            if each["kind"] == "Certificate" and "dnsNames" in each["spec"]:
                self._names = each["spec"]["dnsNames"]
        for name, settings in one(objects, "ConfigMap")["data"].items():
            (self._directory / name).write_text(settings)

    def start(self, name: str, place: int) -> None:
        """Start a pod at the network's address with this number."""
        self._places[name] = place
        # In the same file, which the pods have mounted.
        self._hosts.write_text(
            "".join(
                f"{self._network.host(number)} {pod}.quorate-nodes.default.svc\n"
                for pod, number in self._places.items()
            )
        )
        home = self._directory / name
        home.mkdir(exist_ok=True)
        ordinary_user.give(home)
        self._running[name] = self._begin(name, ["quorate", *self._arguments])

    def stop(self, name: str) -> None:
        self._running[name].terminate()
        assert self._running[name].wait(30) == 0

    def lose(self, name: str) -> None:
        """Let a pod die with its volume."""
        self._running[name].kill()
        self._running[name].wait()
        shutil.rmtree(self._directory / name)

    def kill(self) -> None:
        for each in self._running.values():
            each.kill()
            each.wait()

    def run(self, name: str, command: str) -> int:
        """Run a command in a pod, as `kubectl exec` does."""
        return self._begin(name, shlex.split(command)).wait(60)

    def certify(self) -> None:
        """Do what cert-manager does: sign a certificate for the names that the chart asks for."""
        place = self._directory / "tls"
        place.mkdir()
        authority = trustme.CA()
        issued = authority.issue_cert(*self._names)
        authority.cert_pem.write_to_path(place / "ca.crt")
        issued.cert_chain_pems[0].write_to_path(place / "tls.crt")
        issued.private_key_pem.write_to_path(place / "tls.key")

    def _begin(self, name: str, command: list[str]) -> subprocess.Popen[bytes]:
        """Start a program in a pod. It can write to no other directory than that of the test."""

        def here(text: str) -> str:
            text = text.replace("$(POD_NAME)", name)
            for path, own in (
                ("/etc/quorate-tls", "tls"),
                ("/etc/quorate", "."),
                ("/var/lib/quorate", name),
            ):
                text = text.replace(path, str(self._directory / own))
            return text

        settings = self._directory / f"{name}.toml"
        settings.write_text(here(settings.read_text()))
        environment = {each["name"]: here(each.get("value", name)) for each in self._environment}
        script = (
            f"mount --bind {self._hosts} /etc/hosts; "
            f"mount --bind {self._directory} {self._directory}; "
            'mount -o remount,bind,ro /; exec "$@"'
        )
        program = (*ordinary_user.launcher(), sys.executable, "-m", *map(here, command))
        with inside(self._network.namespace(self._places[name])):
            return subprocess.Popen(
                ["unshare", "--mount", "sh", "-ec", script, "", *program],
                env={**os.environ, "TMPDIR": str(self._directory), **environment},
            )


@pytest.fixture
def pods(tmp_path: Path) -> Iterator[Pods]:
    reason = unavailable()
    if reason:
        pytest.skip(reason)
    network = Network(5)
    made = Pods(tmp_path, network)
    try:
        yield made
    finally:
        made.kill()
        network.close()


@needs_helm
@pytest.mark.root
@pytest.mark.soak
@pytest.mark.system
@pytest.mark.parametrize("options", [(), ("--set=tls.enabled=true",)], ids=["clear", "tls"])
def test_the_pods_form_a_cluster_that_can_grow(pods: Pods, options: tuple[str, ...]) -> None:
    # The certificate names the pods that come later, too.
    pods.apply("--set=replicas=4", *options)
    if options:
        pods.certify()
    pods.apply(*options)
    for number in range(3):
        pods.start(f"quorate-{number}", number + 1)
    until(lambda: pods.run("quorate-0", "quorate status") == 0)

    # A pod that is started again may get another address.
    pods.stop("quorate-1")
    pods.start("quorate-1", 4)
    until(lambda: pods.run("quorate-0", "quorate status") == 0)

    added = "quorate-3 quorate-3.quorate-nodes.default.svc:7400"
    assert pods.run("quorate-0", f"quorate member add {added}") == 0
    pods.apply("--set=replicas=4", *options)
    pods.start("quorate-3", 5)
    until(lambda: pods.run("quorate-0", "quorate member promote quorate-3") == 0)
    until(lambda: pods.run("quorate-3", "quorate status") == 0)

    # Without its volume, a member is refused until it joins again as a new one.
    pods.lose("quorate-2")
    again = "quorate-2 quorate-2.quorate-nodes.default.svc:7400"
    assert pods.run("quorate-0", "quorate member remove quorate-2") == 0
    assert pods.run("quorate-0", f"quorate member add {again}") == 0
    pods.apply("--set=replicas=4", "--set=rejoin={quorate-2}", *options)
    pods.start("quorate-2", 3)
    until(lambda: pods.run("quorate-0", "quorate member promote quorate-2") == 0)
    until(lambda: pods.run("quorate-2", "quorate status") == 0)
