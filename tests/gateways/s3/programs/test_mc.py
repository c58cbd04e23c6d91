"""The everyday commands of MinIO's client `mc`."""

from __future__ import annotations

import json
import random
import subprocess
from pathlib import Path

import pytest
from tests.files.objects.servers import KEY, SECRET
from tests.gateways.s3.requests import send

MC = Path("/usr/local/lib/mc/bin/mc")
FILES = {"a.txt": b"one", "in/b c.txt": b"three", "in/deep/é.bin": b"\0" * 1000}

pytestmark = [
    pytest.mark.system,
    pytest.mark.slow,
    pytest.mark.skipif(not MC.exists(), reason="mc is not installed: run `make peers`"),
]


class Mc:
    """Runs commands in a directory that has `FILES` in `source`. The alias `q` is the server."""

    def __init__(self, home, door):
        self.home = home
        self.environment = {
            "HOME": str(home),
            "MC_CONFIG_DIR": str(home / "mc"),
            "MC_UPDATE": "off",
        }
        # Without this file it has aliases of its own, for servers that are not ours.
        (home / "mc").mkdir()
        (home / "mc/config.json").write_text(json.dumps({"version": "10", "aliases": {}}))
        self.add_alias("q", *door)
        for name, content in FILES.items():
            (home / "source" / name).parent.mkdir(parents=True, exist_ok=True)
            (home / "source" / name).write_bytes(content)

    def add_alias(self, alias, address, key, secret):
        self.environment[f"MC_HOST_{alias}"] = address.replace("//", f"//{key}:{secret}@")

    def raw(self, *words, given=b""):
        run = {"cwd": self.home, "env": self.environment, "input": given, "timeout": 120}
        return subprocess.run([MC, *words], capture_output=True, check=False, **run)

    def __call__(self, *words):
        """Return what a command says. Its exit code alone does not show every error."""
        done = self.raw("--json", *words)
        said = [json.loads(line) for line in done.stdout.splitlines() if line.strip()]
        assert not done.returncode, (words, said, done.stderr)
        assert not [each for each in said if each.get("status") in ("error", "failure")], said
        return said

    def refuses(self, *words):
        done = self.raw(*words)
        return done.returncode != 0 or b"<ERROR>" in done.stderr

    def cat(self, path, *options):
        return self.raw("cat", *options, path).stdout

    def keys(self, path, *options):
        return [each["key"] for each in self("ls", "--recursive", *options, path)]

    def downloaded(self, directory):
        top = self.home / directory
        return {str(e.relative_to(top)): e.read_bytes() for e in top.rglob("*") if e.is_file()}


@pytest.fixture
def mc(tmp_path, door):
    return Mc(tmp_path, door)


@pytest.fixture
def filled(mc, name):
    mc("mb", f"q/{name}")
    mc("cp", "--recursive", "source/", f"q/{name}")
    return f"q/{name}"


def test_files_are_listed_found_counted_and_copied_back(mc, filled, name):
    assert f"{name}/" in [each["key"] for each in mc("ls", "q")]
    assert [each["key"] for each in mc("ls", filled)] == ["a.txt", "in/"]
    assert mc.keys(filled) == sorted(FILES)
    assert [each["key"] for each in mc("find", filled, "--name", "*.bin")] == [
        f"{filled}/in/deep/é.bin"
    ]
    assert [(each["size"], each["objects"]) for each in mc("du", filled)] == [(1008, 3)]
    assert b"deep" in mc.raw("tree", filled).stdout
    assert mc("stat", filled)[0]["name"].strip("/") == name
    mc("cp", "--recursive", f"{filled}/", "back")
    assert mc.downloaded("back") == FILES


def test_a_large_file_and_a_pipe_are_uploaded_in_parts(mc, filled):
    content = random.Random(1).randbytes(70_000_000)
    (mc.home / "large").write_bytes(content)
    mc("cp", "large", f"{filled}/large")
    mc("cp", f"{filled}/large", f"{filled}/copy")
    assert not mc.raw(
        "pipe", "--part-size", "5MiB", f"{filled}/piped", given=content[:11_000_000]
    ).returncode
    assert mc.cat(f"{filled}/copy") == content
    assert mc.cat(f"{filled}/piped", "--offset", "10000000") == content[10_000_000:11_000_000]
    assert mc("ls", "--incomplete", filled) == []


def test_moving_and_removing_leave_nothing_behind(mc, filled):
    mc("mv", "--recursive", f"{filled}/in/", f"{filled}/out")
    assert mc.keys(filled) == ["a.txt", "out/b c.txt", "out/deep/é.bin"]
    mc("rm", "--recursive", "--force", f"{filled}/out")
    assert [each["key"] for each in mc("ls", filled)] == ["a.txt"]
    assert mc.refuses("rb", filled)
    mc("rb", "--force", filled)
    assert mc.refuses("ls", filled)


def test_a_mirror_follows_its_source(mc, filled):
    (mc.home / "source/a.txt").write_bytes(b"changed")
    (mc.home / "source/in/b c.txt").unlink()
    assert len(mc("diff", "source", filled)) == 2
    mc("mirror", "--overwrite", "--remove", "source", filled)
    mc("mirror", filled, "back")
    assert mc.downloaded("back") == mc.downloaded("source")


def test_a_bucket_moves_from_minio_with_its_metadata(mc, name, shared_servers):
    mc.add_alias("old", shared_servers.minio(), KEY, SECRET)
    mc("mb", f"old/old-{name}", f"q/{name}")
    mc("cp", "--recursive", "--attr", "Colour=blue", "source/", f"old/old-{name}")
    mc("mirror", "--preserve", f"old/old-{name}", f"q/{name}")
    assert mc.keys(f"q/{name}") == sorted(FILES)
    assert mc("stat", f"q/{name}/a.txt")[0]["metadata"]["X-Amz-Meta-Colour"] == "blue"
    again = mc("mirror", "--preserve", f"old/old-{name}", f"q/{name}")
    assert not [each for each in again if each.get("source")]


def test_objects_are_found_by_tags_and_metadata(mc, filled):
    mc("tag", "set", f"{filled}/a.txt", "kind=report&year=2026")
    mc("cp", "--attr", "Colour=blue", "source/a.txt", f"{filled}/blue")
    assert mc("tag", "list", f"{filled}/a.txt")[0]["tagset"] == {"kind": "report", "year": "2026"}
    assert [each["key"] for each in mc("find", filled, "--tags", "kind=rep.*")] == [
        f"{filled}/a.txt"
    ]
    assert [e["key"] for e in mc("find", filled, "--metadata", "Colour=blue")] == [f"{filled}/blue"]
    mc("tag", "remove", f"{filled}/a.txt")
    assert mc("find", filled, "--tags", "kind=.*") == []
    mc("tag", "set", filled, "team=travel")
    assert mc("tag", "list", filled)[0]["tagset"] == {"team": "travel"}


def test_undo_brings_back_what_was_removed_or_replaced(mc, name):
    bucket = f"q/{name}"
    mc("mb", bucket)
    mc("version", "enable", bucket)
    assert mc("version", "info", bucket)[0]["versioning"]["status"] == "Enabled"
    mc("cp", "--recursive", "source/", bucket)
    mc("rm", "--recursive", "--force", bucket)
    assert (mc.keys(bucket), len(mc.keys(bucket, "--versions"))) == ([], 6)
    mc.raw("cp", "--recursive", "--rewind", "2200.01.01", f"{bucket}/", "back")
    assert mc.downloaded("back") == {}
    mc("undo", "--recursive", "--force", bucket)
    assert mc.keys(bucket, "--versions") == sorted(FILES)
    mc("cp", "source/in/b c.txt", f"{bucket}/a.txt")
    older = mc("ls", "--versions", f"{bucket}/a.txt")[1]["versionId"]
    assert mc.cat(f"{bucket}/a.txt", "--version-id", older) == FILES["a.txt"]
    mc("undo", f"{bucket}/a.txt")
    assert mc.cat(f"{bucket}/a.txt") == FILES["a.txt"]
    mc("version", "suspend", bucket)
    mc("rm", "--recursive", "--force", "--versions", bucket)
    mc("rb", bucket)


def test_retention_and_legal_holds_keep_versions(mc, name):
    bucket, path = f"q/{name}", f"q/{name}/a.txt"
    mc("mb", "--with-lock", bucket)
    mc("retention", "set", "--default", "governance", "30d", bucket)
    assert mc("retention", "info", "--default", bucket)[0]["validity"] == "30DAYS"
    mc("cp", "source/a.txt", path)
    assert mc("retention", "info", path)[0]["mode"] == "GOVERNANCE"
    remove = ("rm", "--version-id", mc("stat", path)[0]["versionID"])
    assert mc.refuses(*remove, path)
    mc("retention", "set", "governance", "1y", path)
    mc("legalhold", "set", path)
    assert mc("legalhold", "info", path)[0]["legalhold"] == "ON"
    mc("retention", "clear", path)
    assert mc.refuses(*remove, "--bypass", path)
    mc("legalhold", "clear", path)
    mc(*remove, path)
    mc("cp", "--retention-mode", "compliance", "--retention-duration", "1d", "source/a.txt", path)
    assert mc.refuses("rb", "--force", bucket)
    assert len(mc.keys(bucket, "--versions")) >= 1


def test_a_prefix_is_opened_to_everybody_and_closed_again(mc, filled, door, name):
    def status(rest, method="GET"):
        return send(method, f"{door.address}/{name}{rest}")[0]

    mc("anonymous", "set", "download", f"{filled}/in/")
    assert mc("anonymous", "get", f"{filled}/in/")[0]["permission"] == "download"
    assert (status("/in/b%20c.txt"), status("?prefix=in/")) == (200, 200)
    assert (status("/a.txt"), status("?prefix=a"), status("/in/new", "PUT")) == (403, 403, 403)
    mc("anonymous", "set", "public", f"{filled}/drop/")
    assert status("/drop/new", "PUT") == 200
    for prefix in ("in/", "drop/"):
        mc("anonymous", "set", "none", f"{filled}/{prefix}")
    assert status("/in/b%20c.txt") == 403
    assert send("GET", mc("share", "download", f"{filled}/a.txt")[0]["share"]) == (200, b"one")


def test_a_lifecycle_rule_is_added_and_removed(mc, filled):
    added = mc("ilm", "rule", "add", "--prefix", "in/", "--expire-days", "30", filled)
    (rule,) = mc("ilm", "rule", "ls", filled)[0]["config"]["Rules"]
    assert rule["Expiration"] == {"Days": 30}
    mc("ilm", "rule", "rm", "--id", added[0]["id"], filled)
    assert mc.refuses("ilm", "rule", "ls", filled)
