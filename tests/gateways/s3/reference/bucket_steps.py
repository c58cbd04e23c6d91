"""Steps that list a bucket, and change its settings."""

from __future__ import annotations

from tests.gateways.s3.reference.comparison import Comparison
from tests.gateways.s3.reference.differences import differs
from tests.gateways.s3.reference.object_steps import ObjectSteps, element
from tests.gateways.s3.reference.side import Node, Request
from tests.gateways.s3.reference.upload_steps import UploadSteps

PAGES_MAX = 8
OBJECTS, PREFIXES = ("Contents", "Version", "DeleteMarker"), "CommonPrefixes"


class BucketSteps:
    def __init__(self, both: Comparison, objects: ObjectSteps, uploads: UploadSteps) -> None:
        self.both, self.objects, self.uploads = both, objects, uploads

    def create(self, *, with_lock: bool) -> None:
        self.both.ask("PUT", "", {}, {"x-amz-bucket-object-lock-enabled": str(with_lock).lower()})
        self.objects.has_lock, self.objects.versioning = with_lock, "Enabled" * with_lock
        self.objects.versions.clear()

    def set_versioning(self, status: str = "") -> None:
        both = self.both
        status = status or both.sometimes(both.random.choice(("Enabled", "Suspended")), "On")
        if differs("A multipart upload becomes a version"):
            self.uploads.abort_all()
        body = element("VersioningConfiguration", Status=status)
        if both.ask("PUT", "", {"versioning": ""}, {}, body).status == 200:
            self.objects.versioning = status

    def describe(self) -> None:
        method, query = self.both.random.choice(
            [("HEAD", {}), ("GET", {"versioning": ""}), ("GET", {"location": ""}), ("PUT", {})]
        )
        self.both.ask(method, "", query)

    def ask_a_missing_bucket(self) -> None:
        both = self.both
        method, key = both.random.choice(("GET", "HEAD", "DELETE")), both.random.choice(("", "a"))
        both.send(Request(both.sometimes(method, "PUT") if key else method, "missing", key))

    def tag(self) -> None:
        method = self.both.random.choice(("PUT", "GET", "GET", "DELETE"))
        body = self.objects.tagging() if method == "PUT" else ""
        self.both.ask(method, "", {"tagging": ""}, {}, body)

    def beginning(self) -> str:
        """Return a key, or how one begins."""
        key = self.objects.key()
        cuts = [place + 1 for place, each in enumerate(key) if each == "/"]
        return key[: self.both.random.choice([*cuts, *cuts, *range(1, len(key) + 1)])]

    def _listing(self, marker: str) -> dict[str, str]:
        both = self.both
        query = both.some(0.4, {"prefix": [self.beginning()], "encoding-type": ["url"]})
        query |= both.some(0.5, {"delimiter": ["/", "/", "/", "/", "-", "b", "a/", ""]})
        query |= both.some(0.6, {"max-keys": ["1", "1", "2", "3", "5", "0", "1000", "5000"]})
        query |= both.some(0.2, {marker: [self.beginning(), self.objects.key()]})
        is_outside = not query.get(marker, "").startswith(query.get("prefix", ""))
        if is_outside and differs("A listing's starting point"):
            query.pop(marker, None)
        return query | both.some(0.02, {"max-keys": ["-1", "x"], "encoding-type": ["hex"]})

    def _list(self, query: dict[str, str]) -> None:
        """Read page after page."""
        stored = self.objects.stored()
        current = [key for key, is_current in stored if is_current]
        size = query.get("max-keys", "")
        is_plain = len(current) == len(stored) or "versions" in query
        is_plain &= query.get("delimiter", "") in ("", "/") and query.get("prefix") not in current
        is_plain &= size != "0" and not any(key.endswith("/") for key in current)
        if size.isdecimal() and not is_plain and differs("Pages end exactly"):
            self._list_in_our_pages(query)
            query = {name: value for name, value in query.items() if name != "max-keys"}
        for _ in range(PAGES_MAX):
            answer = self.both.send(Request("GET", self.both.bucket, "", query, current=current))
            if answer.document.get("IsTruncated") != "true":
                return
            query = query | _next_page(answer.document)

    def _list_in_our_pages(self, query: dict[str, str]) -> None:
        """Demand that our pages together are our listing in one page, which MinIO then judges."""
        both, size = self.both, int(query["max-keys"])
        both.note(f"only to us, page by page: {query}")
        query = {name: value for name, value in query.items() if name != "encoding-type"}
        whole = both.ours.ask(both.request("GET", "", query | {"max-keys": "1000"})).document
        pages = [both.ours.ask(both.request("GET", "", query)).document]
        while pages[-1].get("IsTruncated") == "true":
            assert len(pages[-1].all(*OBJECTS, PREFIXES)) == size
            request = both.request("GET", "", query | _next_page(pages[-1]))
            pages.append(both.ours.ask(request).document)
            assert 0 < len(pages[-1].all(*OBJECTS, PREFIXES)) <= size
            assert len(pages) <= len(whole.children)
        for tags in (OBJECTS, [PREFIXES]):
            joined = [each for page in pages for each in page.all(*tags)]
            assert joined == (whole.all(*tags) if size else [])

    def list_objects(self) -> None:
        self._list(self._listing("marker"))

    def list_objects_v2(self) -> None:
        # MinIO's clients ask for metadata in listings.
        more = self.both.some(0.2, {"fetch-owner": ["true", "false"], "metadata": ["true"]})
        self._list({"list-type": "2"} | self._listing("start-after") | more)

    def list_versions(self) -> None:
        more = self.both.some(0.1, {"metadata": ["true"]})
        self._list({"versions": ""} | self._listing("key-marker") | more)

    def list_everything(self) -> None:
        for query in ({"versions": ""}, {"list-type": "2"}, {"delimiter": "/"}):
            self._list(query)

    def delete_if_empty(self) -> None:
        self.uploads.abort_all()
        if self.both.ask("DELETE").status == 204:
            self.create(with_lock=self.objects.has_lock)


def _next_page(page: Node) -> dict[str, str]:
    if page.tag == "ListVersionsResult":
        key, version = page.get("NextKeyMarker"), page.get("NextVersionIdMarker")
        return {"key-marker": key, "version-id-marker": version}
    if token := page.get("NextContinuationToken"):
        return {"continuation-token": token}
    return {"marker": page.get("NextMarker")}
