"""How unfinished uploads are kept.

Each has a hidden directory with a file for each part, and one that says what the object will be.
"""

from __future__ import annotations

import asyncio
from typing import Final, NamedTuple

from quorate.files.client.tree import HIDDEN, PAGE, Path, Tree, found_in
from quorate.files.entries import Entry, key_of
from quorate.gateways.s3.names import UPLOADS
from quorate.gateways.s3.object_metadata import text_in
from quorate.gateways.s3.snapshots import Snapshot

ABOUT: Final = "about"
"""The name of the file that has what is known of the object."""
KEY: Final = "s3-key"
ALGORITHM: Final = "s3-checksum-algorithm"
KIND: Final = "s3-checksum-type"
INITIATOR: Final = "s3-initiator"
OF_THE_UPLOAD: Final = (KEY, ALGORITHM, KIND, INITIATOR)
"""The notes of that file which the object does not get."""
AT_ONCE: Final = 100
"""How many uploads are looked at together."""


class Upload(NamedTuple):
    """An unfinished upload."""

    id: str
    path: Path
    """Its directory."""
    about: Entry

    @property
    def key(self) -> str:
        """The key of the object."""
        return self.noted(KEY)

    @property
    def begun_ms(self) -> int:
        """When it was created."""
        return self.about.modified_ms

    def noted(self, name: str) -> str:
        """Return something that is known of the object, or nothing."""
        return text_in(self.about.attributes, name)


def uploads_in(bucket: str) -> Path:
    """Return the directory with the unfinished uploads of a bucket."""
    return (bucket, HIDDEN, UPLOADS)


async def find_upload(tree: Tree, bucket: str, upload: str) -> Upload | None:
    """Return an upload by its id, or None."""
    if not (upload.isalnum() and upload.isascii() and len(upload) <= 64):
        return None
    path = (*uploads_in(bucket), upload)
    found = await tree.find((*path, ABOUT))
    return None if found is None else Upload(upload, path, found.entry)


async def all_uploads(snapshot: Snapshot) -> list[Upload]:
    """Return the uploads of a bucket."""
    above = uploads_in(snapshot.bucket)
    directory = await snapshot.find(above[1:])
    if directory is None:
        return []
    named = [each async for each in snapshot.names(directory.entry.id, PAGE)]
    uploads: list[Upload] = []
    for start in range(0, len(named), AT_ONCE):
        some = named[start : start + AT_ONCE]
        abouts = await asyncio.gather(*(snapshot.get(key_of(e.entry.id, ABOUT)) for _, e in some))
        for (name, _), about in zip(some, abouts, strict=True):
            if about is not None:
                uploads.append(Upload(name, (*above, name), found_in(about).entry))
    return uploads
