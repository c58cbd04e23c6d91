"""One of the two servers: signs raw requests, and reads answers into a form that both share."""

from __future__ import annotations

import re
from base64 import b64encode
from dataclasses import dataclass, field
from hashlib import md5, sha256
from http.client import HTTPConnection
from urllib.parse import quote, urlsplit
from xml.etree.ElementTree import Element, fromstring

from botocore.auth import S3SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials
from tests.files.objects.servers import KEY, SECRET

ALIAS = re.compile(r"@[a-z]+\d+@")
"""Stands for a value that each server chooses for itself."""
CHOSEN = {
    **dict.fromkeys(("x-amz-version-id", "x-amz-copy-source-version-id"), "version"),
    **dict.fromkeys(("VersionId", "DeleteMarkerVersionId"), "version"),
    "UploadId": "upload",
}
TOKENS = {"NextContinuationToken": "continuation-token", "NextVersionIdMarker": "version-id-marker"}
"""What a client only sends back, and the parameter for that."""
TIMES = {
    "last-modified": r"\w{3}, \d\d \w{3} \d{4} \d\d:\d\d:\d\d GMT",
    **dict.fromkeys(("LastModified", "Initiated", "CreationDate"), r"[-\d]{10}T[:\d]{8}\.\d{3}Z"),
}
OF_THE_SERVER = re.compile(
    "date|server|connection|vary|strict-transport-security|x-content-type-options|x-xss-protection"
    "|x-ratelimit-.*|x-amz-request-id|x-amz-id-2|x-minio-.*"
)
"""Headers that say nothing about buckets and objects."""


@dataclass
class Request:
    method: str
    bucket: str
    key: str = ""
    query: dict[str, str] = field(default_factory=dict)
    headers: dict[str, str] = field(default_factory=dict)
    body: bytes = b""
    current: list[str] | None = None
    """For a listing: the keys of all current objects in MinIO."""

    @property
    def name(self) -> str:
        """The operation, as in `GET object tagging`."""
        words = [each for each, value in self.query.items() if not value and each in SUBRESOURCES]
        words += [each for each in ("list-type", "uploadId") if each in self.query]
        words += ["copy"] * ("x-amz-copy-source" in self.headers)
        return " ".join(
            (self.method, "object" if self.key else "bucket" if self.bucket else "/", *words)
        )

    def __str__(self) -> str:
        return f"{self.method} {self.key!r} {self.query} {self.headers} {self.body[:400]!r}"


SUBRESOURCES = {
    *("versions", "versioning", "uploads", "delete", "tagging", "location", "attributes"),
    *("object-lock", "retention", "legal-hold"),
}


@dataclass
class Node:
    """An element of a document."""

    tag: str
    text: str = ""
    children: list[Node] = field(default_factory=list)

    def all(self, *tags: str) -> list[Node]:
        return [each for each in self.children if each.tag in tags]

    def get(self, tag: str) -> str:
        return next((each.text for each in self.all(tag)), "")

    def drop(self, *tags: str) -> None:
        """Remove these elements at any depth."""
        self.children = [each for each in self.children if each.tag not in tags]
        for each in self.children:
            each.drop(*tags)

    def lines(self, above: str = "") -> list[str]:
        path = f"{above}/{self.tag}"
        inner = [line for each in self.children for line in each.lines(path)]
        return [f"{path} = {self.text}", *inner]


@dataclass
class Answer:
    status: int
    headers: dict[str, str]
    document: Node = field(default_factory=lambda: Node(""))
    digest: str = ""
    """That of the body, if this is an object."""

    @property
    def code(self) -> str:
        return self.document.get("Code") if self.status >= 300 else ""

    def lines(self) -> list[str]:
        headers = [f"{name} = {value}" for name, value in sorted(self.headers.items())]
        return [
            f"status = {self.status} {self.code}",
            *self.document.lines(),
            *headers,
            self.digest,
        ]


class Side:
    def __init__(self, address: str) -> None:
        self.address = address
        self._connection = HTTPConnection(urlsplit(address).netloc, timeout=60)
        self.chosen: dict[str, str] = {}
        """What the aliases stand for on this server."""

    def close(self) -> None:
        self._connection.close()

    def ask(self, request: Request) -> Answer:
        body = request.body
        if body.startswith(b"<"):
            body = self.real(body.decode()).encode()
        query = "&".join(
            f"{name}={quote(self.real(value), safe='')}" for name, value in request.query.items()
        )
        target = f"/{request.bucket}" + (f"/{quote(request.key)}" if request.key else "")
        target += f"?{query}" if query else ""
        headers = {name: self.real(value) for name, value in request.headers.items()}
        if body:
            headers.setdefault("content-md5", b64encode(md5(body).digest()).decode())
        signed = AWSRequest(request.method, self.address + target, headers, body)
        S3SigV4Auth(Credentials(KEY, SECRET), "s3", "us-east-1").add_auth(signed)
        self._connection.request(request.method, target, body, dict(signed.headers.items()))
        response = self._connection.getresponse()
        content = response.read()
        if response.status >= 400:
            self._connection.close()  # a server may not have read the body
        said = {name.lower(): value for name, value in response.getheaders()}
        said = {name: value for name, value in said.items() if not OF_THE_SERVER.fullmatch(name)}
        answer = Answer(response.status, said)
        if request.name in ("GET object", "HEAD object") and response.status < 300:
            answer.digest = sha256(content).hexdigest()
        else:
            said.pop("content-length", None)
            if content:
                answer.document = _node_of(fromstring(content))
            else:
                said.pop("content-type", None)
        return answer

    def real(self, text: str) -> str:
        return ALIAS.sub(lambda found: self.chosen[found[0]], text)

    def alias(self, value: str) -> str | None:
        ids = (name for name in self.chosen if not name.startswith("@token"))
        return next((name for name in ids if self.chosen[name] == value), None)


def _node_of(element: Element) -> Node:
    return Node(element.tag.rpartition("}")[2], element.text or "", list(map(_node_of, element)))
