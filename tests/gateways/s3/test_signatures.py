"""With accounts, only who knows the secret gets in, and only for what was signed."""

from __future__ import annotations

import hmac
import re
from collections.abc import Iterator
from contextlib import closing
from datetime import UTC, datetime, timedelta
from email.utils import parsedate_to_datetime
from hashlib import sha256
from http.client import HTTPConnection
from typing import Any
from urllib.parse import urlsplit

import pytest
from botocore import auth
from tests.gateways.s3.gateway import client_of, running_gateway
from tests.gateways.s3.requests import send, signed_headers
from tests.gateways.s3.test_objects import code_of

from quorate.gateways.s3.errors import S3Error
from quorate.gateways.s3.signatures import Signature, SigningKey

SECRET = "a secret/+"
SIGNED_CHUNKS = "STREAMING-AWS4-HMAC-SHA256-PAYLOAD"


@pytest.fixture(scope="module")
def guarded() -> Iterator[str]:
    with running_gateway(secret=SECRET) as address:
        client_of(address, secret=SECRET).create_bucket(Bucket="guarded")
        yield address


@pytest.fixture
def ann(guarded: str) -> Any:
    return client_of(guarded, secret=SECRET)


def test_only_who_knows_the_secret_gets_in(guarded: str, ann: Any) -> None:
    place = {"Bucket": "guarded", "Key": "a b/ü+~*'()!$&,;=:@"}
    ann.put_object(**place, Body=b"1", Metadata={"spaces": "a   b"})
    assert ann.get_object(**place)["Body"].read() == b"1"
    eve = client_of(guarded, secret="guessed")
    assert code_of(eve.get_object, **place) == "SignatureDoesNotMatch"
    assert code_of(eve.put_object, **place, Body=b"2") == "SignatureDoesNotMatch"
    status, body = send("GET", f"{guarded}/guarded")
    assert (status, b"AccessDenied" in body) == (403, True)


def test_a_client_with_a_wrong_clock_is_told_the_time(
    guarded: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    url, body = f"{guarded}/guarded", {"x-amz-content-sha256": sha256().hexdigest()}
    prepare = auth.SigV4Auth._modify_request_before_signing

    def ask(clock: datetime) -> tuple[int, bytes, datetime]:
        def prepare_at_that_time(signer, request) -> None:
            request.context["timestamp"] = clock.strftime(auth.SIGV4_TIMESTAMP)
            prepare(signer, request)

        monkeypatch.setattr(auth.SigV4Auth, "_modify_request_before_signing", prepare_at_that_time)
        with closing(HTTPConnection(urlsplit(url).netloc, timeout=30)) as connection:
            connection.request("GET", "/guarded", headers=signed_headers("GET", url, SECRET, body))
            response = connection.getresponse()
            return response.status, response.read(), parsedate_to_datetime(response.headers["Date"])

    for hours in (-1, 1):
        status, answer, now = ask(datetime.now(UTC) + timedelta(hours=hours))
        assert (status, b"RequestTimeTooSkewed" in answer) == (403, True)
        # The SDKs of other languages correct their clocks by the header Date. boto3 does not.
        assert ask(now)[0] == 200


@pytest.mark.parametrize("version", [None, "s3v4"])
def test_a_signed_url_is_good_for_one_request_and_some_time(
    guarded: str, version: str | None
) -> None:
    # Without a version boto3 makes URLs of version 2.
    ann = client_of(guarded, secret=SECRET, signature_version=version)
    place = {"Bucket": "guarded", "Key": "by url"}
    write = ann.generate_presigned_url("put_object", Params=place, ExpiresIn=60)
    read = ann.generate_presigned_url("get_object", Params=place, ExpiresIn=60)
    late = re.sub(r"(X-Amz-Date=|&Expires=)\d", r"\g<1>0", read)
    assert send("PUT", write, b"data")[0] == 200
    assert send("GET", read) == (200, b"data")
    assert send("DELETE", read)[0] == 403
    assert send("GET", read.replace("by%20url", "other"))[0] == 403
    status, body = send("GET", late)
    assert (status, b"expired" in body) == (403, True)
    params = {**place, "Metadata": {"x": "1"}, "ContentType": "text/plain"}
    noted = ann.generate_presigned_url("put_object", Params=params)
    headers = {"Content-Type": "text/plain", "x-amz-meta-x": "1"}
    assert send("PUT", noted, b"data", headers)[0] == 200
    assert ann.head_object(**place)["Metadata"] == {"x": "1"}
    assert send("PUT", noted, b"data", {**headers, "x-amz-meta-x": "2"})[0] == 403
    # Else the owner of this URL could read any other object.
    copying = {"x-amz-copy-source": "/guarded/secret"}
    assert send("PUT", write, b"", copying)[0] == 403


def test_each_chunk_of_a_body_has_its_signature(guarded: str, ann: Any) -> None:
    url = f"{guarded}/guarded/chunks"
    headers = signed_headers(
        "PUT",
        url,
        SECRET,
        {
            "x-amz-content-sha256": SIGNED_CHUNKS,
            "x-amz-decoded-content-length": "100007",
            "Content-Encoding": "aws-chunked",
        },
    )
    key = f"AWS4{SECRET}".encode()
    scope = f"{headers['X-Amz-Date'][:8]}/us-east-1/s3/aws4_request"
    for part in scope.split("/"):
        key = hmac.digest(key, part.encode(), "sha256")
    previous = headers["Authorization"].rpartition("Signature=")[2]
    body = b""
    for chunk in (b"x" * 100_000, b"the end", b""):
        text = "\n".join(
            (
                "AWS4-HMAC-SHA256-PAYLOAD",
                headers["X-Amz-Date"],
                scope,
                previous,
                sha256().hexdigest(),
                sha256(chunk).hexdigest(),
            )
        )
        previous = hmac.digest(key, text.encode(), "sha256").hex()
        body += f"{len(chunk):x};chunk-signature={previous}\r\n".encode() + chunk + b"\r\n"
    status, answer = send("PUT", url, body.replace(b"the end", b"changed"), headers)
    assert (status, b"SignatureDoesNotMatch" in answer) == (403, True)
    assert code_of(ann.get_object, Bucket="guarded", Key="chunks") == "NoSuchKey"
    assert send("PUT", url, body, headers)[0] == 200
    got = ann.get_object(Bucket="guarded", Key="chunks")
    assert got["Body"].read() == b"x" * 100_000 + b"the end"
    assert "ContentEncoding" not in got


def test_chunks_are_signed_as_the_documentation_of_s3_shows() -> None:
    scope, time = "20130524/us-east-1/s3/aws4_request", "20130524T000000Z"
    seed = "4f232c4386841ef735655705268965c44a0e4690baa4adea153f7db9fa80a0a9"
    signature = Signature("AKIAIOSFODNN7EXAMPLE", scope, ("host",), seed, time, "", None)
    seal = SigningKey(signature, "wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY")
    for size, value in (
        (65536, "ad80c730a21e5b8d04586a2213dd63b9a0e99e0e2307b0ade35a65485a288648"),
        (1024, "0055627c9e194cb4542bae2aa5492e3c1575bbb81b612b7d234b86a503ef5497"),
        (0, "b6c6ea8a5354eaf15b3cb7646744f4275b71ea724fed81ceb9323e279d449df9"),
    ):
        with pytest.raises(S3Error):
            seal.check_chunk(sha256(b"other").hexdigest(), value)
        seal.check_chunk(sha256(b"a" * size).hexdigest(), value)
