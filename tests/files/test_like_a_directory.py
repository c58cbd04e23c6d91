"""Two mounts, S3, fsspec and two Python clients use the same files, and see a local directory.

The reference gets the writes of an open file when it is synced or closed. A bucket with versions is
compared with a dict. Mounts need root, so other users run the rest. For 20,000 steps:

    sudo pytest -m "soak and root" tests/files/test_like_a_directory.py
"""

from __future__ import annotations

import errno
import os
import stat
import uuid
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, field
from functools import partial
from itertools import takewhile
from operator import eq
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory
from typing import Any, ClassVar, NamedTuple

import fsspec
import pytest
from botocore.exceptions import BotoCoreError, ClientError
from hypothesis import HealthCheck, Phase, seed, settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, rule, run_state_machine_as_test
from tests.files.cluster_process import ClusterProcess
from tests.files.faces import S3, Directory, Fsspec, PosixHandle, Python, address
from tests.files.mount_process import NEEDS_FUSE, Mount
from tests.gateways.s3.gateway import client_of
from tests.seeds import seeds_of_run
from tests.system import ordinary_user
from tests.waiting import until

import quorate
from quorate.errors import FileChanged

pytestmark = [pytest.mark.slow, pytest.mark.system]

SEEDS = st.integers(0, 1 << 32)
NAMES = ("a", "b", "c")
HANDLES_MAX = 5
HISTORY_MAX = 600
LARGE_BYTES = 9_500_000
"""More than an editor keeps in memory."""


class World(NamedTuple):
    """What all examples share."""

    cluster: ClusterProcess
    pythons: list[Python]
    fsspec: Fsspec
    s3: S3
    mounts: list[Directory]


@contextmanager
def world_with(mounts: int) -> Iterator[World]:
    with ExitStack() as stack:
        directory = stack.enter_context(ordinary_user.directory())
        cluster = ClusterProcess(directory / "nodes")
        stack.callback(cluster.close)
        clients = [stack.enter_context(quorate.Client(cluster.url, timeout=60)) for _ in range(2)]
        s3 = S3(client_of(cluster.s3))
        stack.callback(s3.client.close)
        until(partial(serves, s3))
        mounted = []
        for name in ("one", "two")[:mounts]:
            (directory / name).mkdir()
            stack.callback(Mount(cluster.url, directory / name, "/", "--publish-delay", "0").end)
            mounted.append(Directory(f"mount {name}", directory / name))
        pythons = [Python(f"python {number}", each) for number, each in enumerate(clients)]
        system = fsspec.filesystem("quorate", url=cluster.url, timeout=60, skip_instance_cache=True)
        yield World(cluster, pythons, Fsspec(system), s3, mounted)


def serves(s3: S3) -> bool:
    try:
        return bool(s3.client.list_buckets())
    except BotoCoreError, ClientError:
        return False


@dataclass
class Inode:
    """What the local directory does not keep about a file."""

    changes: int = 0
    """How often its bytes were changed in place."""
    time_ns: int | None = None
    """Its time, if that was set after the last write."""
    xattrs: dict[str, bytes] = field(default_factory=dict)


@dataclass(eq=False)
class Handle:
    """An open file, and the same one in the local directory."""

    face: Any
    real: Any
    local: PosixHandle
    inode: Inode
    appends: bool
    seen: int
    """The changes that it must show. Of later ones by others, it may show any."""
    pending: list[tuple[bytes, int | None]] = field(default_factory=list)

    @property
    def is_removed(self) -> bool:
        return not os.fstat(self.local.descriptor).st_nlink


@contextmanager
def refused_if_removed(handle: Handle) -> Iterator[None]:
    """Allow the error that says that changes can't appear, if no name leads to the file."""
    try:
        yield
    except (FileChanged, OSError) as error:
        is_stale = isinstance(error, FileChanged) or error.errno == errno.ESTALE
        if not is_stale or not handle.is_removed:
            raise


class ClusterAndDirectory(RuleBasedStateMachine):
    """Each rule draws a seed, from which it takes its client, its file and its bytes."""

    steps: ClassVar[int] = 0

    def __init__(self, world: World, salt: str) -> None:
        super().__init__()
        self.world, self.salt = world, salt
        self.temporary = TemporaryDirectory()
        self.local = Directory("local", Path(self.temporary.name))
        self.editing = [*world.pythons, *world.mounts, *world.mounts]
        self.faces = [*self.editing, world.fsspec, world.s3]
        self.top = f"top-{uuid.uuid4().hex}"
        self.directories = [f"{self.top}/d0", f"{self.top}/d1"]
        self.inodes: dict[int, Inode] = {}
        self.handles: list[Handle] = []
        self.versioned = f"{self.top}-versions"
        self.versions: dict[str, dict[str, bytes | None]] = {name: {} for name in NAMES}
        """By key and version, the oldest first. None is a delete marker."""
        self.history: list[str] = []
        for directory in self.directories:
            (self.local.root / directory).mkdir(parents=True)
            # S3 removes a directory with its last file, and this one is never drawn.
            self.replace_by(world.pythons[0], f"{directory}/keep", b"")
        world.s3.client.create_bucket(Bucket=self.versioned)
        enabled = {"Status": "Enabled"}
        world.s3.client.put_bucket_versioning(
            Bucket=self.versioned, VersioningConfiguration=enabled
        )

    # Drawing.

    def chance(self, number: int) -> Random:
        ClusterAndDirectory.steps += 1
        return Random(f"{self.salt} {len(self.history)} {number}")

    def say(self, text: str) -> None:
        self.history.append(text.replace(f"{self.top}/", ""))
        print(self.history[-1])  # noqa: T201  pytest shows it after a failure

    def any_path(self, chance: Random) -> str:
        return f"{chance.choice(self.directories)}/{chance.choice(NAMES)}"

    def some_file(self, chance: Random) -> str:
        """Return a file that exists; mostly one that is open."""
        paths = [f"{directory}/{name}" for directory in self.directories for name in NAMES]
        opened = [handle.inode for handle in self.handles]
        shared = [path for path in paths if any(self.inode_at(path) is each for each in opened)]
        path = chance.choice(shared if shared and chance.random() < 0.6 else paths)
        if self.inode_at(path) is None:
            self.replace_by(chance.choice(self.faces), path, some_bytes(chance))
        return path

    def inode_at(self, path: str) -> Inode | None:
        try:
            return self.inodes[(self.local.root / path).stat().st_ino]
        except FileNotFoundError:
            return None

    def before(self, face: Any, *paths: str) -> None:
        """Sync what a mount has open of some files: its programs share the unsynced writes."""
        inodes = [self.inode_at(path) for path in paths]
        for handle in self.handles:
            if any(handle.inode is inode for inode in inodes):
                self.sync_if_shared(handle, face)

    def before_rename(self, face: Any) -> None:
        """Sync all files of a mount: it publishes those that it has seen last below the source."""
        for handle in self.handles:
            self.sync_if_shared(handle, face)

    def sync_if_shared(self, handle: Handle, face: Any) -> None:
        if handle.face is face and isinstance(face, Directory) and handle.pending:
            self.sync(handle)

    # Steps on both sides.

    def replace_by(self, face: Any, path: str, data: bytes) -> None:
        self.before(face, path)
        self.say(f"{face.name} replaces {path} by {len(data)} bytes")
        face.replace(path, data)
        self.local.replace(path, data)
        self.inodes[(self.local.root / path).stat().st_ino] = Inode()

    def changed(self, path: str) -> Inode:
        inode = self.inode_at(path)
        assert inode is not None
        inode.changes, inode.time_ns = inode.changes + 1, None
        return inode

    def open_by(self, face: Any, path: str, *, appends: bool) -> Handle:
        self.before(face, path)
        self.say(f"{face.name} opens {path} as {len(self.handles)}, appends: {appends}")
        inode = self.inode_at(path)
        assert inode is not None
        real, local = face.open(path, appends=appends), self.local.open(path, appends=appends)
        self.handles.append(Handle(face, real, local, inode, appends, inode.changes))
        return self.handles[-1]

    def use(self, handle: Handle, what: str) -> None:
        for other in self.handles:
            if other is not handle and other.inode is handle.inode:
                self.sync_if_shared(other, handle.face)
        self.say(f"{self.handles.index(handle)} {what}")

    def write(self, handle: Handle, chance: Random, data: bytes) -> None:
        size = os.fstat(handle.local.descriptor).st_size
        start = None if handle.appends else chance.randint(0, size + 50)
        self.use(handle, f"writes {len(data)} bytes at {start}")
        handle.real.write(data, start)
        handle.pending.append((data, start))

    def sync(self, handle: Handle, *, closes: bool = False) -> None:
        self.say(f"{self.handles.index(handle)} {'closes' if closes else 'syncs'}")
        if closes:
            self.handles.remove(handle)
        with refused_if_removed(handle):
            handle.real.close() if closes else handle.real.sync()
        for data, start in handle.pending:
            handle.local.write(data, start)
        if handle.pending:
            handle.seen += handle.seen == handle.inode.changes
            handle.inode.changes, handle.inode.time_ns = handle.inode.changes + 1, None
        handle.pending = []
        if closes:
            handle.local.close()
        elif handle.is_removed:
            # Those who have a removed file open share nothing more.
            for other in self.handles:
                other.seen = -1 if other.inode is handle.inode else other.seen

    def compare(self, face: Any, path: str) -> None:
        self.before(face, path)
        self.say(f"{face.name} reads {path}")
        if self.inode_at(path) is None:
            with pytest.raises(
                (FileNotFoundError, ClientError), match=r"does not exist|No ?[sS]uch"
            ):
                face.read(path)
        else:
            assert_same(face.read(path), self.local.read(path))

    def compare_metadata(self, mount: Directory, path: str) -> None:
        """Compare what a mount shows. Another's changes may take a moment."""
        for each in self.world.mounts:
            self.before(each, path)
        inode, real = self.inode_at(path), mount.root / path
        assert inode is not None
        mode = stat.S_IMODE((self.local.root / path).stat().st_mode)
        expected, found = (oct(mode), inode.time_ns, inode.xattrs), None

        def is_same() -> bool:
            nonlocal found
            with real.open("rb") as file:
                status = os.fstat(file.fileno())
            xattrs = {name: os.getxattr(real, name) for name in os.listxattr(real)}
            time = None if inode.time_ns is None else status.st_mtime_ns
            found = oct(stat.S_IMODE(status.st_mode)), time, xattrs
            return found == expected

        with suppress(AssertionError):
            until(is_same)
        assert found == expected, f"{mount.name} shows other metadata of {path}"

    # Rules.

    @rule(number=SEEDS)
    def replace(self, number: int) -> None:
        chance = self.chance(number)
        path = self.some_file(chance) if chance.random() < 0.5 else self.any_path(chance)
        self.replace_by(chance.choice(self.faces), path, some_bytes(chance))
        self.compare(chance.choice(self.faces), path)

    @rule(number=SEEDS)
    def append(self, number: int) -> None:
        chance = self.chance(number)
        face, path = chance.choice([*self.editing, self.world.fsspec]), self.some_file(chance)
        data = some_bytes(chance) or b"x"
        self.before(face, path)
        self.say(f"{face.name} appends {len(data)} bytes to {path}")
        face.append(path, data)
        self.local.append(path, data)
        self.changed(path)
        self.compare(chance.choice(self.faces), path)

    @rule(number=SEEDS)
    def remove(self, number: int) -> None:
        chance = self.chance(number)
        face, path = chance.choice(self.faces), self.some_file(chance)
        self.before(face, path)
        self.say(f"{face.name} removes {path}")
        face.remove(path)
        self.local.remove(path)
        self.compare(chance.choice(self.faces), path)

    @rule(number=SEEDS)
    def rename(self, number: int) -> None:
        chance = self.chance(number)
        face, source = chance.choice(self.editing), self.some_file(chance)
        target = self.any_path(chance)
        self.before_rename(face)
        self.say(f"{face.name} renames {source} to {target}")
        face.rename(source, target)
        self.local.rename(source, target)
        self.compare(chance.choice(self.faces), chance.choice([source, target]))

    @rule(number=SEEDS)
    def rename_directory(self, number: int) -> None:
        chance = self.chance(number)
        face, place = chance.choice(self.editing), chance.randrange(2)
        free = {f"{self.top}/d{each}" for each in range(4)}.difference(self.directories)
        source, target = self.directories[place], chance.choice(sorted(free))
        self.before_rename(face)
        self.say(f"{face.name} renames {source} to {target}")
        face.rename(source, target)
        self.local.rename(source, target)
        self.directories[place] = target

    @rule(number=SEEDS)
    def open(self, number: int) -> None:
        chance = self.chance(number)
        if len(self.handles) >= HANDLES_MAX:
            self.close(number)
        path = self.some_file(chance)
        self.open_by(chance.choice(self.editing), path, appends=chance.random() < 0.5)

    def some_handle(self, chance: Random) -> Handle:
        if self.handles:
            return chance.choice(self.handles)
        path = self.some_file(chance)
        return self.open_by(chance.choice(self.editing), path, appends=chance.random() < 0.5)

    @rule(number=SEEDS)
    def write_to_handle(self, number: int) -> None:
        chance = self.chance(number)
        handle = self.some_handle(chance)
        self.write(handle, chance, some_bytes(chance) or b"x")
        if chance.random() < 0.4:
            self.sync(handle)

    @rule(number=SEEDS)
    def truncate(self, number: int) -> None:
        chance = self.chance(number)
        handle = self.some_handle(chance)
        size = chance.randint(0, os.fstat(handle.local.descriptor).st_size + 100)
        self.use(handle, f"truncates to {size}")
        self.sync(handle)
        with refused_if_removed(handle):
            handle.real.truncate(size)
        handle.local.truncate(size)
        handle.pending.append((b"", None))
        self.sync(handle)

    @rule(number=SEEDS)
    def read_handle(self, number: int) -> None:
        handle = self.some_handle(self.chance(number))
        self.use(handle, "reads")
        if handle.appends:
            self.sync_if_shared(handle, handle.face)  # a mount publishes appends before a read
        if handle.seen != handle.inode.changes:
            return
        expected = bytearray(handle.local.read())
        for data, start in handle.pending:
            first = len(expected) if start is None else start
            expected = expected.ljust(first, b"\0")
            expected[first : first + len(data)] = data
        assert_same(handle.real.read(), bytes(expected))

    @rule(number=SEEDS)
    def close(self, number: int) -> None:
        handle = self.some_handle(self.chance(number))
        self.use(handle, "is about to close")
        self.sync(handle, closes=True)

    @rule(number=SEEDS)
    def take_turns(self, number: int) -> None:
        """Two programs make many small writes, each with one unsynced while the other syncs."""
        chance = self.chance(number)
        path, appends = self.some_file(chance), chance.random() < 0.6
        faces = chance.sample([*self.world.pythons, *self.world.mounts], 2)
        pair = [self.open_by(face, path, appends=appends) for face in faces]
        # Some examples have no other rule, and would take minutes.
        is_long = len(self.history) > HISTORY_MAX
        for _ in range(1 if is_long else chance.choice([1, 1, 2, 2, 3, 5, 8, 45])):
            for handle in pair:
                self.write(handle, chance, chance.randbytes(chance.randint(1, 30)))
            for handle in chance.sample(pair, 2):
                self.sync(handle)
        for handle in pair:
            self.sync(handle, closes=True)
        self.compare(chance.choice(self.faces), path)

    @rule(number=SEEDS)
    def change_metadata(self, number: int) -> None:
        """Some changes follow each other at once, and the first programs have the file open."""
        chance = self.chance(number)
        if not self.world.mounts:
            return
        path = self.some_file(chance)
        inode, mounts = self.inode_at(path), self.world.mounts
        assert inode is not None
        for mount in mounts:
            self.before(mount, path)
        for mount in chance.choice([mounts[:1], mounts[1:], mounts]):
            real = mount.root / path
            for kind in chance.choices(["mode", "mode", "time", "xattr"], k=chance.randint(1, 4)):
                value = chance.getrandbits(60)
                self.say(f"{mount.name} sets the {kind} of {path} by {value}")
                if kind == "mode":
                    for each in (real, self.local.root / path):
                        each.chmod(0o600 | value & 0o177)
                elif kind == "time":
                    inode.time_ns = value
                    os.utime(real, ns=(value, value))
                else:
                    name, text = f"user.{value % 3}", b"%d" % value
                    inode.xattrs[name] = text
                    os.setxattr(real, name, text)
                if chance.random() < 0.3:
                    self.compare(chance.choice(self.faces), path)
        for mount in mounts:
            self.compare_metadata(mount, path)

    @rule(number=SEEDS)
    def copy_with_metadata(self, number: int) -> None:
        """What `cp -p` does to a file that exists."""
        chance = self.chance(number)
        if not self.world.mounts:
            return
        mount, path = chance.choice(self.world.mounts), self.some_file(chance)
        data, value = some_bytes(chance), chance.getrandbits(60)
        self.compare(self.world.s3, path)
        self.before(mount, path)
        self.say(f"{mount.name} copies {len(data)} bytes with metadata over {path}")
        for each in (mount, self.local):
            with (each.root / path).open("wb", buffering=0) as file:
                file.write(data)
                os.utime(file.fileno(), ns=(value, value))
                os.fchmod(file.fileno(), 0o600 | value & 0o177)
        self.changed(path).time_ns = value
        self.compare(self.world.s3, path)

    @rule(number=SEEDS)
    def list_directory(self, number: int) -> None:
        chance = self.chance(number)
        face, directory = chance.choice(self.faces), chance.choice(self.directories)
        self.before(face, *(f"{directory}/{name}" for name in NAMES))
        self.say(f"{face.name} lists {directory}")
        assert face.sizes(directory) == self.local.sizes(directory)

    @rule(number=SEEDS)
    def change_versions(self, number: int) -> None:
        chance, s3 = self.chance(number), self.world.s3
        name = chance.choice(NAMES)
        path, versions = f"{self.versioned}/{name}", self.versions[name]
        old = chance.choice(list(versions)) if versions else ""
        kind = (
            chance.choice(["put", "put", "delete", "delete version", "restore"]) if old else "put"
        )
        self.say(f"s3 does a {kind} of the versioned {name}")
        if kind == "delete":
            versions[s3.client.delete_object(**address(path))["VersionId"]] = None
        elif kind == "delete version":
            s3.client.delete_object(**address(path), VersionId=old)
            del versions[old]
        elif kind == "restore" and versions[old] is not None:
            source = {**address(path), "VersionId": old}
            made = s3.client.copy_object(
                **address(path), CopySource=source, MetadataDirective="REPLACE"
            )
            versions[made["VersionId"]] = versions[old]
        else:
            data = some_bytes(chance)
            versions[s3.client.put_object(**address(path), Body=data)["VersionId"]] = data
        self.compare_versions(chance.choice(self.faces), name)

    def compare_versions(self, face: Any, name: str) -> None:
        path, versions, s3 = f"{self.versioned}/{name}", self.versions[name], self.world.s3
        listed = s3.client.list_object_versions(Bucket=self.versioned, Prefix=name)
        for kind, is_marker in (("Versions", False), ("DeleteMarkers", True)):
            expected = [
                each for each in reversed(versions) if (versions[each] is None) == is_marker
            ]
            assert [each["VersionId"] for each in listed.get(kind, [])] == expected
        for version, data in list(versions.items())[-3:]:
            if data is not None:
                assert_same(s3.read(path, VersionId=version), data)
        if (newest := next(reversed(versions.values()), None)) is not None:
            assert_same(face.read(path), newest)
        else:
            with pytest.raises((FileNotFoundError, ClientError)):
                face.read(path)

    @rule(number=SEEDS)
    def restart_nodes(self, number: int) -> None:
        """Mostly this is a rest, since a restart takes as long as hundreds of steps."""
        chance, cluster = self.chance(number), self.world.cluster
        if chance.random() > 0.05:
            return
        if chance.random() < 0.5:
            self.write(self.some_handle(chance), chance, chance.randbytes(LARGE_BYTES))
        nodes = chance.sample(range(3), chance.choice([1, 2, 3]))
        self.say(f"the nodes {nodes} restart")
        cluster.restart({node: chance.random() < 0.5 for node in nodes})
        until(partial(serves, self.world.s3))

    def teardown(self) -> None:
        try:
            while self.handles:
                self.use(self.handles[0], "is about to close")
                self.sync(self.handles[0], closes=True)
            for path in (f"{each}/{name}" for each in self.directories for name in NAMES):
                for face in (self.world.pythons[0], self.world.s3, *self.world.mounts):
                    self.compare(face, path)
                for mount in self.world.mounts if self.inode_at(path) else ():
                    self.compare_metadata(mount, path)
            for top in (self.top, self.versioned):
                self.world.pythons[0].client.files.drop(top)
        finally:
            for handle in self.handles:
                with suppress(OSError, quorate.QuorateError):
                    handle.real.close()
                handle.local.close()
            self.temporary.cleanup()


def some_bytes(chance: Random) -> bytes:
    most = chance.choices([0, 40, 9_000, 200_000, 2_500_000], [3, 60, 25, 10, 2])[0]
    return chance.randbytes(chance.randint(most // 4, most))


def assert_same(found: bytes, expected: bytes) -> None:
    """Compare without the long diff of pytest."""
    if found != expected:
        first = sum(1 for _ in takewhile(bool, map(eq, found, expected, strict=False)))
        pytest.fail(f"{len(found)} bytes, expected {len(expected)}; they differ from {first} on")


def run_steps(world: World, count: int, number: int, *, at_most: int = 100) -> None:
    """Run examples until they have taken `count` steps together, each `at_most` so many."""
    goal = ClusterAndDirectory.steps + count
    chosen = settings(
        max_examples=max(count // at_most, 2),
        stateful_step_count=at_most,
        phases=[Phase.generate],
        suppress_health_check=list(HealthCheck),
        deadline=None,
        report_multiple_bugs=False,
    )
    while ClusterAndDirectory.steps < goal:
        salt = f"{number} {goal - ClusterAndDirectory.steps}"
        machine = partial(ClusterAndDirectory, world, salt)
        run_state_machine_as_test(seed(salt)(machine), settings=chosen)


def test_python_fsspec_and_s3_see_a_local_directory() -> None:
    with world_with(mounts=0) as world:
        run_steps(world, 200, seeds_of_run(1)[0], at_most=50)


@pytest.mark.root
@NEEDS_FUSE
def test_two_mounts_and_the_other_clients_see_a_local_directory() -> None:
    with world_with(mounts=2) as world:
        run_steps(world, 300, seeds_of_run(1)[0], at_most=50)


@pytest.mark.soak
@pytest.mark.root
@NEEDS_FUSE
@pytest.mark.parametrize("number", seeds_of_run(10, first=1))
def test_all_clients_see_a_local_directory_for_long(number: int) -> None:
    with world_with(mounts=2) as world:
        run_steps(world, 2_000, number)
