"""Reads and changes the settings of a bucket, which are attributes of its directory."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final
from urllib.parse import urlencode

from aiohttp import web

from quorate.files.client.tree import Found
from quorate.files.client.versions import ENABLED, SUSPENDED, status_in
from quorate.files.entries import RULES
from quorate.gateways.s3 import cors, lifecycle
from quorate.gateways.s3.acls import acl_in
from quorate.gateways.s3.buckets import REGION, TAGS_MAX
from quorate.gateways.s3.calls import Call, document, empty
from quorate.gateways.s3.documents import read_document, texts_of
from quorate.gateways.s3.errors import S3Error, unsupported
from quorate.gateways.s3.object_metadata import TAGS, pack_tags, read_tags, tags_in, text_in
from quorate.gateways.s3.policies import AUTHOR, IDENTITIES, POLICY, read_policy
from quorate.gateways.s3.tagging import acl_document, tags_document, wanted_acl
from quorate.gateways.s3.versions import set_notes, set_status

ABSENT: Final = {
    "encryption": "ServerSideEncryptionConfigurationNotFoundError",
    "ownershipControls": "OwnershipControlsNotFoundError",
    "publicAccessBlock": "NoSuchPublicAccessBlockConfiguration",
    "replication": "ReplicationConfigurationNotFoundError",
    "website": "NoSuchWebsiteConfiguration",
}
"""The settings that no bucket has, and the errors with which S3 says so."""
_NOTES: Final = {
    "cors": (cors.CORS,),
    "lifecycle": (RULES,),
    "policy": (POLICY, AUTHOR, IDENTITIES),
    "tagging": (TAGS,),
}


async def _change(call: Call, notes: Mapping[str, bytes]) -> None:
    await call.files.tree.change(lambda stage: set_notes(stage, call.bucket, notes))


async def delete_setting(call: Call) -> web.StreamResponse:
    """Delete the setting that the request names."""
    names = next(names for name, names in _NOTES.items() if name in call.query)
    await _change(call, dict.fromkeys(names, b""))
    return empty(204)


async def get_absent(call: Call) -> web.StreamResponse:
    """Say that a bucket does not have such settings."""
    name = next(name for name in ABSENT if name in call.query)
    raise S3Error(ABSENT[name], f"the bucket has no settings for {name}")


async def delete_absent(call: Call) -> web.StreamResponse:
    """Delete a setting that no bucket has. Programs do that before they make a bucket public."""
    await _change(call, {})
    return empty(204)


async def get_location(call: Call) -> web.StreamResponse:
    """Return the region. There is none in S3's first one."""
    return document("LocationConstraint", text_in(call.settings.attributes, REGION))


async def get_versioning(call: Call) -> web.StreamResponse:
    """Return whether the bucket keeps the versions of objects."""
    status = status_in(call.settings.attributes)
    return document("VersioningConfiguration", {"Status": status} if status else "")


async def put_versioning(call: Call) -> web.StreamResponse:
    """Keep the versions of objects from now on, or no more of them."""
    given = read_document(await call.body.read(), "VersioningConfiguration")
    wanted = texts_of(given, ("Status", "MfaDelete"))
    status = wanted.get("Status", "")
    if wanted.get("MfaDelete", "Disabled") != "Disabled":
        raise unsupported("MfaDelete")
    if status not in (ENABLED, SUSPENDED):
        raise S3Error("MalformedXML", f"the status must be {ENABLED} or {SUSPENDED}")
    await call.files.tree.change(lambda stage: set_status(stage, call.bucket, status))
    return empty()


async def get_acl(call: Call) -> web.StreamResponse:
    """Return the access control list."""
    return acl_document(call, acl_in(Found(call.settings, 0), call.bucket))


async def put_acl(call: Call) -> web.StreamResponse:
    """Replace the access control list."""
    await _change(call, await wanted_acl(call))
    return empty()


async def get_policy(call: Call) -> web.StreamResponse:
    """Return the policy as it was sent."""
    policy = call.settings.attributes.get(POLICY)
    if policy is None:
        raise S3Error("NoSuchBucketPolicy", "the bucket has no policy")
    return web.Response(body=policy, content_type="application/json")


async def put_policy(call: Call) -> web.StreamResponse:
    """Replace the policy."""
    text, accounts = await call.body.read(), call.gate.caller.accounts
    users = read_policy(text, call.bucket).users
    for user in users:
        if accounts is None:
            raise S3Error("MalformedPolicy", "a Principal other than * needs accounts: enable them")
        if not accounts.has(user):
            raise S3Error("MalformedPolicy", f"the Principal {user!r} is not a known user")
    call.need_new_nodes("a policy")
    identities = urlencode({user: await call.gate.identity(user) for user in (*users, call.author)})
    notes = {POLICY: text, AUTHOR: call.author.encode(), IDENTITIES: identities.encode()}
    await _change(call, notes)
    return empty(204)


async def get_cors(call: Call) -> web.StreamResponse:
    """Return the rules of CORS."""
    rules = cors.rules_in(call.settings.attributes)
    if not rules:
        raise S3Error("NoSuchCORSConfiguration", "the bucket has no CORS rules")
    return document("CORSConfiguration", {"CORSRule": list(map(cors.write_rule, rules))})


async def put_cors(call: Call) -> web.StreamResponse:
    """Replace the rules of CORS."""
    given = read_document(await call.body.read(), "CORSConfiguration")
    await _change(call, {cors.CORS: cors.pack_rules(given)})
    return empty()


async def get_lifecycle(call: Call) -> web.StreamResponse:
    """Return the lifecycle rules."""
    rules = lifecycle.rules_in(call.settings.attributes)
    if not rules:
        raise S3Error("NoSuchLifecycleConfiguration", "the bucket has no lifecycle rules")
    return document("LifecycleConfiguration", {"Rule": list(map(lifecycle.write_rule, rules))})


async def put_lifecycle(call: Call) -> web.StreamResponse:
    """Replace the lifecycle rules."""
    names = "LifecycleConfiguration", "BucketLifecycleConfiguration"
    await _change(
        call, {RULES: lifecycle.pack_rules(read_document(await call.body.read(), *names))}
    )
    return empty()


async def get_tags(call: Call) -> web.StreamResponse:
    """Return the tags of the bucket."""
    tags = tags_in(call.settings.attributes)
    if not tags:
        raise S3Error("NoSuchTagSet", "the bucket has no tags")
    return tags_document(tags)


async def put_tags(call: Call) -> web.StreamResponse:
    """Replace the tags of the bucket."""
    tags = read_tags(read_document(await call.body.read(), "Tagging"))
    await _change(call, {TAGS: pack_tags(tags, TAGS_MAX)})
    return empty(204)
