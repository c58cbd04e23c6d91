"""Kubernetes keeps its data in our nodes, and installs our chart."""

from __future__ import annotations

import asyncio
import shlex
import shutil
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from tests.documents.blocks import ROOT, block_with
from tests.gateways.zookeeper.programs import Program
from tests.packaging.kubernetes import KUBECTL, Kubernetes, control_plane, is_installed

from quorate.local_cluster import LocalCluster

pytestmark = [
    pytest.mark.soak,
    pytest.mark.timeout(900),
    pytest.mark.skipif(not is_installed(), reason="Kubernetes is not installed: run `make peers`"),
]

INSTALL = "helm install quorate packaging/helm/quorate"
OUR_PODS = "pods --selector app.kubernetes.io/name=quorate"


@pytest.fixture
def nodes(tmp_path: Path) -> Iterator[LocalCluster]:
    cluster = LocalCluster(tmp_path / "nodes", 3, 0, 0)
    for node in cluster.nodes:
        node.options = ("--etcd-progress-seconds", "5")
    cluster.start()
    try:
        asyncio.run(cluster.ready())
        yield cluster
    finally:
        cluster.stop()


@pytest.fixture
def kubernetes(nodes: LocalCluster, tmp_path: Path) -> Iterator[Kubernetes]:
    with control_plane(tmp_path, nodes) as running:
        running.run("kubectl label namespace default pod-security.kubernetes.io/enforce=restricted")
        yield running


def test_the_control_plane_goes_on_while_each_node_is_lost_in_turn(
    nodes: LocalCluster, kubernetes: Kubernetes, tmp_path: Path
) -> None:
    kubernetes.run("kubectl create namespace shop")
    kubernetes.run("kubectl --namespace shop create deployment web --image none --replicas 1")
    kubernetes.until_count("--namespace shop pods", 1)
    names = "--namespace", "shop", "get", "configmaps", "--watch", "--output", "name"
    with Program(tmp_path / "watch", KUBECTL, *names, environment=kubernetes.environment) as watch:

        def change(number: int) -> None:
            # As with etcd, a request that a dying node had taken may fail.
            create = f"kubectl --namespace shop create configmap map{number}"
            exists = f"kubectl --namespace shop get configmap map{number}"
            watch.until(lambda: kubernetes.tries(f"{create} || {exists}"))
            watch.until_printed(f"map{number}")
            scale = f"kubectl --namespace shop scale deployment web --replicas {number}"
            watch.until(lambda: kubernetes.tries(scale))
            kubernetes.until_count("--namespace shop pods", number)

        change(2)
        for number, node in enumerate(nodes.nodes, 3):
            node.kill()
            change(number)
            node.start()
            asyncio.run(nodes.ready())
        assert watch.output.split() == [f"configmap/map{number}" for number in range(2, 6)]
    lease = kubernetes.get("--namespace kube-system lease kube-controller-manager")
    assert lease["spec"]["leaseTransitions"] == 0
    kubernetes.run("kubectl delete namespace shop --timeout 180s")


def test_the_chart_is_installed_under_restricted_security_and_its_volumes_grow(
    kubernetes: Kubernetes,
) -> None:
    refused = kubernetes.shell("kubectl run unrestricted --image none")
    assert "violates PodSecurity" in refused.stderr
    growing = {"provisioner": "kubernetes.io/no-provisioner", "allowVolumeExpansion": True}
    kubernetes.create("StorageClass", "growing", "storage.k8s.io/v1", **growing)
    for number in range(3):
        volume = {
            "storageClassName": "growing",
            "capacity": {"storage": "10Gi"},
            "accessModes": ["ReadWriteOnce"],
            "csi": {"driver": "none.test", "volumeHandle": str(number)},
        }
        kubernetes.create("PersistentVolume", f"disk{number}", spec=volume)
    kubernetes.run(f"{INSTALL} --set volume.storageClass=growing")
    before = [pod["metadata"]["uid"] for pod in kubernetes.until_count(OUR_PODS, 3)]
    kubernetes.run("kubectl wait pvc --all --for jsonpath={.status.phase}=Bound --timeout 180s")

    kubernetes.run(block_with("docs/how-to/kubernetes.md", "--cascade=orphan").code)

    (template,) = kubernetes.get("statefulset quorate")["spec"]["volumeClaimTemplates"]
    claims = [template, *kubernetes.get("pvc")["items"]]
    assert [each["spec"]["resources"]["requests"]["storage"] for each in claims] == ["20Gi"] * 4
    kubernetes.run("kubectl wait statefulset quorate --for jsonpath={.status.replicas}=3")
    assert [pod["metadata"]["uid"] for pod in kubernetes.get(OUR_PODS)["items"]] == before
    kubernetes.run("helm uninstall quorate")
    kubernetes.until_count(OUR_PODS, 0)


def container_of(pod: Any, settings: dict[str, str], home: Path) -> list[str]:
    """Return the command of bubblewrap that runs a program as a pod's container would run it.

    This machine's Python stands for the image.
    """
    spec, name = pod["spec"], pod["metadata"]["name"]
    (container,) = spec["containers"]
    user, rules = spec["securityContext"], container["securityContext"]
    assert (rules["readOnlyRootFilesystem"], rules["capabilities"]) == (True, {"drop": ["ALL"]})
    command = ["bwrap", "--unshare-user", "--cap-drop", "ALL", "--die-with-parent", "--clearenv"]
    command += ["--uid", str(user["runAsUser"]), "--gid", str(user["runAsGroup"]), "--dev", "/dev"]
    (home / "hosts").write_text(f"127.0.0.1 {spec['hostname']}.{spec['subdomain']}.default.svc\n")
    command += ["--ro-bind", str(home / "hosts"), "/etc/hosts", "--bind", "/proc", "/proc"]
    image = ("/usr", "/bin", "/lib", "/lib64", sys.base_prefix, sys.prefix, str(ROOT / "src"))
    for path in image:
        command += ["--ro-bind-try", path, path]
    for mount in container["volumeMounts"]:
        (volume,) = (each for each in spec["volumes"] if each["name"] == mount["name"])
        place = home / mount["name"]
        place.mkdir()
        for file, text in settings.items() if "configMap" in volume else ():
            (place / file).write_text(text)
        kind = "--ro-bind" if "configMap" in volume else "--bind"
        command += [kind, str(place), mount["mountPath"]]
    command += ["--setenv", "PATH", f"{sys.prefix}/bin:/usr/bin:/bin"]
    for each in container["env"]:
        command += ["--setenv", each["name"], each.get("value", name).replace("$(POD_NAME)", name)]
    return [*command, "--remount-ro", "/", "--chdir", "/"]


@pytest.mark.skipif(not shutil.which("bwrap"), reason="there is no bubblewrap: run `make peers`")
def test_the_command_and_the_user_of_a_pod_start_a_node_on_a_read_only_file_system(
    kubernetes: Kubernetes, tmp_path: Path
) -> None:
    kubernetes.run(f"{INSTALL} --set replicas=1,founders=1")
    (pod,) = kubernetes.until_count(OUR_PODS, 1)
    (home := tmp_path / "pod").mkdir()
    inside = shlex.join(container_of(pod, kubernetes.get("configmap quorate")["data"], home))
    (container,) = pod["spec"]["containers"]
    arguments = shlex.join(container["args"]).replace("$(POD_NAME)", pod["metadata"]["name"])
    probe = container["readinessProbe"]["httpGet"]
    (port,) = (
        each["containerPort"] for each in container["ports"] if each["name"] == probe["port"]
    )
    # The pod's network, and a shell in it. When the shell is killed, its processes end.
    network = "--dev-bind", "/", "/", "--unshare-net", "--unshare-pid", "--proc", "/proc"
    with Program(home, "bwrap", *network, "--die-with-parent", "sh") as shell:
        shell.send(f"{inside} quorate {arguments} &")
        ready = f"curl --silent --fail --noproxy '*' http://127.0.0.1:{port}{probe['path']}"
        shell.send(f"until {ready}; do sleep 0.2; done")
        commands = "quorate kv put greeting hello; quorate kv get greeting; id -u; touch /new"
        shell.send(f"{inside} sh -c '{commands}' </dev/null; echo the end")
        shell.until_printed("the end")
        assert "hello\n7400\n" in shell.output
        assert "Read-only file system" in shell.output
    assert any((home / "data/data").iterdir())
