"""Steps of uploads in parts."""

from __future__ import annotations

from dataclasses import dataclass, field

from tests.gateways.s3.reference.comparison import Comparison
from tests.gateways.s3.reference.differences import differs
from tests.gateways.s3.reference.object_steps import OTHER_ETAG, ObjectSteps, element

LARGE = b"." * (5 * 1024 * 1024)
"""The smallest part that others may follow."""


@dataclass
class Upload:
    key: str
    id: str
    parts: dict[int, str] = field(default_factory=dict)
    """The ETag of each."""


class UploadSteps:
    def __init__(self, both: Comparison, objects: ObjectSteps) -> None:
        self.both, self.objects = both, objects
        self.open: list[Upload] = []
        self.ended: list[Upload] = []

    def create(self) -> None:
        key = self.objects.key()
        if key.endswith("/") and differs("A folder has no content"):
            return
        answer = self.both.ask("POST", key, {"uploads": ""}, self.objects.new_headers(key))
        if answer.status == 200:
            self.open.append(Upload(key, answer.document.get("UploadId")))

    def _upload(self) -> Upload | None:
        if not self.open:
            self.create()
        upload = self.both.random.choice(self.open[-2:]) if self.open else None
        return self.both.sometimes(upload, *self.ended, share=0.08) if self.ended else upload

    def _part(self, upload: Upload, headers: dict[str, str], body: bytes) -> None:
        number = self.both.sometimes(self.both.random.choice((1, 1, 2, 2, 3, 10_000)), 0, 10_001)
        query = {"uploadId": upload.id, "partNumber": str(number)}
        answer = self.both.ask("PUT", upload.key, query, headers, body)
        if answer.status == 200:
            upload.parts[number] = answer.headers.get("etag") or answer.document.get("ETag")

    def send_part(self) -> None:
        if upload := self._upload():
            body = self.both.sometimes(b".", LARGE, share=0.3) + self.both.random.randbytes(5)
            self._part(upload, {}, self.both.sometimes(body, b""))

    def copy_part(self) -> None:
        ranges = {"x-amz-copy-source-range": ["bytes=0-0", "bytes=1-4", "bytes=0-999", "1-2"]}
        source = self.objects.source()
        if source["x-amz-copy-source"].partition("?")[0].endswith("/") and differs(
            "A folder has no"
        ):
            return
        if upload := self._upload():
            self._part(upload, source | self.both.some(0.4, ranges), b"")

    def list_parts(self) -> None:
        if upload := self._upload():
            # MinIO's process ends if no part comes after the marker.
            markers = [str(each) for each in (0, *sorted(upload.parts)[:-1])]
            paging = {"max-parts": ["1", "2", "1000"], "part-number-marker": markers}
            self.both.ask("GET", upload.key, {"uploadId": upload.id, **self.both.some(0.4, paging)})

    def list_uploads(self) -> None:
        # MinIO takes the prefix for a whole key, and lists the uploads of that one.
        key = self.objects.key()
        others = [each for each in self.open if each.key.startswith(key) and each.key != key]
        if not (others and differs("Unfinished uploads are listed by any prefix")):
            self.both.ask("GET", "", {"uploads": "", "prefix": key})

    def complete(self) -> None:
        both, upload = self.both, self._upload()
        if upload is None or self.objects.is_in_the_way(upload.key):
            return
        parts = [each for each in sorted(upload.parts.items()) if both.random.random() < 0.8]
        parts = both.sometimes(
            parts or sorted(upload.parts.items()),
            parts[::-1],
            [*parts, (7, OTHER_ETAG)],
            [(1, OTHER_ETAG)],
        )
        listed = (element("Part", PartNumber=number, ETag=etag) for number, etag in parts)
        headers = self.objects.conditions(upload.key, ["if-match", "if-none-match"], 0.08)
        if upload in self.ended and differs("Completing an upload again"):
            headers = {}
        if self.objects.matches_nothing(upload.key, headers):
            del headers["if-match"]
        body = element("CompleteMultipartUpload", *listed)
        answer = both.ask("POST", upload.key, {"uploadId": upload.id}, headers, body)
        self.objects.learn(upload.key, answer)
        if answer.status == 200:
            self._end(upload)

    def abort(self) -> None:
        if upload := self._upload():
            self.both.ask("DELETE", upload.key, {"uploadId": upload.id})
            self._end(upload)

    def abort_all(self) -> None:
        for upload in list(self.open):
            self.both.ask("DELETE", upload.key, {"uploadId": upload.id})
            self._end(upload)

    def _end(self, upload: Upload) -> None:
        if upload in self.open:
            self.open.remove(upload)
            self.ended.append(upload)
