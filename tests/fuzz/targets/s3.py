"""The bodies of S3's requests: chunks with trailers, forms with their policies, and documents."""

from __future__ import annotations

import asyncio
import json
import zlib
from base64 import b64encode
from collections.abc import Awaitable, Callable, Iterator
from contextlib import suppress
from datetime import UTC, datetime
from types import SimpleNamespace
from typing import Any, Final

from aiohttp import StreamReader
from aiohttp.base_protocol import BaseProtocol
from multidict import CIMultiDict, CIMultiDictProxy
from tests.fuzz.target import SEPARATOR, Target, accepted, however_cut, pieces_of, run

from quorate.gateways.s3 import acls, body, cors, lifecycle, locking, locks
from quorate.gateways.s3.documents import NOT_IN_XML, read_document, write_document
from quorate.gateways.s3.errors import S3Error
from quorate.gateways.s3.form_data import FormData
from quorate.gateways.s3.forms import Form, read_form
from quorate.gateways.s3.object_metadata import pack_tags, read_tags
from quorate.gateways.s3.signatures import ALGORITHM, UNSIGNED, Signature, SigningKey

TARGET: Final = Target("quorate.gateways.s3", "email.message", "email.utils")
REFUSALS: Final = (S3Error, UnicodeError)
"""The gateway answers both as the client's mistake."""
NOW: Final = datetime(2030, 1, 1, tzinfo=UTC)
SCOPE: Final = "20300101/region/s3/aws4_request"
FORM_TYPE: Final = "multipart/form-data; boundary=cut"


class _AnySignature(SigningKey):
    """Checks each signature and then accepts it, since the fuzzer can't sign."""

    def _check(self, text: str, value: str) -> None:
        with suppress(S3Error):
            super()._check(text, value)


class _Connection(BaseProtocol):
    connected = True

    def pause_reading(self, *_: object, **__: object) -> None:
        pass

    resume_reading = pause_reading


def _receive(read: Callable[[Any], Awaitable[Any]], headers: dict, pieces: list[bytes]) -> Any:
    """Let a body arrive piece by piece, while `read` has its request."""

    async def main() -> Any:
        loop = asyncio.get_running_loop()
        content = StreamReader(_Connection(loop), 2**16, loop=loop)
        for number, piece in enumerate(pieces):
            loop.call_later(number / 1000, content.feed_data, piece)
        loop.call_later(len(pieces) / 1000, content.feed_eof)
        given = CIMultiDictProxy(CIMultiDict(headers))
        return await read(SimpleNamespace(headers=given, content=content))

    return run(main())


def _unchunked(kind: str, pieces: list[bytes]) -> bytes:
    seal = _AnySignature(Signature("key", SCOPE, (), "0", "20300101T000000Z", kind, None), "secret")

    async def read(request: Any) -> bytes:
        return await body.Body(request, request.headers, kind, seal).read()

    return _receive(read, {"x-amz-trailer": "x-amz-checksum-crc32"}, pieces)


def _chunked(content: bytes) -> bytes:
    chunks = (b"%x;chunk-signature=0\r\n%s\r\n" % (len(each), each) for each in pieces_of(content))
    checksum = b"x-amz-checksum-crc32:" + b64encode(zlib.crc32(content).to_bytes(4))
    end = b"0;chunk-signature=0\r\n%s\r\nx-amz-trailer-signature:0\r\n\r\n" % checksum
    return b"".join(chunks) + end


@TARGET.parser(lambda: [bytes([n]) + _chunked(b"hello, world" * 3) for n in range(3)], *REFUSALS)
def chunks(data: bytes) -> None:
    """The first byte chooses how the body is signed."""
    kind = body.KINDS[int.from_bytes(data[:1]) % len(body.KINDS)]
    content = however_cut(lambda pieces: _unchunked(kind, pieces), data[1:], *REFUSALS)
    with accepted(*REFUSALS):
        assert _unchunked(kind, [_chunked(content)]) == content


def _policy(*conditions: object) -> bytes:
    always = {"bucket": "b"}, ["starts-with", "$key", ""], ["content-length-range", 1, 100]
    policy = {"expiration": "2031-01-01T00:00:00Z", "conditions": [*always, *conditions]}
    return json.dumps(policy).encode()


def _forms() -> Iterator[bytes]:
    tagging = write_document("Tagging", {"TagSet": {"Tag": {"Key": "k", "Value": "v"}}}).decode()
    signed = {
        "x-amz-algorithm": ALGORITHM,
        "x-amz-credential": f"key/{SCOPE}",
        "x-amz-date": "20300101T000000Z",
        "x-amz-signature": "0",
    }
    signed["policy"] = b64encode(_policy(*({name: signed[name]} for name in signed))).decode()
    names = 'filename="a/b.txt"', "filename*=utf-8''%C3%A9", "filename*0*=utf-8''a; filename*1=b"
    fields = {"acl": "private", "tagging": tagging}, {"content-type": "text/plain"}, signed
    for name, more in zip(names, fields, strict=True):
        parts = [
            f'name="{field}"\r\n\r\n{value}'
            for field, value in {"key": "${filename}", **more}.items()
        ]
        parts.append(f"name=file; {name}\r\nContent-Type: text/plain\r\n\r\nhello")
        text = "".join(f"--cut\r\nContent-Disposition: form-data; {each}\r\n" for each in parts)
        yield FORM_TYPE.encode() + SEPARATOR + f"{text}--cut--\r\n".encode()


@TARGET.parser(_forms, *REFUSALS)
def form(data: bytes) -> None:
    """The first part is the Content-Type."""

    async def read(request: Any) -> object:
        found = await read_form(request)
        found.check("b", None, NOW)
        return found.fields, await body.Body(
            request, found.headers, UNSIGNED, None, found.file
        ).read()

    kind, _, content = data.partition(SEPARATOR)
    headers = {"Content-Type": kind.decode(errors="surrogateescape")}
    however_cut(lambda pieces: _receive(read, headers, pieces), content, *REFUSALS)


@TARGET.parser(lambda: [b"; boundary=\"a;b\"; a*=utf-8''%41; b*0*=''a; b*1=b"], *REFUSALS)
def parameters(data: bytes) -> None:
    """Those of a form's type are read like those of its fields, and much sooner."""
    FormData("multipart/form-data" + data.decode(errors="surrogateescape"), None)


@TARGET.parser(lambda: [_policy(["eq", "$Content-Type", ""])], *REFUSALS)
def form_policy(data: bytes) -> None:
    signed = {"awsaccesskeyid": "key", "signature": "0", "policy": b64encode(data).decode()}
    Form({"key": "k", **signed}, FormData(FORM_TYPE, None)).check("b", None, NOW)


DOCUMENTS: Final = {
    "Tagging": lambda root: pack_tags(read_tags(root)),
    "CORSConfiguration": cors.pack_rules,
    "LifecycleConfiguration": lifecycle.pack_rules,
    "ObjectLockConfiguration": locks.read_configuration,
    "AccessControlPolicy": lambda root: acls.read_grants(root, "o"),
}


def _documents() -> Iterator[bytes]:
    tag = {"Key": "k\r", "Value": "<é>"}
    rules = [
        {
            "ID": "one",
            "Status": "Enabled",
            "Filter": {"And": {"Prefix": "a/", "Tag": tag, "ObjectSizeGreaterThan": 5}},
            "Expiration": {"Date": "2031-01-01T00:00:00Z"},
            "NoncurrentVersionExpiration": {"NoncurrentDays": 2, "NewerNoncurrentVersions": 1},
        },
        {
            "Status": "Disabled",
            "Prefix": "b/",
            "Expiration": {"Days": 3},
            "AbortIncompleteMultipartUpload": {"DaysAfterInitiation": 1},
        },
    ]
    origins = {"AllowedOrigin": "*", "AllowedMethod": ["GET", "PUT"], "MaxAgeSeconds": 5}
    retention = {"DefaultRetention": {"Mode": "GOVERNANCE", "Days": 1}}
    grant = {"Grantee": {"ID": "o"}, "Permission": "FULL_CONTROL"}
    contents = (
        {"TagSet": {"Tag": {"Key": "k", "Value": "é"}}},
        {"CORSRule": origins},
        {"Rule": rules},
        {"ObjectLockEnabled": "Enabled", "Rule": retention},
        {"Owner": {"ID": "o"}, "AccessControlList": {"Grant": grant}},
    )
    yield from map(write_document, DOCUMENTS, contents, strict=False)


@TARGET.parser(_documents, *REFUSALS)
def document(data: bytes) -> None:
    root = read_document(data, *DOCUMENTS)
    DOCUMENTS[root.tag](root)


def _retentions() -> list[bytes]:
    until = "2031-01-01T00:00:00.000+01:00"
    return [write_document("Retention", {"Mode": "COMPLIANCE", "RetainUntilDate": until})]


@TARGET.parser(_retentions, *REFUSALS)
def retention(data: bytes) -> None:
    locks.retention_of(locking._read_retention(data), int(NOW.timestamp() * 1000))


@TARGET.parser(lambda: ["a&b\r\n<é>\x01&#1;".encode()])
def text_in_a_document(data: bytes) -> None:
    text = data.decode(errors="replace")
    found = read_document(write_document("Key", text), "Key").text
    assert (found or "") == NOT_IN_XML.sub("\ufffd", text)
