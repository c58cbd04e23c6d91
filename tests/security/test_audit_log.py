"""The audit log says who logged in, who was refused and who changed what, and nothing else."""

from __future__ import annotations

import json
import logging
import stat
from contextlib import closing
from pathlib import Path

import pytest
from tests.security.guarded_node import EVERYTHING, PASSWORD, SECRET, GuardedNode
from tests.security.ports import PORTS, S3, Console, Etcd, Kafka

import quorate
from quorate.gateways.s3.access_keys import delete_key
from quorate.runtime.monitoring import audit
from quorate.runtime.monitoring.audit_file import write_audit_log_to

pytestmark = pytest.mark.slow
SETTINGS = {"libsql": "http", "libsql over http": "http", "console": "http"}
LOGINS = [(port, by) for port, kind in PORTS.items() for by in kind.logins]


def changes(node: GuardedNode, port: str, user: str) -> list[tuple[str, str]]:
    lines = node.audit.having(event="change", port=port, user=user)
    assert all(line["address"].startswith("127.0.0.1:") for line in lines)
    return [(line["action"], line.get("name", "")) for line in lines]


@pytest.mark.parametrize(("port", "by"), LOGINS)
def test_logins_and_failed_ones_are_written(node: GuardedNode, port: str, by: str) -> None:
    who, setting = node.new_user(by, EVERYTHING), SETTINGS.get(port, port)
    kind = {"s3": "GET /", "libsql over http": "close"}.get(port)

    def visit() -> None:
        with closing(PORTS[port](node, who)) as connection:
            assert kind is None or connection.ask(kind).verdict == "served"

    visit()
    (line,) = node.audit.having(event="login", user=who.user)
    assert (line["port"], line["address"].partition(":")[0]) == (setting, "127.0.0.1")
    if by == "certificate":
        return
    node.seconds_ahead += 7200
    who = who._replace(password=who.password and "a wrong password")
    if who.key:
        who = who._replace(key=type(who.key)(who.key.id, who.user, "0" * 60))
    with pytest.raises(Exception):  # noqa: B017, PT011  each port has its own
        visit()
    failure = node.audit.having(event="login failed", port=setting)[-1]
    assert failure["reason"]
    assert (who.key.id if who.key else who.user) in json.dumps(failure)
    secrets = (PASSWORD, "a wrong password", who.token, who.key and who.key.secret)
    assert not [each for each in secrets if each and each in json.dumps(node.audit.lines)]


def test_changes_of_accounts_members_and_containers_are_written(node: GuardedNode) -> None:
    root = node.root
    who = node.new_user("access key", EVERYTHING)
    node.run(delete_key(node.admin, who.key.id))
    root.accounts.delete_user(who.user)
    with pytest.raises(quorate.AccountRefused):
        root.accounts.delete_user(who.user)
    node.run(node.admin.store.set_copies(1))
    root.database("sales").execute("CREATE TABLE t AS SELECT 'a value'")
    root.database("sales").drop()
    root.map("prices", values=str).put("tea", "a value")
    root.map("prices").drop()
    root.topic("orders").create()
    root.topic("orders").drop()
    root.files.write("/photos/cat", b"a value")
    root.files.remove("/photos", recursive=True)
    root.kv.put("key", "a value")
    assert list(dict.fromkeys(changes(node, "listen", "root"))) == [
        ("add user", who.user),
        ("grant role", who.user),
        ("add access key", who.key.id),
        ("delete access key", who.key.id),
        ("delete user", who.user),
        ("set copies", ""),
        ("create database", "sales"),
        ("drop database", "sales"),
        ("drop map", "prices"),
        ("create topic", "orders"),
        ("delete topic", "orders"),
        ("create top directory", "photos"),
        ("delete top directory", "photos"),
    ]
    assert len(node.audit.having(action="delete user")) == 1
    assert not any(each in json.dumps(node.audit.lines) for each in ("a value", who.key.secret))


def test_changes_through_gateways_have_the_clients_address(node: GuardedNode) -> None:
    who, with_key = node.new_user("password", "root"), node.new_user("access key", "root")
    with closing(Etcd(node, who)) as etcd:
        etcd.call("Auth/UserAdd", name="ann", password=SECRET)
    with closing(Kafka(node, who)) as kafka:
        kafka.wire.create("made")
        kafka.wire.metadata("implied", creates=True)
        kafka.wire.ask("DeleteTopics", topic_names=["made"])
    with closing(Console(node, who)) as console:
        console.call("ChangeUser", action="password", user="ann", password=SECRET)
        console.call("DeleteTopic", name="implied")
    with closing(S3(node, with_key)) as s3:
        assert [s3.signed(each, "/bucket")[0] for each in ("PUT", "DELETE")] == [200, 204]
    assert changes(node, "etcd", who.user) == [("add user", "ann")]
    assert changes(node, "kafka", who.user) == [
        ("create topic", "made"),
        ("create topic", "implied"),
        ("delete topic", "made"),
    ]
    assert changes(node, "http", who.user) == [
        ("change password", "ann"),
        ("delete topic", "implied"),
    ]
    assert changes(node, "s3", with_key.user) == [
        ("CreateBucket", "bucket"),
        ("DeleteBucket", "bucket"),
    ]
    assert SECRET not in json.dumps(node.audit.lines)


def test_a_client_that_only_watches_is_written_too(node: GuardedNode, monkeypatch) -> None:
    who = node.new_user("certificate", EVERYTHING)
    monkeypatch.setattr(Etcd, "_log_in", lambda self, _: setattr(self, "_token", ""))
    with closing(Etcd(node, who)) as etcd:
        assert etcd.ask("Watch/Watch").verdict == "served"
    assert node.audit.having(event="login", port="etcd", user=who.user)


def test_a_flood_is_bounded_counted_and_hides_nothing_else(node: GuardedNode, monkeypatch) -> None:
    now = [0.0]
    monkeypatch.setattr(audit, "time", type("Clock", (), {"monotonic": lambda: now[0]}))
    for number in range(20_000):
        audit.record("login failed", port="listen", address=f"10.0.0.1:{number}", user=str(number))
        audit.record("denied", port="listen", address="10.0.0.1:1", user="ann")
    audit.record("denied", port="listen", address="10.0.0.2:1", user="bob")
    assert len(node.audit.lines) < 4000
    assert node.audit.lines[-1]["user"] == "bob"
    assert node.audit.having(user="ann")[-1]["throttled"]
    for _ in range(5000):
        audit.record("change", port="listen", address="10.0.0.1:1", user="ann")
    assert len(node.audit.having(event="change")) == 5000
    now[0] += 1
    audit.record("denied", port="listen", address="10.0.0.1:1", user="ann")
    written = node.audit.having(event="denied", user="ann")
    assert len(written) + written[-1]["dropped"] == 20_001


def test_the_file_is_private_follows_rotation_and_has_no_forged_line(
    tmp_path: Path, monkeypatch
) -> None:
    monkeypatch.setattr(audit.logger, "handlers", [])
    monkeypatch.setattr(audit.logger, "propagate", True)
    monkeypatch.setattr(audit.logger, "isEnabledFor", lambda level: level >= logging.INFO)
    path, forged = (
        tmp_path / "audit.log",
        'a"}\n{"event": "login", "user": "root\u2028\x1b[2K\udc80',
    )
    write_audit_log_to(str(path))
    audit.record("change", port="listen", address="", name="first")
    path.rename(tmp_path / "audit.log.1")
    audit.record("login failed", port="listen", address="", user=forged, reason="x" * 10**6)
    audit.logger.handlers[0].close()
    (line,) = path.read_text("ascii").splitlines()
    assert json.loads(line)["user"] == forged
    assert len(line) < 1000
    assert stat.S_IMODE(path.stat().st_mode) == 0o600
