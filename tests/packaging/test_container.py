"""Quorate in a container, as far as this shows without Docker.

The steps of the Dockerfile run on a copy of this machine's files that is thrown away afterwards.
"""

from __future__ import annotations

import json
import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
import tomllib
from collections.abc import Iterator
from pathlib import Path

import boto3
import jwt
import pytest
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat
from tests.system import ordinary_user
from tests.system.small_disks import mount, mountable, unmount
from tests.waiting import until

from quorate import Client, Credentials
from quorate.local_cluster import free_ports

ROOT = Path(__file__).parents[2]
DOCKER = ROOT / "packaging/docker"
STEPS = [
    line.partition(" ")[::2]
    for line in re.sub(r"\\\n\s*", "", (DOCKER / "Dockerfile").read_text()).splitlines()
    if line and not line.startswith("#")
]
"""Each instruction of the Dockerfile, with its arguments."""
AS_FIRST = ("unshare", "--pid", "--fork", "--kill-child", "--mount-proc")
"""Runs a command as the first process of a container, for which other rules hold."""

pytestmark = pytest.mark.system
needs_unshare = pytest.mark.skipif(
    not mountable() or not shutil.which("unshare"), reason="needs root, mount and unshare"
)


def arguments_of(instruction: str) -> list[str]:
    return [rest for name, rest in STEPS if name == instruction]


def child_of(process: subprocess.Popen[bytes]) -> int:
    """Return the process that `unshare` has started."""
    children = Path(f"/proc/{process.pid}/task/{process.pid}/children")
    until(lambda: children.read_text().split())
    return int(children.read_text())


@pytest.mark.root
@needs_unshare
def test_the_first_process_can_be_stopped_while_it_starts(tmp_path: Path) -> None:
    """The kernel gives it only the signals for which it has a handler."""
    port, nobody = free_ports(2)
    command = (sys.executable, "-m", "quorate", "serve", "--name=a", f"--data-dir={tmp_path}/a")
    options = (f"--listen=127.0.0.1:{port}", f"--join=127.0.0.1:{nobody}")
    with subprocess.Popen([*AS_FIRST, *ordinary_user.launcher(), *command, *options]) as node:
        # It waits for the cluster that it is to join.
        until((tmp_path / "a/lock").exists)
        os.kill(child_of(node), signal.SIGTERM)
        assert node.wait(60) == 128 + signal.SIGTERM


@pytest.fixture
def image(tmp_path: Path) -> Iterator[Path]:
    """A copy of this machine's files, in which Python is where the base image has it."""
    place = tmp_path / "image"
    place.mkdir()
    mount(place, "size=2g")
    for name in ("changed", "work", "root"):
        (place / name).mkdir()
    root = place / "root"
    layers = f"lowerdir=/,upperdir={place}/changed,workdir={place}/work"
    mounted = subprocess.run(
        ["mount", "-t", "overlay", "-o", layers, "overlay", str(root)], check=False
    )
    try:
        if mounted.returncode:
            pytest.skip("this machine's files can't be copied by an overlay")
        subprocess.run(["mount", "--bind", "/dev", str(root / "dev")], check=True)
        subprocess.run(["mount", "-t", "proc", "proc", str(root / "proc")], check=True)
        (root / "usr/local/bin/python").unlink(missing_ok=True)
        (root / "usr/local/bin/python").symlink_to(Path(sys.executable).resolve())
        yield root
        unmount(root / "proc")
        unmount(root / "dev")
    finally:
        if not mounted.returncode:
            unmount(root)
        unmount(place)


def build(root: Path) -> dict[str, str]:
    """Carry out the Dockerfile, and return the environment that it sets."""
    environment = {**os.environ, "PATH": "/usr/local/bin:/usr/bin:/bin:/usr/sbin"}
    environment.pop("VIRTUAL_ENV", None)
    directory = Path("/")
    for instruction, rest in STEPS:
        if instruction == "WORKDIR":
            directory = Path(rest)
            (root / rest.strip("/")).mkdir()
        elif instruction == "ENV":
            for setting in shlex.split(rest):
                name, _, value = setting.partition("=")
                environment[name] = value.replace("$PATH", environment["PATH"])
        elif instruction == "COPY" and not rest.startswith("--from"):
            *sources, target = rest.split()
            place = root / str(directory / target).strip("/")
            for source in sources:
                if (ROOT / source).is_dir():
                    shutil.copytree(ROOT / source, place)
                else:
                    place.mkdir(exist_ok=True)
                    shutil.copy(ROOT / source, place)
        elif instruction == "RUN":
            command = ["chroot", str(root), "sh", "-ec", f"cd {directory}; {rest}"]
            subprocess.run(command, env=environment, check=True)
    return environment


def upload_as_the_aws_cli_does(endpoint: str, data: bytes) -> None:
    s3 = boto3.client(
        "s3", "us-east-1", endpoint_url=endpoint, aws_access_key_id="a", aws_secret_access_key="b"
    )
    for bucket in ("fruit", "backups"):
        s3.create_bucket(Bucket=bucket)
    s3.put_object(Bucket="fruit", Key="all", Body=data, ChecksumAlgorithm="CRC64NVME")


@pytest.mark.root
@needs_unshare
@pytest.mark.soak
@pytest.mark.timeout(3600)  # it compiles
def test_the_image_runs_a_node_with_its_extras_for_an_ordinary_user(image: Path) -> None:
    environment = build(image)
    (user,) = arguments_of("USER")
    number, group = user.split(":")
    (entry,) = map(json.loads, arguments_of("ENTRYPOINT"))
    (start,) = map(json.loads, arguments_of("CMD"))
    check = json.loads(arguments_of("HEALTHCHECK")[0].partition("CMD ")[2])
    port, http, s3 = free_ports(3)
    provider = ec.generate_private_key(ec.SECP256R1())
    settings = image / start[-1].strip("/")
    settings.parent.mkdir()
    settings.write_text(
        f'name = "a"\ndata_dir = "/var/lib/quorate"\nlisten = "127.0.0.1:{port}"\n'
        f'http = "127.0.0.1:{http}"\npeers = ["a=127.0.0.1:{port}"]\n'
        f's3 = "127.0.0.1:{s3}"\njwt_key = "/etc/quorate/jwt.pem"\n'
        'sort_roots = ["/var/lib/quorate/sorts"]\n'
    )
    public = provider.public_key().public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo)
    settings.with_name("jwt.pem").write_bytes(public)
    url = f"quorate://127.0.0.1:{port}"
    environment = {name: value for name, value in environment.items() if "AWS_" not in name}
    environment |= {
        "HOME": "/home/quorate",
        "QUORATE_URL": url,
        "AWS_ENDPOINT_URL": f"http://127.0.0.1:{s3}",
        "AWS_ACCESS_KEY_ID": "any",
        "AWS_SECRET_ACCESS_KEY": "any",
        "AWS_EC2_METADATA_DISABLED": "true",
    }
    inside = ("chroot", f"--userspec={number}:{group}", str(image))

    def healthy() -> bool:
        command = [*inside, *check, f"--http=127.0.0.1:{http}"]
        return subprocess.run(command, env=environment, check=False).returncode == 0

    def quorate(line: str) -> None:
        subprocess.run([*inside, *entry, *line.split()], env=environment, check=True, timeout=120)

    assert not healthy()
    with subprocess.Popen([*AS_FIRST[:-1], *inside, *entry, *start], env=environment) as node:
        try:
            until(healthy)
            upload_as_the_aws_cli_does(environment["AWS_ENDPOINT_URL"], b"pear\napple\n")
            quorate(f"sort quorate://fruit/all -o quorate://fruit/sorted --engine {url}")
            quorate("backup save s3://backups/quorate")
            quorate("backup verify s3://backups/quorate")
            with Client(url) as client:
                client.accounts.add_user("root", "secret")
                client.accounts.grant_role("root", "root")
                client.accounts.enable()
            token = jwt.encode({"username": "root", "exp": 2**32}, jwt.Key.load(provider, "ES256"))
            with Client(url, credentials=Credentials(token=token)) as client:
                assert client.files.read("fruit/sorted") == b"apple\npear\n"
        finally:
            os.kill(child_of(node), signal.SIGTERM)
        assert node.wait(60) == 0
    data = image / "var/lib/quorate"
    assert (data / "identity.json").stat().st_uid == int(number)


def test_the_image_asks_for_the_extras_that_nodes_and_backups_need() -> None:
    """The test above uses them, but takes minutes."""
    commands = " ".join(arguments_of("RUN"))
    (extras,) = re.findall(r'"\.\[(.*?)\]"', commands)
    known = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["optional-dependencies"]
    assert {"s3", "jwt", "sort", "fsspec"} <= set(extras.split(",")) <= set(known)
    assert '"s3fs>=' in commands


def test_the_image_gets_all_files_that_it_copies() -> None:
    """All others are ignored."""
    taken = {line[1:] for line in (ROOT / ".dockerignore").read_text().splitlines() if "!" in line}
    copied = [rest.split()[:-1] for rest in arguments_of("COPY") if not rest.startswith("--from")]
    assert {source for sources in copied for source in sources} == taken
