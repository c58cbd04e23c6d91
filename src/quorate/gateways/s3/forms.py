"""Uploads by HTML forms, and the signed policy that says what a form may upload.

Invariant: the policy covers every field that has an effect. Otherwise a visitor could add one, and
make the object public or give it another type.
"""

from __future__ import annotations

import hmac
import json
import re
from base64 import b64decode, b64encode
from datetime import UTC, datetime
from typing import Any, Final
from urllib.parse import urlencode

from aiohttp import web
from multidict import CIMultiDict, CIMultiDictProxy

from quorate.gateways.s3.body import ask_for_body
from quorate.gateways.s3.calls import Call, document, empty
from quorate.gateways.s3.documents import read_document
from quorate.gateways.s3.errors import S3Error, unsupported
from quorate.gateways.s3.form_data import FormData
from quorate.gateways.s3.object_metadata import CHECKSUMS, KEPT, TAGS, pack_tags, read_tags
from quorate.gateways.s3.signatures import ALGORITHM, SCOPE, UNSIGNED, Signature, SigningKey
from quorate.gateways.s3.writing import write_object

_OLD: Final = ("awsaccesskeyid", "signature")
_NEW: Final = ("x-amz-algorithm", "x-amz-credential", "x-amz-date", "x-amz-signature")
"""The fields of a signature of version 2 and 4."""
_UNCOVERED: Final = (*_OLD, "x-amz-signature", "policy", "x-amz-checksum-algorithm", *CHECKSUMS)
_TIME: Final = re.compile(r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d(\.\d+)?(Z|[+-]\d\d:\d\d)")
_ANSWERING: Final = ("success_action_redirect", "redirect", "success_action_status")


class Form:
    """A form whose fields were read. Raises S3Error if it is incomplete."""

    def __init__(self, fields: dict[str, str], file: FormData) -> None:
        self.fields = fields
        self.file = file
        if not fields.get("key"):
            raise S3Error("InvalidArgument", "the form needs a field key before its file")
        self.access_key = fields.get("awsaccesskeyid", "")
        needed = _NEW if fields.keys() & _NEW else _OLD
        if fields.keys() & {*needed, "policy"}:
            for name in (*needed, "policy"):
                if not fields.get(name):
                    raise S3Error("InvalidArgument", f"a signed form needs the field {name}")
        self._signature = None
        if needed is _NEW:
            algorithm, credential, time, value = (fields[name] for name in _NEW)
            scope = SCOPE.fullmatch(credential)
            if algorithm != ALGORITHM or scope is None:
                raise S3Error(
                    "InvalidArgument", f"a form must be signed with {ALGORITHM} and a scope"
                )
            self.access_key = scope[1]
            self._signature = Signature(scope[1], scope[2], (), value, time, UNSIGNED, None)

    @property
    def headers(self) -> CIMultiDictProxy[str]:
        """The fields that stand for headers of a PUT. Raises S3Error."""
        headers = CIMultiDict[str]()
        for name, value in self.fields.items():
            if name.startswith(("x-amz-", "if-")) or name in (*KEPT, "content-md5"):
                headers[name] = value
            elif name == "acl":
                headers["x-amz-acl"] = value
            elif name == "tagging" and value:
                tags = read_tags(read_document(value.encode(), "Tagging"))
                headers[TAGS] = pack_tags(tags).decode()
        if "x-amz-copy-source" in headers:
            raise unsupported("the field x-amz-copy-source")
        return CIMultiDictProxy(headers)

    @property
    def answering(self) -> dict[str, str]:
        """The fields that say which response the browser gets."""
        return {name: self.fields[name] for name in _ANSWERING if name in self.fields}

    def check(self, bucket: str, secret: str | None, now: datetime) -> None:
        """Raise S3Error unless the secret has signed a policy that allows this form."""
        policy = self.fields.get("policy")
        if secret is not None:
            if policy is None:
                raise S3Error("AccessDenied", "the form is not signed")
            self._check_signature(policy, secret)
        if policy is None:
            return
        expiration, conditions = _read_policy(policy)
        fields = self.fields | {"bucket": bucket}
        covered = {self._check_condition(each, fields) for each in conditions}
        if now > expiration:
            raise _against("it has expired")
        for name in fields:
            if name not in covered and name not in _UNCOVERED and not name.startswith("x-ignore-"):
                raise _against(f"it has no condition about the field {name}")

    def _check_signature(self, policy: str, secret: str) -> None:
        if self._signature is not None:
            SigningKey(self._signature, secret).check_policy(policy)
            return
        expected = b64encode(hmac.digest(secret.encode(), policy.encode(), "sha1"))
        if not hmac.compare_digest(expected, self.fields["signature"].encode()):
            raise S3Error("SignatureDoesNotMatch", "the signature does not match the secret key")

    def _check_condition(self, condition: list[Any], fields: dict[str, str]) -> str:
        """Raise S3Error if a condition does not hold. Return the field that it is about."""
        operator, first, second = condition
        if operator == "content-length-range":
            sizes = self.file.sizes
            self.file.sizes = range(max(sizes.start, first), min(sizes.stop, second + 1))
            return ""
        value = fields.get(first, "")
        # A browser takes the last of several types.
        values = [each.strip() for each in value.split(",")] if first == "content-type" else [value]
        holds = value == second if operator == "eq" else all(v.startswith(second) for v in values)
        if not holds:
            raise _against(f"the condition {operator} ${first} {second!r} does not hold")
        return str(first)


async def read_form(request: web.BaseRequest) -> Form:
    """Read a form up to its file. Raises S3Error."""
    data = FormData(request.headers.get("Content-Type", ""), request.content)
    await ask_for_body(request)
    fields, name = await data.fields()
    return Form({each: value.replace("${filename}", name) for each, value in fields.items()}, data)


def _read_policy(encoded: str) -> tuple[datetime, list[list[Any]]]:
    try:
        policy = json.loads(b64decode(encoded))
        if not isinstance(policy, dict) or policy.keys() != {"expiration", "conditions"}:
            raise _invalid("it must have an expiration and conditions")
        if not _TIME.fullmatch(str(policy["expiration"])):
            raise _invalid("the expiration must look like 2030-01-01T12:00:00Z")
        expiration = datetime.fromisoformat(policy["expiration"]).astimezone(UTC)
    except (ValueError, OverflowError, RecursionError) as error:
        raise _invalid(str(error)) from None
    if not isinstance(policy["conditions"], list):
        raise _invalid("the conditions must be a list")
    return expiration, [_read_condition(each) for each in policy["conditions"]]


def _read_condition(given: object) -> list[Any]:
    """Return an operator with a field and a text, or with two sizes."""
    if isinstance(given, dict) and len(given) == 1:
        given = next(["eq", f"${name}", value] for name, value in given.items())
    match given:
        case [str(operator), least, most] if operator.lower() == "content-length-range":
            if all(re.fullmatch(r"[0-9]{1,20}", str(each)) for each in (least, most)):
                return [operator.lower(), int(str(least)), int(str(most))]
        case [str(operator), str(field), str() | int() as value] if field.startswith("$"):
            if operator.lower() in ("eq", "starts-with"):
                return [operator.lower(), field[1:].lower(), str(value)]
    raise _invalid(f"{given!r} is not a valid condition")


def _invalid(reason: str) -> S3Error:
    return S3Error("InvalidPolicyDocument", f"the policy of the form is invalid: {reason}")


def _against(reason: str) -> S3Error:
    return S3Error("AccessDenied", f"the policy does not allow this form: {reason}")


async def post_object(call: Call) -> web.StreamResponse:
    """Write the file of a form. The query of the call has the fields that are `answering`."""
    headers = await write_object(call)
    location = call.location
    target = call.query.get("success_action_redirect") or call.query.get("redirect", "")
    if re.fullmatch(r"https?://[!-~]+", target):
        about = urlencode({"bucket": call.bucket, "key": call.key, "etag": headers["ETag"]})
        target, mark, fragment = target.partition("#")
        target += f"{'&' if '?' in target else '?'}{about}{mark}{fragment}"
        return empty(303, headers | {"Location": target})
    headers["Location"] = location
    status = call.query.get("success_action_status")
    if status != "201":
        return empty(200 if status == "200" else 204, headers)
    said = {"Location": location, "Bucket": call.bucket, "Key": call.key, "ETag": headers["ETag"]}
    return document("PostResponse", said, headers, status=201, namespace="")
