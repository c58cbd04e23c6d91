"""Whatever a client sends, the gateway tells it what is wrong, and does not fail itself."""

from __future__ import annotations

from http.client import HTTPConnection
from typing import Any
from urllib.parse import urlsplit

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st
from tests.examples import share_of

pytestmark = pytest.mark.slow

KEYS = ("there", "there", "new", "there/below", "x/", "a//b", "..", "%00", "%ff", "%", "\xfc")
REQUESTS = (
    *("GET /", "GET /{b}", "HEAD /{b}", "GET /{b}?list-type=2", "GET /{b}?uploads", "PUT /.a/a"),
    *("POST /{b}?delete", "GET /{b}/{k}", "HEAD /{b}/{k}", "PUT /{b}/{k}", "DELETE /{b}/{k}"),
    *("GET /{b}/{k}?tagging", "PUT /{b}/{k}?tagging", "POST /{b}/{k}?uploads", "OPTIONS /{b}/{k}"),
    *("PUT /{b}/{k}?uploadId={u}&partNumber=1", "GET /{b}/there?uploadId={u}"),
    *("POST /{b}/there?uploadId={u}", "PUT /{b}/there?uploadId={u}&partNumber=1", "PUT /{b}?acl"),
    *("PUT /{b}?policy", "PUT /{b}?cors", "PUT /{b}?lifecycle", "PUT /{b}?tagging", "POST /{b}"),
    *("GET /{b}/{k}?attributes", "PUT /{b}/{k}?acl", "GET /{b}?versions", "GET /{b}?lifecycle"),
)
"""A method and an address, with a bucket, a key and an upload."""
PARAMETERS = (
    *("prefix", "delimiter", "max-keys", "marker", "start-after", "encoding-type", "max-uploads"),
    *("continuation-token", "key-marker", "part-number-marker", "response-content-type"),
    *("X-Amz-Algorithm", "X-Amz-Date", "X-Amz-Credential", "X-Amz-Signature", "X-Amz-Expires"),
    *("X-Amz-SignedHeaders", "AWSAccessKeyId", "Signature", "Expires"),
    *("partNumber", "versionId", "version-id-marker"),
)
HEADERS = (
    *("Authorization", "Range", "If-Match", "If-None-Match", "If-Modified-Since", "Content-MD5"),
    *("x-amz-content-sha256", "x-amz-trailer", "x-amz-checksum-crc32", "x-amz-checksum-sha256"),
    *("x-amz-copy-source", "x-amz-copy-source-range", "x-amz-tagging", "x-amz-meta-a", "Expect"),
    *("x-amz-metadata-directive", "x-amz-checksum-algorithm", "x-amz-checksum-type", "x-amz-date"),
    *("x-amz-decoded-content-length", "Content-Encoding", "Content-Type", "x-amz-acl"),
    *("Origin", "Access-Control-Request-Method", "If-Range", "x-amz-object-attributes"),
    *("x-amz-if-match-size", "x-amz-if-match-last-modified-time", "x-amz-max-parts"),
)
VALUES = (
    *("", "0", "1", "-1", "99999999999999999999", "/", "a", "/{b}/there", "*", "url", "\xff"),
    *("bytes=0-", "bytes=-0", "bytes=5-1", "aws-chunked", "CRC32", "FULL_OBJECT", "REPLACE", "&=;"),
    *(
        "STREAMING-UNSIGNED-PAYLOAD-TRAILER",
        "UNSIGNED-PAYLOAD",
        "x-amz-checksum-crc32",
        "\xe4=\xe4",
    ),
    *("AWS4-HMAC-SHA256", "a/20260101/r/s3/aws4_request", "20260101T000000Z", "host", "AWS a:b"),
    "AWS4-HMAC-SHA256 Credential=\xe4/20260101/r/s3/aws4_request,SignedHeaders=host,Signature=\xe4",
    "Thu, 01 Jan 1970 00:00:00 GMT",
    *("multipart/form-data; boundary=b", "ObjectParts", "public-read", "null"),
)
BODIES = (
    *(b"", b"data", b"0\r\n\r\n", b"4\r\ndata\r\n0\r\nx-amz-checksum-crc32:AAAA\r\n\r\n", b"<a/>"),
    b"<Delete><Object><Key>\xc3\xbc</Key></Object><Object/></Delete>",
    b"<C><Part><PartNumber>1</PartNumber></Part><Part><PartNumber>x</PartNumber></Part></C>",
    b"<Tagging><TagSet><Tag><Key/></Tag></TagSet></Tagging>",
    b"<CompleteMultipartUpload><Part><PartNumber>1</PartNumber></Part></CompleteMultipartUpload>",
    b"<Delete><Object><Key>there</Key><Size>x</Size><VersionId>&#1;</VersionId></Object></Delete>",
    b"<AccessControlPolicy><AccessControlList><Grant/></AccessControlList></AccessControlPolicy>",
    b"<CORSConfiguration><CORSRule><AllowedOrigin/></CORSRule></CORSConfiguration>",
    (
        b"<LifecycleConfiguration><Rule><Status>Enabled</Status><Expiration><Date>0001-01-01</Date>"
        b"</Expiration></Rule></LifecycleConfiguration>"
    ),
    b'{"Statement": {"Effect": [], "Principal": 1, "Action": {}, "Resource": null}}',
    b'--b\r\nContent-Disposition: form-data; name="key"\r\n\r\n\xff\r\n--b--',
)


@pytest.fixture
def upload(s3: Any, address: str, bucket: str) -> tuple[str, str, str]:
    """Return an address, a bucket with an object, and an upload there."""
    s3.put_object(Bucket=bucket, Key="there", Body=b"data")
    return address, bucket, s3.create_multipart_upload(Bucket=bucket, Key="there")["UploadId"]


SOME = st.sampled_from(VALUES)


@settings(max_examples=share_of(200), suppress_health_check=[HealthCheck.function_scoped_fixture])
@given(
    st.sampled_from(REQUESTS),
    st.sampled_from(KEYS),
    st.dictionaries(st.sampled_from(PARAMETERS), SOME, max_size=2),
    st.dictionaries(st.sampled_from(HEADERS), SOME, max_size=3),
    st.sampled_from(BODIES),
)
def test_no_request_makes_the_gateway_fail(
    upload: tuple[str, str, str],
    line: str,
    key: str,
    query: dict[str, str],
    headers: dict[str, str],
    body: bytes,
) -> None:
    while True:
        status, answer = send(upload, line, key, query, headers, body)
        assert status != 500, answer
        # Without what was refused by name, the request gets further.
        refused = [name for name in (*query, *headers) if f" {name.lower()} ".encode() in answer]
        if status != 501 or not refused:
            return
        query = {name: value for name, value in query.items() if name not in refused}
        headers = {name: value for name, value in headers.items() if name not in refused}


def send(
    upload: tuple[str, str, str],
    line: str,
    key: str,
    query: dict[str, str],
    headers: dict[str, str],
    body: bytes,
) -> tuple[int, bytes]:
    address, bucket, number = upload
    line += "" if "?" in line else "?"
    line += "".join(f"&{name}={value}" for name, value in query.items())

    def encode(text: str) -> bytes:
        return text.format(b=bucket, k=key, u=number).encode("latin-1")

    connection = HTTPConnection(urlsplit(address).netloc, timeout=30)
    connection.putrequest(line.partition(" ")[0], "/", skip_accept_encoding=True)
    # This class refuses what others may send.
    connection._buffer[0] = encode(line) + b" HTTP/1.1"  # type: ignore[attr-defined]
    for name, value in headers.items():
        connection.putheader(name, encode(value))
    connection.putheader("Content-Length", str(len(body)))
    connection.endheaders(body)
    response = connection.getresponse()
    answer = response.read()
    connection.close()
    return response.status, answer
