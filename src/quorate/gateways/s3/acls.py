"""Access control lists: the canned ones, and what they give to others than the owner.

A list is kept with the user who has set it, since it gives no more than that user has. It is also
bound to its path and its version: a file that a program copies or moves, with its attributes, is
private, also when it comes back.
"""

from __future__ import annotations

from hashlib import blake2b
from typing import Final, NamedTuple
from xml.etree.ElementTree import Element

from quorate.files.client.tree import Found
from quorate.gateways.s3.documents import Markup, elements_of, escaped, texts_of
from quorate.gateways.s3.errors import S3Error, unsupported
from quorate.gateways.s3.object_metadata import ACL, ACL_USER, ACL_VERSION, text_in

HEADER: Final = "x-amz-acl"
PRIVATE: Final = "private"
READ, WRITE, FULL_CONTROL = "READ", "WRITE", "FULL_CONTROL"
ALL: Final = "http://acs.amazonaws.com/groups/global/AllUsers"
SIGNED: Final = "http://acs.amazonaws.com/groups/global/AuthenticatedUsers"
GRANTS: Final[dict[str, tuple[tuple[str, str], ...]]] = {
    PRIVATE: (),
    "public-read": ((ALL, READ),),
    "public-read-write": ((ALL, READ), (ALL, WRITE)),
    "authenticated-read": ((SIGNED, READ),),
    # The owner of a bucket owns all its objects.
    "bucket-owner-read": (),
    "bucket-owner-full-control": (),
}
"""The groups and permissions of each canned list."""
OF_BUCKETS: Final = {
    **dict.fromkeys(("ListBucket", "ListBucketVersions", "ListBucketMultipartUploads"), READ),
    **dict.fromkeys(("PutObject", "DeleteObject", "AbortMultipartUpload"), WRITE),
    "ListMultipartUploadParts": WRITE,
}
"""The actions that a bucket's list can allow, with the permission that each needs."""
OF_OBJECTS: Final = (
    "GetObject",
    "GetObjectVersion",
    "GetObjectAttributes",
    "GetObjectVersionAttributes",
)
"""The actions that the permission to read an object allows."""
_TYPED: Final = '<Grantee xmlns:xsi="http://www.w3.org/2001/XMLSchema-instance" xsi:type='


class Acl(NamedTuple):
    """A canned list, and the user who has set it."""

    canned: str = PRIVATE
    author: str = ""
    identity: str = ""
    """That of the author, unless it is root."""

    def gives(self, permission: str, *, is_signed: bool) -> bool:
        """Return whether a request has a permission by this list."""
        grants = GRANTS[self.canned]
        return (ALL, permission) in grants or (is_signed and (SIGNED, permission) in grants)


def pack_acl(acl: Acl, bucket: str, key: str = "") -> bytes:
    """Return the note for a list; empty if it gives nothing. Raises S3Error if it is unknown."""
    if acl.canned in ("aws-exec-read", "log-delivery-write"):
        raise unsupported(f"the {HEADER} {acl.canned}")
    if acl.canned not in GRANTS:
        raise S3Error("InvalidArgument", f"{HEADER} must be one of {', '.join(GRANTS)}")
    return f"{acl.canned} {_seal(bucket, key)} {acl.author}".encode() if GRANTS[acl.canned] else b""


def acl_in(found: Found, bucket: str, key: str = "") -> Acl:
    """Return the list of an object, or without a key that of a bucket."""
    notes = found.entry.attributes
    canned, _, rest = text_in(notes, ACL).partition(" ")
    seal, _, author = rest.partition(" ")
    is_here = seal == _seal(bucket, key) and text_in(notes, ACL_VERSION) in (
        "",
        str(found.revision),
    )
    return Acl(canned, author, text_in(notes, ACL_USER)) if canned in GRANTS and is_here else Acl()


def _seal(bucket: str, key: str) -> str:
    return blake2b(f"{bucket}/{key}".encode("utf-8", "surrogateescape"), digest_size=8).hexdigest()


def write_grants(acl: Acl, owner: str) -> Markup:
    """Return the element AccessControlList."""
    name = escaped(owner)
    grants = [(f'"Group"><URI>{group}</URI>', allowed) for group, allowed in GRANTS[acl.canned]]
    grants += [(f'"CanonicalUser"><ID>{name}</ID><DisplayName>{name}</DisplayName>', FULL_CONTROL)]
    written = "".join(
        f"<Grant>{_TYPED}{grantee}</Grantee><Permission>{allowed}</Permission></Grant>"
        for grantee, allowed in grants
    )
    return Markup(f"<AccessControlList>{written}</AccessControlList>")


def read_grants(policy: Element, owner: str) -> str:
    """Return the canned list that says the same as an AccessControlPolicy. Raises S3Error."""
    texts_of(policy, ("Owner", "AccessControlList"))
    if policy.findtext("Owner/ID", owner) != owner:
        raise unsupported(f"the Owner must be {owner!r}")
    grants = set()
    for grant in (each for part in policy.findall("AccessControlList") for each in part):
        permission = texts_of(grant, ("Grantee", "Permission")).get("Permission", "")
        group = grant.findtext("Grantee/URI")
        grants.add((group or f"user {grant.findtext('Grantee/ID')}", permission))
    for part in policy.findall("AccessControlList"):
        elements_of(part, "Grant")
    for canned, groups in GRANTS.items():
        if grants == {*groups, (f"user {owner}", FULL_CONTROL)}:
            return canned
    raise S3Error(
        "NotImplemented",
        "an AccessControlList must be equivalent to a canned ACL: use a bucket policy to grant "
        "access to users",
    )
