"""A client for each port, which sends one request of any kind about the data `SECRET`.

The kinds come from the tables by which the node dispatches them.
"""

from __future__ import annotations

import http.client
import json
import os
import socket
from contextlib import closing
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, ClassVar, NamedTuple, get_args

import aiohttp
import grpc
import msgspec
from botocore.auth import S3SigV4Auth, S3SigV4PostAuth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials as AwsCredentials
from msgspec import inspect
from tests.codecs.kafka.other_codec import class_of
from tests.gateways.kafka.wire import Wire, batch
from tests.gateways.zookeeper import raw_client
from tests.gateways.zookeeper.raw_client import Op
from tests.security.guarded_node import SECRET, GuardedNode, Who
from tests.waiting import PATIENCE_SECONDS

from quorate.codecs.etcd.services import RPCS
from quorate.codecs.kafka.error_codes import ErrorCode
from quorate.codecs.kafka.requests import APIS
from quorate.dht.keys import PLAIN, map_prefix
from quorate.gateways.console import page
from quorate.gateways.libsql import requests as hrana
from quorate.gateways.s3 import operations
from quorate.gateways.zookeeper import reads, writes
from quorate.kv import commands, requests
from quorate.kv.passwords import prove, secret_of
from quorate.node import wire
from quorate.node.monitoring.http_pages import _Pages
from quorate.runtime.transport.connection import FrameReader, encode_frame
from quorate.runtime.transport.handshake import MAGIC, PROTOCOL_VERSION, Hello, encode_hello

SERVED, DENIED, NO_LOGIN, CLOSED = "served", "denied", "no login", "closed"


class Answer(NamedTuple):
    """`SERVED` includes all errors that are not about the login or permissions."""

    verdict: str
    shown: str = ""


def example(kind: Any, /, **given: Any) -> Any:
    """Return a value of a type in which all names are `SECRET`. `given` has fields by name."""

    def of(info: inspect.Type) -> Any:  # noqa: PLR0911  one for each kind of type
        match info:
            case inspect.StructType():
                fields = [each for each in info.fields if each.required or each.name in given]
                values = {e.name: given[e.name] if e.name in given else of(e.type) for e in fields}
                return info.cls(**values)
            case inspect.UnionType():
                return of(info.types[0])
            case inspect.Metadata():
                return of(info.type)
            case inspect.ListType() | inspect.VarTupleType():
                return [of(info.item_type)]
            case inspect.TupleType():
                return tuple(map(of, info.item_types))
            case inspect.EnumType():
                return next(iter(info.cls))
            case inspect.LiteralType():
                return info.values[0]
        simple = {inspect.StrType: SECRET, inspect.IntType: 1, inspect.FloatType: 1.0}
        simple |= {inspect.BoolType: True, inspect.DictType: {}, inspect.NoneType: None}
        return simple.get(type(info), given.get("any_bytes", SECRET.encode()))

    return of(inspect.type_info(kind))


class Port:
    """One connection, on which the client has logged in if it can."""

    logins: ClassVar[tuple[str, ...]] = ()
    """What its clients can log in with."""
    kinds: ClassVar[dict[str, Any]]

    def __init__(self, node: GuardedNode, who: Who) -> None:
        self.node, self.who = node, who
        self._connect()
        try:
            self._log_in(who)
        except BaseException:
            self.close()
            raise

    def _connect(self) -> None:
        raise NotImplementedError

    def _log_in(self, who: Who) -> None:
        """On many ports, each request has the login."""

    def ask(self, kind: str) -> Answer:
        try:
            return self._ask(kind)
        except (OSError, EOFError, http.client.HTTPException, aiohttp.ClientError) as error:
            if isinstance(error, TimeoutError):
                raise
            return Answer(CLOSED)

    def _ask(self, kind: str) -> Answer:
        raise NotImplementedError

    def close(self) -> None:
        raise NotImplementedError

    def _socket(self, port: str) -> socket.socket:
        host, number = self.node.at[port].split(":")
        plain = socket.create_connection((host, int(number)), PATIENCE_SECONDS)
        plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        return self.who.context().wrap_socket(plain, server_hostname=host)


class Native(Port):
    logins = ("password", "token", "certificate")
    kinds: ClassVar = {
        (
            "streams."
            if each.__module__.startswith("quorate.streams") and each.__name__ == "Write"
            else ""
        )
        + each.__name__: each
        for each in (*get_args(wire._REQUEST), *get_args(commands.Command))
    }

    def _connect(self) -> None:
        self._connection, self._reader, self._frames = (
            self._socket("listen"),
            FrameReader(2**26),
            [],
        )
        self._connection.sendall(MAGIC + encode_frame(encode_hello(Hello(PROTOCOL_VERSION))))
        self._frame()

    def _log_in(self, who: Who) -> None:
        if who.password:
            _, _, salt, cost, nonce = self._exchange(requests.AskChallenge(1, who.user))
            proof = prove(secret_of(who.password, salt, cost), nonce)
            self._exchange(requests.LogIn(1, who.user, proof))
        elif who.token:
            self._exchange(requests.ShowToken(1, who.token))
        if who.user:
            assert self._ask("AskAlarms").verdict == SERVED

    def _ask(self, kind: str) -> Answer:
        of_maps = self.kinds[kind].__module__.startswith("quorate.dht")
        given: dict[str, Any] = {"lease": self.node.lease, "leases": [self.node.lease]}
        given["any_bytes"] = map_prefix(SECRET, PLAIN) if of_maps else SECRET.encode()
        given |= {"only": given["any_bytes"], "path": f"/{SECRET}", "session": 0}
        given |= {"names": [SECRET], "name": "1" if kind == "RecoverShard" else SECRET}
        given |= {"ticket": os.urandom(16)}
        given |= {"request": requests.encode(requests.AskStatus(1))} if kind == "Recall" else {}
        if kind in ("ExpireLeases", "CheckpointLeases"):
            del given["leases"]
        elif kind in ("RevokeLease", "GrantLease"):
            given |= {"id": self.node.lease, "ttl_ms": 1000}
        elif kind == "DeleteRange":
            given["end"] = b""
        elif kind == "Commit":
            given |= {"when": [], "then": [commands.Put(SECRET.encode(), b"")]}
        request = example(self.kinds["Put" if kind == "Write" else kind], **given)
        if isinstance(request, commands.Command):
            request = requests.Write(1, 0, 0, 0, 0, commands.encode_commands([request]))
        if kind == "CloseWatch":  # it has no answer
            self._connection.sendall(encode_frame(requests.encode(request)))
            request = requests.AskStatus(1)
        tag, _, *fields = self._exchange(request)
        refusal = fields[0] if tag == requests.Failed.__struct_config__.tag else None
        if isinstance(request, requests.Write | requests.ReadAll) and refusal is None:
            (first,) = msgspec.msgpack.decode(fields[0]) if kind != "ReadAll" else fields[0]
            refusal = first if isinstance(first, list) and first[0] == 50 else None
        if refusal is None:
            is_left_out = kind == "DescribeTopics" and fields[:2] == [[], [SECRET]]
            return Answer(DENIED) if is_left_out else Answer(SERVED, repr(fields))
        code = commands.RefusalCode(refusal[1])
        if code is code.UNAUTHENTICATED and kind not in ("LogIn", "ShowToken"):
            return Answer(NO_LOGIN)
        is_for_nodes = refusal[2].startswith("only nodes")
        return Answer(DENIED if code is code.PERMISSION_DENIED or is_for_nodes else SERVED)

    def _exchange(self, request: Any) -> list[Any]:
        self._connection.sendall(encode_frame(requests.encode(request)))
        while (answer := msgspec.msgpack.decode(self._frame()))[1] != 1:
            pass
        return answer

    def _frame(self) -> bytes:
        while not self._frames:
            if not (data := self._connection.recv(65536)):
                raise EOFError
            self._frames += self._reader.feed(data)
        return self._frames.pop(0)

    def close(self) -> None:
        self._connection.close()


class Etcd(Port):
    logins = ("password", "token", "certificate")
    kinds: ClassVar = {path.rpartition(".")[2]: rpc for path, rpc in RPCS.items()}

    def _connect(self) -> None:
        files = (
            Path(each).read_bytes()
            for each in (self.who.tls.authority, self.who.tls.key, self.who.tls.certificate)
        )
        options = [("grpc.use_local_subchannel_pool", 1), ("grpc.enable_http_proxy", 0)]
        secure = grpc.ssl_channel_credentials(*files)
        self._channel = grpc.secure_channel(self.node.at["etcd"], secure, options)

    def _log_in(self, who: Who) -> None:
        self._token = who.token
        if who.password:
            self._token = self.call("Auth/Authenticate", name=who.user, password=who.password).token
        self.call("Cluster/MemberList" if who.user else "Auth/AuthStatus")

    def call(self, kind: str, **fields: Any) -> Any:
        rpc = self.kinds[kind]
        call = self._channel.stream_stream(
            rpc.path, rpc.request.SerializeToString, rpc.response.FromString
        )
        metadata = [("token", self._token)] if self._token else []
        answers = call(iter([rpc.request(**fields)]), PATIENCE_SECONDS, metadata)
        try:
            return next(answers)
        finally:
            answers.cancel()

    def _ask(self, kind: str) -> Answer:
        key, lease = SECRET.encode(), self.node.lease
        known = {
            "key": key,
            "name": key if kind.startswith(("Lock", "Election")) else SECRET,
            **dict.fromkeys(("user", "role", "password"), SECRET),
            **dict.fromkeys(("ID", "lease", "targetID"), lease),
            "success": [{"request_range": {"key": key}}],
            "create_request": {"key": key},
            "leader": {"name": key, "key": key + b"/1", "rev": 1, "lease": lease},
            "perm": {"key": key},
            "peerURLs": ["https://127.0.0.1:1"],
            "keys": True,
            "revision": 1,
        }
        if kind == "Maintenance/Alarm":
            known |= {"action": 1, "alarm": 1, "memberID": 1}
        fields = self.kinds[kind].request.DESCRIPTOR.fields_by_name
        try:
            answer = self.call(kind, **{name: known[name] for name in fields if name in known})
            refusal = getattr(answer, "cancel_reason", "")
        except grpc.RpcError as error:
            if error.code() is grpc.StatusCode.UNAVAILABLE and "etcdserver" not in error.details():
                return Answer(CLOSED)
            answer, refusal = "", error.details()
        if "invalid auth token" in refusal or "user name is empty" in refusal:
            return Answer(NO_LOGIN)
        return Answer(DENIED) if "permission denied" in refusal else Answer(SERVED, str(answer))

    def close(self) -> None:
        self._channel.close()


class Kafka(Port):
    logins = ("password", "token", "access key", "certificate")
    kinds: ClassVar = {e.read.__qualname__.partition("Request")[0]: e for e in APIS.values()}

    def _connect(self) -> None:
        self.wire = Wire(self.node.at["kafka"], self.who.context())

    def _log_in(self, who: Who) -> None:
        if who.password:
            assert self.wire.log_in("PLAIN", f"\0{who.user}\0{who.password}") == 0
        elif who.bearer:
            assert self.wire.log_in("OAUTHBEARER", f"n,,\x01auth=Bearer {who.bearer}\x01\x01") == 0
        self.wire.ask("ApiVersions")

    def _ask(self, kind: str) -> Answer:
        # The first versions have names for topics, and single values for groups.
        version = {"Produce": 3, "Metadata": 1}.get(kind, self.kinds[kind].first)
        shown = repr(
            self.wire.ask(kind, version, **self._fields(class_of(f"{kind}Request"), version))
        )
        denials = (each for each in ErrorCode if each.name.endswith("AUTHORIZATION_FAILED"))
        is_denied = any(f"error_code={each.value}" in shown for each in denials)
        return Answer(DENIED) if is_denied else Answer(SERVED, shown)

    def _fields(self, kind: Any, version: int) -> dict[str, Any]:
        known = {"acks": 1, "records": batch(b"a"), "resource_type": 2, "key_type": 0}
        known["state_filters"] = []
        known |= dict.fromkeys(("session_timeout_ms", "transaction_timeout_ms"), 60_000)
        fields: dict[str, Any] = {}
        for name, field in kind.fields.items():
            if not field.for_version_q(version):
                continue
            if field.is_struct_array():
                value = [self._fields(field.data_class, version)]
            else:
                simple = {"string": SECRET, "[]string": [SECRET], "[]int32": [0]}
                value = known.get(name, simple.get(field._type_str))
            if value is not None:
                fields[name.replace("v3_and_below_", "")] = value
        return fields

    def close(self) -> None:
        self.wire.__exit__()


class Http(Port):
    port = "http"

    def _connect(self) -> None:
        self._connection = http.client.HTTPConnection(self.node.at[self.port])
        self._connection.sock = self._socket(self.port)
        self._connection.auto_open = False

    def send(self, method: str, path: str, body: bytes = b"", **headers: str) -> tuple[int, str]:
        self._connection.request(method, path, body, headers)
        with closing(self._connection.getresponse()) as response:
            return response.status, response.read().decode()

    def close(self) -> None:
        self._connection.close()


class Monitoring(Http):
    kinds: ClassVar = {e.path: e for e in _Pages(None, None, {}).routes() if e.method == "GET"}

    def _ask(self, kind: str) -> Answer:
        return Answer(SERVED, self.send("GET", kind)[1])


class S3(Http):
    port = "s3"
    logins = ("access key",)
    kinds: ClassVar = {
        name.replace(name.split()[0], f"{name.split()[0]} {path}", 1): operation
        for path, table in (
            ("/", operations._SERVICE),
            ("/b", operations._BUCKET),
            ("/b/k", operations._OBJECT),
        )
        for name, operation in table.items()
    }

    def _ask(self, kind: str) -> Answer:
        method, path, *naming = kind.split()
        path = path.replace("b", SECRET).replace("k", SECRET)
        headers = {name: f"/{SECRET}/{SECRET}" for name in naming if name.startswith("x-amz")}
        values = {"list-type": "2", "uploadId": "0" * 32}
        query = [f"{name}={values.get(name, '')}" for name in naming if name not in headers]
        query += ["partNumber=1"] if method == "PUT" and "uploadId" in naming else []
        bodies = {
            "POST /b delete": f"<Delete><Object><Key>{SECRET}</Key></Object></Delete>",
            "PUT /b/k tagging": "<Tagging><TagSet/></Tagging>",
            "PUT /b/k legal-hold": "<LegalHold><Status>OFF</Status></LegalHold>",
            "PUT /b/k retention": "<Retention/>",
        }
        body = bodies.get(kind, "").encode()
        if kind == "POST /b":
            headers, body = self._form()
        status, text = self.signed(method, f"{path}?{'&'.join(query)}".rstrip("?"), body, headers)
        if status != 403:
            return Answer(SERVED, text)
        # An answer to HEAD has no text, so only the audit log tells the two apart.
        is_unknown = self.who.key is None or self.node.audit.lines[-1]["event"] == "login failed"
        return Answer(NO_LOGIN if is_unknown else DENIED)

    def signed(
        self, method: str, path: str, body: bytes = b"", headers: Any = None
    ) -> tuple[int, str]:
        request = AWSRequest(method, f"https://{self.node.at['s3']}{path}", headers, body)
        if (key := self.who.key) and "Content-Type" not in request.headers:
            S3SigV4Auth(AwsCredentials(key.id, key.secret), "s3", "us-east-1").add_auth(request)
        return self.send(method, path, body, **request.headers)

    def _form(self) -> tuple[dict[str, str], bytes]:
        request, ends = AWSRequest("POST", "https://s3/"), datetime.now(UTC).year + 1
        request.context["s3-presign-post-fields"] = fields = {"key": SECRET}
        request.context["s3-presign-post-policy"] = {
            "expiration": f"{ends}-12-31T00:00:00Z",
            "conditions": [{"bucket": SECRET}, {"key": SECRET}],
        }
        if key := self.who.key:
            S3SigV4PostAuth(AwsCredentials(key.id, key.secret), "s3", "us-east-1").add_auth(request)
        parts = (
            f'--b\r\nContent-Disposition: form-data; name="{name}"\r\n\r\n{value}\r\n'
            for name, value in (fields | {"file": "a"}).items()
        )
        return {
            "Content-Type": "multipart/form-data; boundary=b"
        }, f"{''.join(parts)}--b--".encode()


def hrana_request(kind: str) -> dict[str, Any]:
    statement = {"sql": f"SELECT * FROM {SECRET}"}
    steps = {"batch": {"steps": [{"stmt": statement}]}}
    fields = {"execute": {"stmt": statement}, "batch": steps, "open_cursor": steps}
    fields |= dict.fromkeys(("sequence", "describe", "store_sql"), statement)
    ids = {"sql_id": 1} if kind.endswith("_sql") else {"cursor_id": 1, "max_count": 1}
    return {"type": kind, "stream_id": 1 + (kind == "open_stream"), **ids, **fields.get(kind, {})}


def hrana_answer(text: str) -> Answer:
    if "UNAUTHORIZED" in text:
        return Answer(NO_LOGIN)
    return Answer(DENIED) if "PERMISSION_DENIED" in text else Answer(SERVED, text)


class LibsqlOverHttp(Http):
    logins = ("token", "access key")
    kinds: ClassVar = {e.__struct_config__.tag: e for e in get_args(hrana.PipelineRequest)} | {
        "cursor": None
    }

    def _ask(self, kind: str) -> Answer:
        path, body = "pipeline", {"requests": [hrana_request(kind)]}
        if kind == "cursor":
            path, body = "cursor", hrana_request("batch")
        login = {"Authorization": f"Bearer {self.who.bearer}"}
        _, text = self.send("POST", f"/db/{SECRET}/v3/{path}", json.dumps(body).encode(), **login)
        return hrana_answer(text)


class WebSocket(Port):
    path: ClassVar[str]

    def _connect(self) -> None:

        async def connect() -> None:
            self._session = aiohttp.ClientSession()
            url = f"https://{self.node.at['http']}{self.path}"
            self._web_socket = await self._session.ws_connect(url, ssl=self.who.context())

        self.node.run(connect())

    def exchange(self, message: dict[str, Any]) -> dict[str, Any]:
        async def exchange() -> dict[str, Any]:
            await self._web_socket.send_json(message)
            async for received in self._web_socket:
                if received.type is aiohttp.WSMsgType.TEXT and "push" not in received.json():
                    return received.json()
            raise EOFError

        return self.node.run(exchange())

    def close(self) -> None:
        self.node.run(self._session.close())


class Libsql(WebSocket):
    path = f"/db/{SECRET}/"
    logins = ("token", "access key")
    kinds: ClassVar = {each.__struct_config__.tag: each for each in get_args(hrana.SocketRequest)}

    def _log_in(self, who: Who) -> None:
        self.exchange({"type": "hello", "jwt": who.bearer})
        if who.user:
            opening = {"type": "open_stream", "stream_id": 1}
            self.exchange({"type": "request", "request_id": 1, "request": opening})

    def _ask(self, kind: str) -> Answer:
        answer = self.exchange({"type": "request", "request_id": 2, "request": hrana_request(kind)})
        if kind == "open_cursor" and answer["type"] == "response_ok":
            return self._ask("fetch_cursor")
        return hrana_answer(json.dumps(answer))


class Console(WebSocket):
    path = "/console/socket"
    logins = ("password",)
    kinds: ClassVar = {each.__name__: each for each in get_args(page.Request)}

    def _log_in(self, who: Who) -> None:
        if who.password:
            assert "result" in self.call("LogIn", user=who.user, password=who.password)

    def call(self, kind: str, /, **fields: Any) -> dict[str, Any]:
        return self.exchange({"id": 1, "request": {"call": kind, **fields}})

    def _ask(self, kind: str) -> Answer:
        given = {"path": f"/{SECRET}/{SECRET}", "target": "/other", "password": SECRET}
        given |= {"kind": "plain"} if kind == "DropMap" else {}
        given |= (
            {"action": "retry", "id": "0" * 32, "element": "0" * 16} if "Decide" in kind else {}
        )
        given |= {"id": f"{SECRET}-{'0' * 26}"} if kind.endswith("Task") else {}
        answer = self.call(kind, **msgspec.to_builtins(example(self.kinds[kind], **given)))
        assert answer.get("kind") != "page", answer
        if kind == "OpenTransfer" and "result" in answer:
            with closing(Http(self.node, self.who)) as browser:
                status, text = browser.send("GET", answer["result"])
            return Answer(DENIED) if "allows" in text and status == 409 else Answer(SERVED, text)
        verdicts = {"Unauthenticated": NO_LOGIN, "PermissionDenied": DENIED}
        verdict = SERVED if kind == "LogIn" else verdicts.get(answer.get("kind"), SERVED)
        return Answer(verdict, json.dumps(answer.get("result")))


class ZooKeeper(Port):
    kinds: ClassVar = {Op(e).name: Op(e) for e in (*reads.HANDLERS, *writes.STEPS)} | {
        each.name: each for each in (Op.MULTI, Op.SYNC, Op.AUTH, Op.CLOSE)
    }

    def _connect(self) -> None:
        session = raw_client.Session(40_000)
        self._connection = raw_client.Connection(
            self.node.at["zookeeper"], session, tls=self.who.context()
        )
        for path in (f"/{SECRET}", f"/{SECRET}/{SECRET}"):
            self._connection.call(Op.CREATE, path, b"", raw_client.OPEN, 0)
        for path in (f"/{SECRET}/{SECRET}", f"/{SECRET}"):
            self._connection.call(Op.SET_ACL, path, [(31, "ip", "10.0.0.1")], -1)

    def _ask(self, kind: str) -> Answer:
        op, path = self.kinds[kind], f"/{SECRET}/{SECRET}"
        step = (Op.GET_DATA, path, False) if op is Op.MULTI_READ else (Op.DELETE, path, -1)
        known = {"path": path, "buffer": b"a:b", "acl": raw_client.OPEN, "bool": False, "long": 1}
        known |= {"string": "digest", "paths": [], "steps": [step]}
        known["int"] = {Op.CREATE_CONTAINER: 4, Op.CREATE_TTL: 5, Op.CHECK_WATCHES: 1}.get(op, 0)
        reply = self._connection.call(op, *map(known.get, raw_client.FIELDS[op][0].split()))
        errors = [each.error for each in reply.fields[0]] if "MULTI" in kind else [reply.error]
        return Answer(DENIED if raw_client.NO_AUTH in errors else SERVED, repr(reply.fields[1:]))

    def close(self) -> None:
        self._connection.close()


PORTS: dict[str, type[Port]] = {
    "listen": Native,
    "etcd": Etcd,
    "kafka": Kafka,
    "s3": S3,
    "libsql": Libsql,
    "libsql over http": LibsqlOverHttp,
    "console": Console,
    "monitoring": Monitoring,
    "zookeeper": ZooKeeper,
}
