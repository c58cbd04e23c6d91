"""The Helm chart gives valid objects, and the command lines in them make a cluster."""

from __future__ import annotations

import os
import re
import shlex
import shutil
import subprocess
import sys
import tomllib
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import kubernetes_validate
import pytest
import trustme
import yaml
from tests.seeds import SEED
from tests.system import ordinary_user
from tests.system.namespaces import HUB, Network, inside, unavailable
from tests.waiting import until

from quorate import TlsConfig

pytestmark = pytest.mark.peer

ROOT = Path(__file__).parents[2]
CHART = ROOT / "packaging/helm/quorate"
HELM = shutil.which("helm") or "/usr/local/lib/helm/bin/helm"
COMPOSE = shutil.which("docker-compose") or "/usr/local/lib/docker-compose/bin/docker-compose"
VALUES = [None, *sorted((CHART / "ci").glob("*.yaml"))]
WITHOUT_SCHEMA = {"Certificate", "Issuer", "ServiceMonitor"}
"""The kinds that others than Kubernetes define."""
PATH = os.environ["PATH"]
TO_S3 = "backup.enabled=true,backup.url=s3://backups/quorate"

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


def template_of(workload: Item) -> Item:
    found: Item = workload["spec"].get("jobTemplate", workload)["spec"]["template"]
    return found


def containers_of(pod: Item) -> list[Item]:
    return [*pod.get("initContainers", ()), *pod["containers"]]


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
        if each["kind"] in ("StatefulSet", "CronJob", "Job"):
            pod = template_of(each)["spec"]
            claims = [claim["metadata"] for claim in each["spec"].get("volumeClaimTemplates", ())]
            volumes = sorted(volume["name"] for volume in (*pod["volumes"], *claims))
            for container in containers_of(pod):
                assert sorted(mount["name"] for mount in container["volumeMounts"]) == volumes


@needs_helm
@pytest.mark.parametrize(
    "wrong", ["replicas=many", "replica=5", "settings.peers=a", "whenTooFewMachines=Wait"]
)
def test_a_wrong_value_is_refused(wrong: str) -> None:
    assert helm("--set", wrong).returncode != 0


@needs_helm
@pytest.mark.parametrize(
    ("wrong", "reason"),
    [
        ("backup.enabled=true", "need a place"),
        ("restore.enabled=true", "need a place"),
        (f"{TO_S3},backup.volume.hostPath.path=/b", "need a place"),
        (f"{TO_S3},backup.keep=0", "keep"),
        ("backup.enabled=true,backup.url=/backups", "url"),
        ("backup.enabled=true,backup.volume.emptyDir.sizeLimit=1Gi", "volume"),
        (f"{TO_S3},tls.enabled=true,tls.secret=own", "backup.tlsSecret"),
        (f"{TO_S3},backup.tlsSecret=own", "needs tls.enabled"),
        ("fileDisks[0].name=a,fileDisks[0].size=1Gi,settings.file_disks={/a}", "either fileDisks"),
    ],
)
def test_values_that_would_lose_backups_or_be_ignored_are_refused(wrong: str, reason: str) -> None:
    assert reason in helm("--set", wrong).stderr


@needs_helm
def test_a_restore_runs_once_and_no_backup_runs_beside_it() -> None:
    saving = one(rendered("--set", TO_S3), "CronJob")["spec"]
    assert (saving["suspend"], saving["concurrencyPolicy"]) == (False, "Forbid")
    objects = rendered("--set", f"{TO_S3},restore.enabled=true,restore.id=20261226T03")
    assert one(objects, "CronJob")["spec"]["suspend"]
    job = one(objects, "Job")
    assert job["metadata"]["annotations"]["helm.sh/hook"] == "post-install"
    assert "--backup=20261226T03" in template_of(job)["spec"]["containers"][0]["args"]
    of_nodes = one(objects, "StatefulSet")["spec"]["selector"]["matchLabels"]
    for each in (job, one(objects, "CronJob")):
        assert not of_nodes.items() <= template_of(each)["metadata"]["labels"].items()


@needs_helm
@pytest.mark.parametrize(
    ("values", "mark"),
    [("", "quorate-node"), (",tls.issuer.name=own", None), (",tls.nodeMark=ours", "ours")],
)
def test_nodes_require_the_mark_that_their_certificate_gets(values: str, mark: str | None) -> None:
    objects = rendered("--set", f"tls.enabled=true{values}")
    settings = tomllib.loads(one(objects, "ConfigMap")["data"]["quorate-0.toml"])
    assert settings["tls"].get("node_mark") == mark
    subjects = [each["spec"].get("subject") for each in objects if each["kind"] == "Certificate"]
    assert list(filter(None, subjects)) == ([{"organizationalUnits": [mark]}] if mark else [])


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
    assert template() == template("--set", f"{TO_S3},restore.enabled=true")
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
    """Runs the pods of the chart: each has an address, and all find the others by name.

    A volume is a directory as Kubernetes leaves it with fsGroup: it belongs to another user, has
    lost+found, and is open to the pod's group. `secrets` has the Secrets that become variables.
    """

    def __init__(self, directory: Path, network: Network) -> None:
        self.directory = directory
        self.network = network
        self.secrets: dict[str, dict[str, str]] = {}
        self._authority = trustme.CA()
        self._hosts = directory / "hosts"
        self._hosts.touch()
        self._places: dict[str, int] = {}
        self._running: dict[str, subprocess.Popen[bytes]] = {}

    def apply(self, *options: str) -> None:
        """Take over the objects of the chart, and sign its certificates as cert-manager does."""
        self._objects = rendered(*options)
        self._node = template_of(one(self._objects, "StatefulSet"))["spec"]
        for spec in (each["spec"] for each in self._objects if each["kind"] == "Certificate"):
            if not spec.get("isCA"):
                names = spec.get("dnsNames", ["client"])
                (unit,) = spec.get("subject", {}).get("organizationalUnits", [None])
                self.certify(
                    spec["secretName"], *names, common_name=spec.get("commonName"), unit=unit
                )

    def certify(
        self, secret: str, *names: str, common_name: str | None = None, unit: str | None = None
    ) -> TlsConfig:
        place = self.directory / secret
        place.mkdir(exist_ok=True)
        issued = self._authority.issue_cert(
            *names, common_name=common_name, organization_unit_name=unit
        )
        self._authority.cert_pem.write_to_path(place / "ca.crt")
        issued.cert_chain_pems[0].write_to_path(place / "tls.crt")
        issued.private_key_pem.write_to_path(place / "tls.key")
        return TlsConfig(*(str(place / name) for name in ("tls.crt", "tls.key", "ca.crt")))

    def start(self, name: str, place: int) -> None:
        """Start a pod at the network's address with this number."""
        self._places[name] = place
        # In the same file, which the pods have mounted.
        self._hosts.write_text(
            "".join(
                f"{self.network.host(number)} {pod}.quorate-nodes.default.svc\n"
                for pod, number in self._places.items()
            )
        )
        self._running[name] = self._begin(name, self._node, self._node["containers"][0])

    def start_three(self) -> None:
        for number in range(3):
            self.start(f"quorate-{number}", number + 1)

    def stop(self, name: str) -> None:
        self._running[name].terminate()
        assert self._running[name].wait(30) == 0

    def lose(self, name: str) -> None:
        """Let a pod die with its volumes."""
        self._running[name].kill()
        self._running[name].wait()
        shutil.rmtree(self.directory / name)

    def kill(self) -> None:
        for each in self._running.values():
            each.kill()
            each.wait()

    def run(self, name: str, command: str) -> int:
        """Run a command in a pod, as `kubectl exec` does."""
        return self.output(name, command)[0]

    def output(self, name: str, command: str) -> tuple[int, str]:
        container = {**self._node["containers"][0], "args": shlex.split(command)[1:]}
        process = self._begin(name, self._node, container, subprocess.PIPE)
        output, _ = process.communicate(timeout=60)
        return process.returncode, output.decode()

    def run_job(self, kind: str) -> bool:
        """Run the containers of the Job or CronJob in their order. Return whether all succeeded."""
        pod = template_of(one(self._objects, kind))["spec"]
        for container in containers_of(pod):
            self._running["job"] = self._begin("job", pod, container)
            if self._running["job"].wait(120):
                return False
        return True

    def python(self, code: str, *arguments: str) -> str:
        """Run a program that reaches the nodes by their names, and return its output."""
        script = f'mount --bind {self._hosts} /etc/hosts; exec "$@"'
        command = ["unshare", "--mount", "sh", "-ec", script, "", sys.executable, "-c", code]
        with inside(self.network.hub):
            return subprocess.check_output(
                [*command, *arguments],
                cwd=ROOT,
                env={"PYTHONHASHSEED": "0", "PATH": PATH},
                text=True,
            )

    def _volume(self, name: str, pod: Item, volume: str) -> Path:
        source: Item = next((each for each in pod["volumes"] if each["name"] == volume), {})
        if "secret" in source:
            return self.directory / str(source["secret"]["secretName"])
        claim = source.get("persistentVolumeClaim", {}).get("claimName")
        place: Path = self.directory / (claim or f"{name}/{volume}")
        if not place.exists():
            (place / "lost+found").mkdir(mode=0o700, parents=True)
            assert pod["securityContext"]["fsGroup"] == pod["securityContext"]["runAsGroup"]
            os.chown(place, ordinary_user.NAMELESS + 1, ordinary_user.user_id())
            place.chmod(0o2770)
        return place

    def _variables(self, name: str, container: Item) -> dict[str, str]:
        variables = {}
        for each in container.get("envFrom", ()):
            variables.update(self.secrets[each["secretRef"]["name"]])
        for each in container["env"]:
            key = each.get("valueFrom", {}).get("secretKeyRef")
            value = self.secrets[key["name"]][key["key"]] if key else each.get("value", name)
            variables[each["name"]] = value
        return variables

    def _begin(
        self, name: str, pod: Item, container: Item, stdout: int | None = None
    ) -> subprocess.Popen[bytes]:
        """Start a program in a pod. It can write to no other directory than that of the test."""
        mounts = {
            each["mountPath"]: self._volume(name, pod, each["name"])
            for each in container["volumeMounts"]
        }
        paths = rf"(?<![\w/])({'|'.join(mounts)})(?![\w-])"

        def here(text: str) -> str:
            text = text.replace("$(POD_NAME)", name)
            return re.sub(paths, lambda found: str(mounts[found[0]]), text)

        if "/etc/quorate" in mounts:
            settings = one(self._objects, "ConfigMap")["data"][f"{name}.toml"]
            (mounts["/etc/quorate"] / f"{name}.toml").write_text(here(settings))
        variables = {"TMPDIR": "/tmp", **self._variables(name, container)}
        script = (
            f"mount --bind {self._hosts} /etc/hosts; "
            f"mount --bind {self.directory} {self.directory}; "
            'mount -o remount,bind,ro /; exec "$@"'
        )
        program = (*ordinary_user.launcher(), sys.executable, "-m", "quorate")
        with inside(self.network.namespace(self._places.get(name, HUB))):
            return subprocess.Popen(
                ["unshare", "--mount", "sh", "-ec", script, "", *program]
                + [here(each) for each in container["args"]],
                env={"PATH": PATH, **{key: here(value) for key, value in variables.items()}},
                stdout=stdout,
            )


@pytest.fixture
def pods() -> Iterator[Pods]:
    reason = unavailable()
    if reason:
        pytest.skip(reason)
    network = Network(5)
    with ordinary_user.directory() as directory:
        made = Pods(directory, network)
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
def test_the_pods_form_a_cluster_that_can_grow_and_shrink(
    pods: Pods, options: tuple[str, ...]
) -> None:
    pods.apply(*options)
    pods.start_three()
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

    assert pods.run("quorate-0", "quorate map put prices tea 3") == 0
    assert pods.run("quorate-0", "quorate member drain quorate-3") == 0
    until(lambda: "quorate-3 is drained" in pods.output("quorate-0", "quorate status")[1])
    assert pods.run("quorate-0", "quorate member remove quorate-3") == 0
    pods.lose("quorate-3")
    until(lambda: pods.run("quorate-0", "quorate status") == 0)
    assert pods.output("quorate-0", "quorate map get prices tea") == (0, "3\n")


PROGRAM = f"""
import asyncio, pprint, random, sys
from quorate import AsyncClient, Credentials, TlsConfig
from tests.backup import contents

async def main(action, *files):
    url = "quorate://quorate-0.quorate-nodes.default.svc:7400"
    options = dict(tls=TlsConfig(*files) if files else None, timeout=60)
    if action == "fill":
        async with AsyncClient(url, **options) as client:
            await contents.fill(client, random.Random({SEED}))
            await client.files.write("docs/large", bytes(range(256)) * 20_000)
            for user in ("root", "saver"):
                await client.accounts.add_user(user, "secret")
                await client.accounts.grant_role(user, "root")
            await client.accounts.enable()
    root = Credentials(user="root", password="secret")
    async with AsyncClient(url, credentials=root, **options) as client:
        assert (await client.accounts.list()).enabled
        pprint.pprint(await contents.dump(client))

asyncio.run(main(*sys.argv[1:]))
"""
"""Prints all data of the cluster. With `fill`, it writes some first, and turns accounts on."""


def back_up_lose_all_and_restore(pods: Pods, values: str, *tls: str) -> None:
    options = ("--values", str(CHART / "ci" / values))
    pods.secrets["backup-login"] = {"username": "saver", "password": "secret"}
    pods.secrets["backup-key"] = {"passphrase": "words that only the operator knows"}
    pods.apply(*options, "--set=restore.enabled=false")
    pods.start_three()
    saved = pods.python(PROGRAM, "fill", *tls)
    for _ in range(3):
        assert pods.run_job("CronJob")
    for number in range(3):
        pods.lose(f"quorate-{number}")

    pods.apply(*options, "--set=restore.enabled=true,restore.id=none")
    pods.start_three()
    assert not pods.run_job("Job")
    pods.apply(*options, "--set=restore.enabled=true")
    assert pods.run_job("Job")
    assert not pods.run_job("Job"), "the cluster has data"
    assert pods.python(PROGRAM, "dump", *tls) == saved
    assert pods.run_job("CronJob")


@needs_helm
@pytest.mark.root
@pytest.mark.soak
@pytest.mark.system
@pytest.mark.timeout(600)
def test_the_job_restores_what_the_cron_job_saved_to_a_volume(pods: Pods) -> None:
    tls = pods.certify("app", "app", common_name="app")
    files = (tls.certificate, tls.key, tls.authority)
    back_up_lose_all_and_restore(pods, "backup-volume-values.yaml", *files)
    # Two of the lost cluster's three are kept, and the new cluster's backup deletes none of them.
    assert len(list((pods.directory / "backups/quorate/encrypted/backups").iterdir())) == 2 + 1
    on_disks = pods.directory.glob("quorate-0/files-*/**/*")
    assert sum(each.stat().st_size for each in on_disks) > 5_000_000


@needs_helm
@pytest.mark.root
@pytest.mark.soak
@pytest.mark.system
@pytest.mark.timeout(600)
def test_the_job_restores_what_the_cron_job_saved_to_s3(pods: Pods) -> None:
    """Another node is the S3. As in the image, s3fs has its own botocore, not that of the tests."""
    packages, host = pods.directory / "packages", pods.network.host(HUB)
    install = ("install", "--quiet", "--no-compile", f"--target={packages}", "s3fs>=2025")
    subprocess.run([sys.executable, "-m", "pip", *install], check=True)
    pods.secrets["backup-s3"] = {
        "AWS_ENDPOINT_URL": f"http://{host}:9000",
        "AWS_ACCESS_KEY_ID": "any",
        "AWS_SECRET_ACCESS_KEY": "any",
        "AWS_EC2_METADATA_DISABLED": "true",
        "PYTHONPATH": str(packages),
    }
    command = [sys.executable, "-m", "quorate", "serve", "--name=s3", "--insecure"]
    command += [f"--data-dir={pods.directory}/s3", f"--listen={host}:7400", f"--s3={host}:9000"]
    with inside(pods.network.hub):
        s3 = subprocess.Popen([*command, f"--peers=s3={host}:7400"])
    try:
        bucket = "import quorate, sys; quorate.Client(sys.argv[1], timeout=60).files.make_directory"
        pods.python(f"{bucket}('backups')", f"quorate://{host}:7400")
        back_up_lose_all_and_restore(pods, "restore-s3-values.yaml")
    finally:
        s3.kill()
        s3.wait()


@needs_helm
def test_probes_and_prometheus_follow_the_tls_of_the_http_port() -> None:
    values = "settings.http_tls=server,serviceMonitor.enabled=true,joinSecret=join"
    assert helm("--set", values).returncode != 0
    objects = rendered("--set", f"{values},tls.enabled=true")
    nodes = one(objects, "StatefulSet")
    kubernetes_validate.validate(nodes, "1.25", strict=True)
    (container,) = nodes["spec"]["template"]["spec"]["containers"]
    probes = [container[f"{kind}Probe"] for kind in ("startup", "liveness", "readiness")]
    assert {each["httpGet"]["scheme"] for each in probes} == {"HTTPS"}
    assert {"QUORATE_USER", "QUORATE_PASSWORD"} <= {each["name"] for each in container["env"]}
    assert one(objects, "ServiceMonitor")["spec"]["endpoints"][0]["scheme"] == "https"
