"""Uploads of objects in parts, which clients send in any order, also at the same time.

In the end the object gets the bytes of the parts, which stay where they are.
"""

from __future__ import annotations

import re
import secrets
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import aclosing, asynccontextmanager
from hashlib import md5
from typing import Final, NamedTuple
from xml.etree.ElementTree import Element

from aiohttp import web

from quorate.errors import PathMissing
from quorate.files.client.files import PathInfo
from quorate.files.client.tree import Found, Stage
from quorate.files.client.versions import ETAG, NULL
from quorate.files.client.writers import FileWriter
from quorate.files.entries import Entry, Extent, Kind
from quorate.gateways.s3.calls import Call, document, empty, person
from quorate.gateways.s3.checksums import PREFIX, default_type, joined, new_digest
from quorate.gateways.s3.conditions import check_target
from quorate.gateways.s3.documents import Content, elements_of, number_in, read_document, texts_of
from quorate.gateways.s3.errors import S3Error
from quorate.gateways.s3.folders import no_bytes
from quorate.gateways.s3.lifecycle import abortion_headers
from quorate.gateways.s3.names import is_directory
from quorate.gateways.s3.object_metadata import (
    CHECKSUMS,
    PARTS,
    UPLOAD,
    Notes,
    checksum_elements,
    checksum_headers,
    checksum_notes,
    etag_of,
    iso_time,
    text_in,
)
from quorate.gateways.s3.parts import pack_parts
from quorate.gateways.s3.upload_records import (
    ABOUT,
    ALGORITHM,
    INITIATOR,
    KEY,
    KIND,
    OF_THE_UPLOAD,
    Upload,
    find_upload,
    uploads_in,
)
from quorate.gateways.s3.versions import HEADER, need_bucket
from quorate.gateways.s3.writing import SOURCE, find_source, pour, source_of, sum_up_named

PARTS_MAX: Final = 10_000
PART_BYTES_MIN: Final = 5 * 1024 * 1024
"""S3's limits: of the number of parts, and of the size of all parts but the last one."""
_SUMS: Final = tuple(f"Checksum{name}" for name in CHECKSUMS.values())
_RANGE: Final = re.compile(r"bytes=([0-9]{1,18})-([0-9]{1,18})")


class Part(NamedTuple):
    """A part that has come, and its bytes on the nodes."""

    info: PathInfo
    extents: tuple[Extent, ...]


async def create_upload(call: Call) -> web.StreamResponse:
    """Begin an upload, and return its id."""
    notes = await call.new_notes()
    if call.path and is_directory(call.key):
        raise no_bytes()
    notes[KEY] = call.key.encode()
    if call.gate.caller.accounts is not None:
        notes[INITIATOR] = call.gate.caller.user.encode()
    algorithm = call.headers.get("x-amz-checksum-algorithm", "").lower()
    answer = {}
    if algorithm:
        new_digest(algorithm)
        kind = call.headers.get("x-amz-checksum-type", "").upper() or default_type(algorithm)
        joined(algorithm, kind, [])  # it tells now that they don't fit
        notes |= {ALGORITHM: algorithm.encode(), KIND: kind.encode()}
        answer = {"x-amz-checksum-algorithm": algorithm.upper(), "x-amz-checksum-type": kind}
    elif "x-amz-checksum-type" in call.headers:
        raise S3Error("InvalidRequest", "x-amz-checksum-type needs x-amz-checksum-algorithm")
    now_ms = call.files.tree.now_ms
    upload = f"{now_ms:012x}{secrets.token_hex(16)}"  # so that they are listed by their age

    async def create(stage: Stage) -> None:
        await need_bucket(stage, call.bucket)
        about = Entry(Kind.FILE, b"", now_ms, (), notes)
        await stage.put((*uploads_in(call.bucket), upload, ABOUT), about)

    await call.files.tree.change(create)
    answer |= abortion_headers(call.settings.attributes, call.key, now_ms, call.calendar)
    content = {"Bucket": call.bucket, "Key": call.key, "UploadId": upload}
    return document("InitiateMultipartUploadResult", content, answer)


async def _find(call: Call) -> Upload:
    """Return the upload that a request is about. Raises S3Error."""
    found = await find_upload(call.files.tree, call.bucket, call.query["uploadId"])
    if found is None or found.key != call.key:
        raise _ended()
    return found


def _ended() -> S3Error:
    return S3Error("NoSuchUpload", "there is no such upload: it was completed or aborted")


async def upload_part(call: Call) -> web.StreamResponse:
    """Write a part, in place of an older one with the same number."""
    _part_number(call)
    upload, body = await _find(call), call.body
    algorithm = upload.noted(ALGORITHM)
    sum_up_named(call)
    if algorithm:
        body.sum_up(algorithm)
    async with _part_writer(call, upload) as writer:
        async with aclosing(body.pieces()) as pieces:
            async for piece in pieces:
                await writer.write(piece)
        notes = {ETAG: body.md5.hexdigest().encode(), **checksum_notes(body.checksums)}
        writer.wanted = writer.wanted._replace(attributes=notes)
    sums = {PREFIX + name: value for name, value in body.checksums.items()}
    return empty(headers={"ETag": f'"{body.md5.hexdigest()}"', **sums})


async def copy_part(call: Call) -> web.StreamResponse:
    """Write a part with bytes of another object."""
    _part_number(call)
    upload = await _find(call)
    _, reader, about = await find_source(await source_of(call))
    part = range(reader.size)
    if (given := call.headers.get(f"{SOURCE}-range")) is not None:
        said = _RANGE.fullmatch(given)
        if said is None or int(said[1]) > int(said[2]):
            raise S3Error(
                "InvalidArgument", f"{SOURCE}-range must be bytes=FIRST-LAST, not {given!r}"
            )
        part = range(int(said[1]), int(said[2]) + 1)
        if part.stop > reader.size:
            raise S3Error("InvalidRange", f"the source has no {given}")
    async with _part_writer(call, upload) as writer:
        notes = await pour(reader, part, writer, upload.noted(ALGORITHM))
        writer.wanted = writer.wanted._replace(attributes=notes)
    path = writer.wanted.path
    found = await call.files.tree.find(path)
    if found is None:
        raise _ended()
    described = _described(call.reader_of(path, found).info)
    return document("CopyPartResult", described | {"Size": []}, about)


def _part_number(call: Call) -> int:
    number = call.number("partNumber", 0, PARTS_MAX + 1)
    if not 1 <= number <= PARTS_MAX:
        raise S3Error("InvalidArgument", f"partNumber must be between 1 and {PARTS_MAX}")
    return number


@asynccontextmanager
async def _part_writer(call: Call, upload: Upload) -> AsyncIterator[FileWriter]:
    """Give a writer for a part. Raises S3Error if the upload ends sooner."""

    async def need_upload(stage: Stage) -> Notes:
        if await stage.find((*upload.path, ABOUT)) is None:
            raise PathMissing("the upload has ended")
        return {}

    writer = call.files.writer(call.path, part=True)
    path = (*upload.path, f"{_part_number(call):05d}")
    writer.wanted = writer.wanted._replace(path=path, before=need_upload, replays=False)
    try:
        async with writer:
            yield writer
    except PathMissing:
        raise _ended() from None


async def abort_upload(call: Call) -> web.StreamResponse:
    """Give up an upload: nothing of it stays."""
    upload = await _find(call)
    try:
        await call.files.tree.change(lambda stage: stage.remove_tree(upload.path))
    except PathMissing:
        raise _ended() from None  # it may have been completed
    return empty(204)


async def complete_upload(call: Call) -> web.StreamResponse:
    """Let the object appear, with the parts that the body lists."""
    expected = call.body.take_checksums()  # they are about the object
    request = read_document(await call.body.read(), "CompleteMultipartUpload", "MultipartUpload")
    listed = elements_of(request, "Part")
    if not listed:
        raise S3Error("MalformedXML", "the body lists no part")
    upload = await find_upload(call.files.tree, call.bucket, call.query["uploadId"])
    there = await _parts_there(call, upload) if upload and upload.key == call.key else {}
    if upload is None or not there:
        return await _completed(call, listed)
    parts = _parts_of(listed, {number: info for number, (info, _) in there.items()})
    notes = {name: v for name, v in upload.about.attributes.items() if name not in OF_THE_UPLOAD}
    notes |= _sums_of(upload, parts)
    extents = tuple(extent for info in parts for extent in there[_number_of(info)].extents)
    entry, versions = Entry(Kind.FILE, extents=extents, attributes=notes), call.versions
    _check_whole(call, upload, entry, expected)

    async def join(stage: Stage) -> None:
        nonlocal entry
        await stage.remove_tree(upload.path, frees=True)
        await check_target(call, stage)
        entry = await versions.put(
            stage, Entry(Kind.FILE, b"", stage.now_ms, extents, notes, shared=True)
        )

    try:
        done = await call.files.tree.change(join, [versions.path, upload.path])
    except PathMissing:
        return await _completed(call, listed)
    await versions.bind_acl(notes, done)
    return _tell(call, Found(entry, done), versions.written(done))


def _check_whole(call: Call, upload: Upload, entry: Entry, expected: Mapping[str, str]) -> None:
    """Raise S3Error if the object is not as the request says."""
    for algorithm, value in expected.items():
        whole = text_in(entry.attributes, PREFIX + algorithm)
        if not whole or value not in (whole, whole.partition("-")[0]):
            raise S3Error("BadDigest", f"the parts do not match this {algorithm.upper()}")
    kind, size = map(call.headers.get, ("x-amz-checksum-type", "x-amz-mp-object-size"))
    if kind is not None and kind.upper() != upload.noted(KIND):
        raise S3Error("BadDigest", f"the upload was not created with x-amz-checksum-type {kind}")
    if size is not None and number_in(size, "x-amz-mp-object-size") != entry.size:
        raise S3Error("InvalidRequest", f"the parts have {entry.size} bytes, not {size}")


async def _parts_there(call: Call, upload: Upload) -> dict[int, Part]:
    """Return the parts that have come, by their numbers."""
    there: dict[int, Part] = {}
    tree = call.files.tree
    if directory := await tree.find(upload.path):
        async with aclosing(tree.pages(directory.entry.id)) as pages:
            async for page in pages:
                for name, found in page:
                    info = call.reader_of((*upload.path, name), found).info
                    there[_number_of(info)] = Part(info, found.entry.extents)
    return there


async def _completed(call: Call, listed: Sequence[Element]) -> web.StreamResponse:
    """Answer again for an upload that was completed: the client may not have heard of it."""
    found = await call.versions.look("")
    notes = found.found.entry.attributes if found else {}
    if found is None or notes.get(UPLOAD) != call.query["uploadId"].encode():
        raise _ended()
    if text_in(notes, ETAG) != _etag_of([each.findtext("ETag", "") for each in listed]):
        raise S3Error("InvalidPart", "the upload was completed with other parts")
    await call.versions.bind_acl(notes, found.found.revision)
    return _tell(call, found.found, {} if found.id == NULL else {HEADER: found.id})


def _tell(call: Call, found: Found, headers: dict[str, str]) -> web.StreamResponse:
    """Return the response about the new object."""
    info = call.reader_of(call.versions.path, found).info
    content = {
        "Location": call.location,
        "Bucket": call.bucket,
        "Key": call.key,
        "ETag": etag_of(info),
        **checksum_elements(checksum_headers(info)),
    }
    return document(
        "CompleteMultipartUploadResult", content, headers | call.expiration(found.entry)
    )


def _parts_of(listed: Sequence[Element], there: Mapping[int, PathInfo]) -> list[PathInfo]:
    """Return the parts that a client lists. Raises S3Error if they can't be an object."""
    parts: list[PathInfo] = []
    last = 0
    for element in listed:
        # Some clients send back all that a listing of the parts has said.
        each = texts_of(element, ("PartNumber", "ETag", *_SUMS), ("Size", "LastModified"))
        number = number_in(each.get("PartNumber", ""), "PartNumber")
        info = there.get(number)
        if number <= last:
            raise S3Error("InvalidPartOrder", "the parts are not listed in ascending order")
        if info is None or each.get("ETag", "").strip('"') != etag_of(info).strip('"'):
            raise S3Error("InvalidPart", f"part {number} was not uploaded, or does not match")
        if parts and parts[-1].size < PART_BYTES_MIN:
            raise S3Error("EntityTooSmall", f"part {last} has less than {PART_BYTES_MIN} bytes")
        sums = checksum_elements(checksum_headers(info))
        for name in _SUMS:
            if each.get(name) and each[name] != sums.get(name):
                raise S3Error("InvalidPart", f"part {number} has a different {name}")
        parts.append(info)
        last = number
    return parts


def _etag_of(parts: Sequence[str]) -> str:
    """Return the ETag of an object from those of its parts; "" if they are no MD5s."""
    try:
        digests = bytes.fromhex("".join(each.strip('"') for each in parts))
    except ValueError:
        return ""
    return f"{md5(digests, usedforsecurity=False).hexdigest()}-{len(parts)}"


def _sums_of(upload: Upload, parts: Sequence[PathInfo]) -> Notes:
    """Return the notes about the whole object that follow from its parts."""
    algorithm = upload.noted(ALGORITHM)
    sums = [(text_in(info.attributes, PREFIX + algorithm), info.size) for info in parts]
    notes = {
        ETAG: _etag_of([etag_of(info) for info in parts]).encode(),
        UPLOAD: upload.id.encode(),
        PARTS: pack_parts((size, checksum) for checksum, size in sums),
    }
    if algorithm:
        notes |= checksum_notes({algorithm: joined(algorithm, upload.noted(KIND), sums)})
    return notes


async def list_parts(call: Call) -> web.StreamResponse:
    """List the parts of an upload that have come."""
    upload = await _find(call)
    most, after = call.number("max-parts", 1000, 1000), call.number("part-number-marker", 0, 99999)
    parts = await _parts_there(call, upload)
    there = [info for number, (info, _) in parts.items() if number > after]
    page = there[:most]
    content: dict[str, Content] = {
        "Bucket": call.bucket,
        "Key": call.key,
        "UploadId": upload.id,
        "Initiator": person(upload.noted(INITIATOR) or call.owner),
        "Owner": person(upload.noted(INITIATOR) or call.owner),
        "StorageClass": "STANDARD",
        "PartNumberMarker": after,
        "NextPartNumberMarker": _number_of(page[-1]) if page else after,
        "MaxParts": most,
        "IsTruncated": len(there) > most,
        "ChecksumAlgorithm": upload.noted(ALGORITHM).upper() or [],
        "ChecksumType": upload.noted(KIND) or [],
        "Part": [{"PartNumber": _number_of(info), **_described(info)} for info in page],
    }
    headers = abortion_headers(call.settings.attributes, call.key, upload.begun_ms, call.calendar)
    return document("ListPartsResult", content, headers)


def _number_of(info: PathInfo) -> int:
    """Return the number of a part, or 0 for another file of an upload."""
    name = info.path.rpartition("/")[2]
    return int(name) if name.isdecimal() else 0


def _described(info: PathInfo) -> dict[str, Content]:
    sums = checksum_elements(checksum_headers(info))
    sums.pop("ChecksumType", None)
    return {"LastModified": iso_time(info), "ETag": etag_of(info), "Size": info.size, **sums}
