"""Bucket policies: which principals may do which actions with which resources, or must not.

All other parts of AWS's language are refused by name. A policy of which a part were ignored would
allow more than its author wanted.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator, Mapping
from fnmatch import fnmatchcase
from functools import lru_cache
from typing import Any, Final, NamedTuple
from urllib.parse import parse_qsl

from quorate.gateways.s3.errors import S3Error, unsupported
from quorate.gateways.s3.object_metadata import text_in
from quorate.gateways.s3.policy_conditions import Condition, pattern_of, read_conditions
from quorate.gateways.s3.policy_keys import Facts

POLICY: Final = "s3-policy"
AUTHOR: Final = "s3-policy-author"
"""The notes of a bucket with its policy as it was sent, and with the user who has sent it."""
IDENTITIES: Final = "s3-policy-identities"
"""The note with the identities of its author and principals, as a query by their names."""
BYTES_MAX: Final = 20 * 1024
"""S3's limit."""
RESOURCE: Final = "arn:aws:s3:::"
USER: Final = "arn:aws:iam:::user/"
EVERYBODY: Final = "*"
ON_POLICY: Final = ("GetBucketPolicy", "PutBucketPolicy", "DeleteBucketPolicy")
NEVER_GIVEN: Final = (*ON_POLICY, "DeleteBucket")
"""A policy can deny these, but only a role allows them."""
ON_BUCKETS: Final = (
    *NEVER_GIVEN,
    *("ListBucket", "ListBucketVersions", "ListBucketMultipartUploads", "GetBucketLocation"),
    *(
        verb + setting
        for verb in ("Get", "Put")
        for setting in (
            *("BucketAcl", "BucketCORS", "BucketTagging", "BucketVersioning"),
            *("LifecycleConfiguration", "BucketObjectLockConfiguration"),
        )
    ),
)
ON_OBJECTS: Final = (
    *("PutObject", "AbortMultipartUpload", "ListMultipartUploadParts"),
    *("GetObjectRetention", "PutObjectRetention", "GetObjectLegalHold", "PutObjectLegalHold"),
    "BypassGovernanceRetention",
    *(
        f"{verb}Object{version}{part}"
        for version in ("", "Version")
        for verb, parts in (
            ("Get", ("", "Acl", "Tagging", "Attributes")),
            ("Put", ("Acl", "Tagging")),
            ("Delete", ("", "Tagging")),
        )
        for part in parts
    ),
)


class Statement(NamedTuple):
    """One rule of a policy."""

    allows: bool
    users: frozenset[str]
    actions: frozenset[str]
    resources: tuple[str, ...]
    """Patterns for `fnmatch`, of a bucket or of a bucket, a slash and a key."""
    conditions: tuple[Condition, ...] = ()

    def patterns(self, bucket: str) -> Iterator[str]:
        """Iterate over the resources. Those of a Deny follow a bucket that was renamed."""
        for pattern in self.resources:
            yield pattern
            name, slash, key = pattern.partition("/")
            if not self.allows and not fnmatchcase(bucket, name):
                yield f"{bucket}{slash}{key}"
                if "*" in name:  # it has matched the beginnings of keys, too
                    yield f"{bucket}/*{slash}{key}"


class Policy(NamedTuple):
    """The rules of a bucket."""

    statements: tuple[Statement, ...] = ()

    def verdict(self, user: str, action: str, bucket: str, key: str, facts: Facts) -> bool | None:
        """Return False if an action is denied, else True if it is allowed, else None."""
        resource = f"{bucket}/{key}" if action in ON_OBJECTS else bucket
        effects = [
            each.allows
            for each in self.statements
            if action in each.actions and (EVERYBODY in each.users or user in each.users)
            if any(fnmatchcase(resource, pattern) for pattern in each.patterns(bucket))
            if all(condition.holds(action, facts) for condition in each.conditions)
        ]
        return all(effects) if effects else None

    def asks(self, action: str, name: str = "") -> bool:
        """Return whether a condition about an action has a key that begins with `name`."""
        return any(
            condition.name.startswith(name) and condition.applies_to(action)
            for each in self.statements
            if action in each.actions
            for condition in each.conditions
        )

    @property
    def users(self) -> list[str]:
        """The users that it names."""
        return sorted({user for each in self.statements for user in each.users} - {EVERYBODY})


_ALL_DENIED: Final = Policy(
    (Statement(False, frozenset({EVERYBODY}), frozenset(ON_BUCKETS + ON_OBJECTS), ("*",)),)  # noqa: FBT003  a field
)


def identity_in(notes: Mapping[str, bytes], user: str) -> str:
    """Return the identity that a user had when the policy of a bucket was set, or ""."""
    return dict(parse_qsl(text_in(notes, IDENTITIES))).get(user, "")


def policy_in(notes: Mapping[str, bytes]) -> Policy:
    """Return the policy of a bucket. One that can't be read denies everything."""
    return _stored(notes[POLICY]) if POLICY in notes else Policy()


@lru_cache(maxsize=256)
def _stored(text: bytes) -> Policy:
    try:
        return read_policy(text, None)
    except S3Error:
        return _ALL_DENIED


def read_policy(text: bytes, bucket: str | None) -> Policy:
    """Return the policy in a document. Raises S3Error, also if it is not about `bucket`."""
    if len(text) > BYTES_MAX:
        raise _malformed(f"a policy can be at most {BYTES_MAX} bytes")
    try:
        given = json.loads(text.decode(), object_pairs_hook=_without_repeats)
    except (ValueError, RecursionError) as error:
        raise _malformed(f"the policy is not JSON: {error}") from None
    _check_fields(given, "a policy", ("Statement",), ("Version", "Id"))
    if given.get("Version", "2008-10-17") not in ("2008-10-17", "2012-10-17"):
        raise _malformed("the Version of a policy must be 2012-10-17")
    listed = given["Statement"] if isinstance(given["Statement"], list) else [given["Statement"]]
    if not listed:
        raise _malformed("the policy has no Statement")
    return Policy(tuple(_statement(each, bucket) for each in listed))


def _statement(given: Any, bucket: str | None) -> Statement:
    if isinstance(given, dict) and "NotPrincipal" in given and given.get("Effect") == "Allow":
        raise _malformed("NotPrincipal can't be used with the Effect Allow")
    needed = ("Effect", "Principal", "Action", "Resource")
    _check_fields(given, "a statement", needed, ("Sid", "Condition"))
    if given["Effect"] not in ("Allow", "Deny"):
        raise _malformed("the Effect of a statement must be Allow or Deny")
    allows = given["Effect"] == "Allow"
    actions = {each for name in _texts(given, "Action") for each in _actions(name, allows=allows)}
    resources = tuple(_resource(each, bucket) for each in _texts(given, "Resource"))
    has_keys = any("/" in each or "*" in each for each in resources)
    has_bucket = any("/" not in each for each in resources)
    if not any(has_keys if action in ON_OBJECTS else has_bucket for action in actions):
        raise _malformed("no Action of a statement applies to its Resource: objects are BUCKET/*")
    conditions = read_conditions(given.get("Condition", {}), actions)
    return Statement(allows, _users(given["Principal"]), frozenset(actions), resources, conditions)


def _users(principal: Any) -> frozenset[str]:
    if principal == EVERYBODY:
        return frozenset({EVERYBODY})
    _check_fields(principal, "a Principal", ("AWS",), ())
    names = _texts(principal, "AWS")
    for name in names:
        if name != EVERYBODY and (not name.startswith(USER) or name == USER or "*" in name):
            raise S3Error(
                "NotImplemented", f"the Principal {name} is not supported: use * or {USER}NAME"
            )
    return frozenset(name.removeprefix(USER) for name in names)


def _actions(name: str, *, allows: bool) -> list[str]:
    pattern = pattern_of(name.lower())
    found = [
        action
        for action in ON_BUCKETS + ON_OBJECTS
        if fnmatchcase(f"s3:{action.lower()}", pattern) and not (allows and action in NEVER_GIVEN)
    ]
    if not found:
        raise unsupported(f"{'allowing' if allows else 'denying'} the Action {name}")
    return found


def _resource(name: str, bucket: str | None) -> str:
    if "${" in name:
        raise unsupported(f"the variable in the Resource {name}")
    pattern = pattern_of(name.removeprefix(RESOURCE))
    is_here = bucket is None or fnmatchcase(bucket, pattern.partition("/")[0])
    if not (name.startswith(RESOURCE) or name == "*") or not is_here:
        raise _malformed(f"the Resource {name} is not in this bucket, {RESOURCE}{bucket}")
    return pattern


def _texts(given: Mapping[str, Any], name: str) -> list[str]:
    listed = given[name] if isinstance(given[name], list) else [given[name]]
    if not listed or not all(isinstance(each, str) for each in listed):
        raise _malformed(f"{name} must be a string or a list of strings")
    return listed


def _check_fields(given: Any, what: str, needed: tuple[str, ...], others: tuple[str, ...]) -> None:
    if not isinstance(given, dict):
        raise _malformed(f"{what} must be a JSON object")
    for name in given:
        if name not in needed + others:
            raise unsupported(f"{name} in {what}")
    for name in needed:
        if name not in given:
            raise _malformed(f"{what} needs {name}")


def _without_repeats(pairs: Iterable[tuple[str, Any]]) -> dict[str, Any]:
    found: dict[str, Any] = {}
    for name, value in pairs:
        if name in found:
            raise _malformed(f"the policy has {name} twice in one place")
        found[name] = value
    return found


def _malformed(message: str) -> S3Error:
    return S3Error("MalformedPolicy", message)
