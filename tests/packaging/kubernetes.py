"""Kubernetes' API server and controller manager, with their data in our nodes. No pod runs."""

from __future__ import annotations

import json
import secrets
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any, Final

import trustme
from tests.engines.certificates import certificate
from tests.gateways.zookeeper.programs import Program

from quorate.local_cluster import LocalCluster, free_ports

SERVERS: Final = Path("/usr/local/lib/kube-apiserver/bin")
KUBECTL: Final = Path("/usr/local/lib/kubectl/bin/kubectl")
HELM: Final = Path("/usr/local/lib/helm/bin/helm")
CONTROLLERS: Final = (
    *("deployment", "replicaset", "statefulset", "serviceaccount", "disruption", "namespace"),
    *("garbagecollector", "endpointslice", "pvc-protection", "persistentvolume-binder"),
)


def is_installed() -> bool:
    return all(each.exists() for each in (SERVERS, KUBECTL, HELM))


class Kubernetes:
    """A control plane on 127.0.0.1. Its commands see no other configuration than its own."""

    def __init__(self, home: Path, nodes: LocalCluster, stack: ExitStack) -> None:
        self.home = home
        tls, (port,) = certificate(trustme.CA(), home, "api"), free_ports(1)
        server, token = f"https://127.0.0.1:{port}", secrets.token_hex()
        (home / "tokens.csv").write_text(f"{token},admin,1,system:masters\n")
        cluster = {"server": server, "certificate-authority": tls.authority}
        configuration = {
            "clusters": [{"name": "own", "cluster": cluster}],
            "users": [{"name": "own", "user": {"token": token}}],
            "contexts": [{"name": "own", "context": {"cluster": "own", "user": "own"}}],
            "current-context": "own",
        }
        (home / "config").write_text(json.dumps(configuration))
        self.environment = {
            "PATH": f"{KUBECTL.parent}:{HELM.parent}:/usr/bin:/bin",
            "HOME": str(home),
            "KUBECONFIG": str(home / "config"),
        }
        (home / "config").chmod(0o600)
        api = {
            "etcd-servers": ",".join(f"http://{node.etcd}" for node in nodes.nodes),
            "bind-address": "127.0.0.1",
            "advertise-address": "127.0.0.1",
            "secure-port": port,
            "endpoint-reconciler-type": "none",  # it refuses an address on loopback
            "tls-cert-file": tls.certificate,
            "tls-private-key-file": tls.key,
            "token-auth-file": home / "tokens.csv",
            "authorization-mode": "RBAC",
            "service-account-issuer": server,
            "service-account-key-file": tls.key,
            "service-account-signing-key-file": tls.key,
            "service-cluster-ip-range": "10.96.0.0/24",
        }
        self.api = stack.enter_context(self._start("kube-apiserver", api))
        self.api.until(lambda: self.tries("kubectl get --raw /readyz"))
        controllers = {
            "kubeconfig": home / "config",
            "secure-port": 0,
            "controllers": ",".join(CONTROLLERS),
            # It ends itself if it can't renew its lease in time, and the machine may be busy.
            "leader-elect-lease-duration": "60s",
            "leader-elect-renew-deadline": "50s",
        }
        self.controllers = stack.enter_context(self._start("kube-controller-manager", controllers))
        self.controllers.until(lambda: self.tries("kubectl get serviceaccount default"))

    def _start(self, name: str, options: dict[str, object]) -> Program:
        flags = (f"--{option}={value}" for option, value in options.items())
        return Program(self.home / name, SERVERS / name, *flags, environment=self.environment)

    def shell(self, script: str, given: str = "") -> subprocess.CompletedProcess[str]:
        """Run a script with kubectl and helm, in the root of the tree."""
        return subprocess.run(
            ["sh", "-ec", script],
            input=given,
            env=self.environment,
            cwd=Path(__file__).parents[2],
            capture_output=True,
            text=True,
            check=False,
        )

    def tries(self, script: str) -> bool:
        return self.shell(script).returncode == 0

    def run(self, script: str, given: str = "") -> str:
        done = self.shell(script, given)
        assert done.returncode == 0, done.stderr
        return done.stdout

    def get(self, what: str) -> Any:
        return json.loads(self.run(f"kubectl get {what} --output json"))

    def create(self, kind: str, name: str, version: str = "v1", **fields: object) -> None:
        item = {"apiVersion": version, "kind": kind, "metadata": {"name": name}, **fields}
        self.run("kubectl create --filename -", json.dumps(item))

    def until_count(self, what: str, count: int) -> list[Any]:
        """Wait until the controllers have made so many objects, and return them."""
        self.controllers.until(lambda: len(self.get(what)["items"]) == count)
        return self.get(what)["items"]


@contextmanager
def control_plane(home: Path, nodes: LocalCluster) -> Iterator[Kubernetes]:
    with ExitStack() as stack:
        yield Kubernetes(home, nodes, stack)
