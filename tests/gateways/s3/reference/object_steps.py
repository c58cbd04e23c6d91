"""Steps that write, read, copy, tag and delete objects."""

from __future__ import annotations

import zlib
from base64 import b64encode
from collections import defaultdict
from collections.abc import Callable
from hashlib import md5, sha1, sha256
from urllib.parse import quote, unquote
from xml.sax.saxutils import escape

from tests.gateways.s3.reference.comparison import Comparison
from tests.gateways.s3.reference.differences import differs
from tests.gateways.s3.reference.side import Answer

NAMES = ["a", "a", "a", "b", "b", "a-b", "a.b", "a0", "ab", "A"]
ODD_NAMES = [
    "a b",
    "a+b",
    "%41",
    "é",
    "日本",
    "😀",
    "<&>",
    "a=1",
    "~",
    "a'\"",
    "?#",
    "...",
    " ",
    "a\\b",
]
IMPOSSIBLE_KEYS = ["a//b", "a/../b", "./a", "a\0b"]
PAST, FUTURE = "Sat, 01 Jan 2000 00:00:00 GMT", "Fri, 01 Jan 2100 00:00:00 GMT"
OTHER_ETAG = '"0123456789abcdef0123456789abcdef"'
RANGES = [
    "0-0",
    "0-",
    "1-3",
    "2-999",
    "-1",
    "-5",
    "-999",
    "-0",
    "5-",
    "999-",
    "3-1",
    "0-1,3-4",
    "x",
]
CONTENT_HEADERS = {
    "content-type": ["text/plain", "application/json; charset=utf-8"],
    "cache-control": ["no-cache", "max-age=60"],
    "content-disposition": ['attachment; filename="a b.txt"'],
    "content-encoding": ["gzip"],
    "content-language": ["de"],
    "expires": [FUTURE],
    "x-amz-meta-colour": ["blue", "dark  red"],
    "x-amz-meta-a-b_c": ["1"],
}
TAGS = [[], [("a", "1")], [("b", "x y"), ("a", "")], [("k:/@", "+-=._")]]
BAD_TAGS = [[("a", "1"), ("a", "2")], [("a" * 129, "")], [(f"k{n}", "") for n in range(11)]]
MODES = ["GOVERNANCE", "GOVERNANCE", "COMPLIANCE"]
DATES = [f"{year}-01-01T00:00:00.000Z" for year in (2200, 2200, 2201, 2202, 2202, 2000)]
BYPASS = "x-amz-bypass-governance-retention"
CHECKSUMS = {
    "crc32": lambda data: zlib.crc32(data).to_bytes(4),
    "sha1": lambda data: sha1(data).digest(),
    "sha256": lambda data: sha256(data).digest(),
}


def element(name: str, *inner: str, **texts: object) -> str:
    written = "".join(f"<{tag}>{escape(str(text))}</{tag}>" for tag, text in texts.items())
    return f"<{name}>{written}{''.join(inner)}</{name}>"


class ObjectSteps:
    def __init__(self, both: Comparison, remove_file: Callable[[str], None]) -> None:
        self.both, self._remove_file = both, remove_file
        self.keys = [self._new_key() for _ in range(both.random.choice((2, 5, 12)))]
        self.versions: dict[str, list[str]] = defaultdict(list)
        self.etags: dict[str, str] = {}
        self.versioning = ""
        self.has_lock = self.has_default = False

    def _new_key(self) -> str:
        both = self.both
        depth = both.random.choice((1, 1, 2, 2, 3))
        names = [both.sometimes(both.random.choice(NAMES), *ODD_NAMES) for _ in range(depth)]
        return "/".join(names) + both.sometimes("", "/")

    def key(self) -> str:
        return self.both.random.choice(self.keys)

    def version(self, key: str, share: float = 0.4) -> dict[str, str]:
        """Return the parameter for one of a key's versions, which may be deleted; or none."""
        known = self.versions[key]
        return self.both.some(share, {"versionId": [*known, *known[-1:] * 2, "null"]})

    def learn(self, key: str, answer: Answer) -> None:
        version = answer.headers.get("x-amz-version-id", "null")
        if answer.status < 300 and version != "null" and version not in self.versions[key]:
            self.versions[key].append(version)
        if etag := answer.headers.get("etag") or answer.document.get("ETag"):
            self.etags[key] = etag

    def stored(self, prefix: str = "") -> list[tuple[str, bool]]:
        """Return the key of each version in MinIO, and whether that is the current object."""
        request = self.both.request("GET", "", {"versions": ""})
        return [
            (each.get("Key"), each.tag == "Version" and each.get("IsLatest") == "true")
            for each in self.both.theirs.ask(request).document.all("Version", "DeleteMarker")
            if each.get("Key").startswith(prefix)
        ]

    def is_in_the_way(self, key: str) -> bool:
        """Return whether a key is above or below another one. Then only we are asked."""
        near = [e for e in self.keys if e.startswith(f"{key}/") or key.startswith(f"{e}/")]
        found = [is_current for each, is_current in self.stored() if each in near] if near else []
        if found and differs("A key can't be the parent path"):
            if any(found):
                self.both.ask_only_us("InvalidRequest", "PUT", key)
            return True
        return False

    def conditions(self, key: str, names: list[str], share: float, before: str = "") -> dict:
        etags = [self.etags.get(key, OTHER_ETAG)] * 2 + [OTHER_ETAG, "*"]
        values = {name: [PAST, FUTURE] if "since" in name else etags for name in names}
        return {before + name: value for name, value in self.both.some(share, values).items()}

    def new_headers(self, key: str) -> dict[str, str]:
        both, tags = self.both, ["a=1", "a=1&b=x%20y", "a="]
        headers = both.some(0.2, {**CONTENT_HEADERS, "x-amz-tagging": tags})
        if key.endswith("/") and differs("A folder has no content"):
            return headers
        share = 0.3 if self.has_lock else 0.01
        if both.random.random() < share:
            headers["x-amz-object-lock-mode"] = both.random.choice(MODES)
            headers["x-amz-object-lock-retain-until-date"] = both.random.choice(DATES)
        elif self.has_default and differs("The default retention applies"):
            return headers
        return headers | both.some(share / 2, {"x-amz-object-lock-legal-hold": ["ON", "OFF"]})

    def bypass(self) -> dict[str, str]:
        return self.both.some(0.5 * self.has_lock, {BYPASS: ["true", "true", "false"]})

    def checksum(self, body: bytes, algorithm: str) -> dict[str, str]:
        summed = self.both.sometimes(body, b"other bytes", share=0.05)
        return {f"x-amz-checksum-{algorithm}": b64encode(CHECKSUMS[algorithm](summed)).decode()}

    def put(self) -> None:
        both, key = self.both, self.key()
        size = 0 if key.endswith("/") else both.random.choice((0, 1, 6, 6, 40, 200_000))
        body = b"." + both.random.randbytes(size - 1) if size else b""
        headers = self.new_headers(key) | self.conditions(key, ["if-match", "if-none-match"], 0.08)
        if algorithm := both.sometimes("", *CHECKSUMS, share=0.2):
            headers |= self.checksum(body, algorithm)
        elif both.random.random() < 0.04:
            headers["content-md5"] = b64encode(md5(b"other").digest()).decode()
        is_locked = key.endswith("/") and self.has_lock  # in MinIO, by the default retention
        if (is_locked and differs("A folder has no content")) or self.is_in_the_way(key):
            return
        if self.matches_nothing(key, headers):
            both.ask_only_us("NoSuchKey", "PUT", key, {}, {"if-match": headers["if-match"]})
        else:
            self.learn(key, both.ask("PUT", key, {}, headers, body))

    def matches_nothing(self, key: str, headers: dict[str, str]) -> bool:
        is_missing = "if-match" in headers and (key, True) not in self.stored(key)
        return is_missing and differs("A write with `If-Match` fails")

    def put_an_impossible_key(self) -> None:
        both = self.both
        key = both.random.choice([*IMPOSSIBLE_KEYS, "k/" * 512 + "k"])
        both.ask("PUT", key, body=b"bytes")

    def get(self) -> None:
        both, key = self.both, self.key()
        names = ["if-match", "if-none-match", "if-modified-since", "if-unmodified-since"]
        headers = self.conditions(key, names, 0.1)
        headers |= both.some(0.3, {"range": [f"bytes={each}" for each in RANGES]})
        headers |= both.some(0.3, {"x-amz-checksum-mode": ["ENABLED"]})
        query = self.version(key) | both.some(
            0.07,
            {
                "partNumber": ["1", "1", "2", "3"],
                "response-content-type": ["text/html"],
                "response-cache-control": ["private"],
            },
        )
        both.ask(both.random.choice(("GET", "GET", "HEAD")), key, query, headers)

    def get_attributes(self) -> None:
        key = self.key()
        names = self.both.random.sample(("ETag", "ObjectSize", "StorageClass"), 2)
        headers = {"x-amz-object-attributes": ",".join(names)}
        self.both.ask("GET", key, {"attributes": "", **self.version(key)}, headers)

    def source(self) -> dict[str, str]:
        """Return the headers that name what is copied."""
        key = self.key()
        version = "".join(f"?versionId={each}" for each in self.version(key, 0.3).values())
        names = ["if-match", "if-none-match", "if-modified-since", "if-unmodified-since"]
        place = f"{self.both.sometimes('', '/', share=0.5)}{self.both.bucket}/{quote(key)}"
        conditions = self.conditions(key, names, 0.06, "x-amz-copy-source-")
        if "x-amz-copy-source-if-match" in conditions and differs("If a request has several"):
            conditions.pop("x-amz-copy-source-if-unmodified-since", None)
        if "x-amz-copy-source-if-none-match" in conditions and differs("If a request has several"):
            conditions.pop("x-amz-copy-source-if-modified-since", None)
        return {"x-amz-copy-source": place + version, **conditions}

    def copy(self) -> None:
        key = self.key()
        headers = self.source() | self.new_headers(key)
        directives = ["COPY", "REPLACE", "REPLACE"]
        headers |= self.both.some(
            0.4, {"x-amz-metadata-directive": directives, "x-amz-tagging-directive": directives}
        )
        if key.endswith("/") and differs("A folder has no content"):
            return
        source, _, version = headers["x-amz-copy-source"].partition("?versionId=")
        request = self.both.request("HEAD", unquote(source).lstrip("/").partition("/")[2])
        request.query = {"versionId": version} if version else {}
        is_in_place = request.key == key and self.versioning == "Suspended"
        if is_in_place and differs("A copy onto its own key is a new version"):
            return
        has_parts = "-" in self.both.theirs.ask(request).headers.get("etag", "")
        if has_parts and differs("A copy keeps the ETag"):
            return
        if differs("Only `x-amz-tagging-directive` decides"):
            tags = headers.pop("x-amz-tagging", "new=1")
            if headers.get("x-amz-tagging-directive") == "REPLACE":
                headers["x-amz-tagging"] = tags
        if not self.is_in_the_way(key):
            self.learn(key, self.both.ask("PUT", key, {}, headers))

    def delete(self) -> None:
        key = self.key()
        version = self.version(key, 0.5)
        if self._is_deleted_alike(key, version):
            self.learn(key, self.both.ask("DELETE", key, version, self.bypass()))

    def _is_deleted_alike(self, key: str, version: dict[str, str]) -> bool:
        marks_nothing = self.versioning and not version and (key, True) not in self.stored(key)
        if marks_nothing and differs("Every delete in a versioned bucket adds"):
            return False
        if version == {"versionId": "null"} and self.versioning == "Enabled":
            is_marker = self.both.theirs.ask(self.both.request("HEAD", key, version)).status == 405
            if is_marker and differs("A delete marker with the id `null`"):
                return False
        return not self.is_in_the_way(key)

    def delete_many(self) -> None:
        both = self.both
        keys = {key: self.version(key) for key in both.random.choices(self.keys, k=3)}
        listed = [
            element("Object", Key=key, **({"VersionId": version["versionId"]} if version else {}))
            for key, version in keys.items()
            if self._is_deleted_alike(key, version)
        ]
        quiet = both.some(0.3, {"Quiet": ["true", "false"]})
        answer = both.ask(
            "POST", "", {"delete": ""}, self.bypass(), element("Delete", *listed, **quiet)
        )
        for each in answer.document.all("Deleted"):
            if (marker := each.get("DeleteMarkerVersionId")).startswith("@"):
                self.versions[each.get("Key")].append(marker)

    def remove_as_a_file(self) -> None:
        """Remove an object with Python's client. Without versions, that is a DeleteObject."""
        key = self.key()
        if not self.versioning and not key.endswith("/") and (key, True) in self.stored(key):
            self.both.note(f"client.files.remove({key!r})")
            self._remove_file(f"{self.both.bucket}/{key}")
            assert self.both.theirs.ask(self.both.request("DELETE", key)).status == 204

    def tagging(self) -> str:
        tags = self.both.sometimes(self.both.random.choice(TAGS), *BAD_TAGS)
        listed = (element("Tag", Key=name, Value=value) for name, value in tags)
        return element("Tagging", element("TagSet", *listed))

    def tag(self) -> None:
        key, method = self.key(), self.both.random.choice(("PUT", "PUT", "GET", "GET", "DELETE"))
        body = self.tagging() if method == "PUT" else ""
        self.both.ask(method, key, {"tagging": "", **self.version(key)}, {}, body)
