"""What the store keeps about files: one key for each name in a directory.

A key is the id of the directory, then the name. So a directory is renamed by changing its own key,
however much is in it. The bytes of files are chunks on the nodes, and an entry says on which.
"""

from __future__ import annotations

import enum
from collections.abc import Mapping, Sequence
from hashlib import blake2b
from typing import Final

import msgspec

from quorate.errors import InvalidRequest, NameTooLong
from quorate.store.types import Range, prefix_end

ENTRIES: Final = b"quorate.files/"
"""How the keys of all entries begin."""
WRITERS: Final = b"quorate.writers/"
"""How the keys of permits begin: a client may publish what it wrote while its key exists."""
OBJECT_KEYS: Final = b"quorate.objects/"
"""How all keys begin if the bytes are in an object store: see `quorate.files.objects.keys`."""
BINDING: Final = OBJECT_KEYS + b"binding"
"""The key that names this object store, in JSON."""
ROOT: Final = bytes(8)
"""The id of the directory that has all others."""
TRASH: Final = bytes(7) + b"\1"
"""The id of the directory that no path leads to. What was deleted waits there for its end."""
KEPT: Final = bytes(7) + b"\3"
"""Another one. Removed files wait there that can be restored, in the order in which they go."""
OPEN: Final = bytes(7) + b"\2"
"""Another one. Removed files are there as long as a client has them open, by leases."""
QUOTAS: Final = bytes(7) + b"\4"
"""Another one. It has the counts of top directories with a quota: see `quorate.files.quotas`."""
ID_BYTES: Final = 8
NAME_BYTES_MAX: Final = 1024
"""S3's limit of a whole key. Most file systems allow 255."""
PATH_BYTES_MAX: Final = 4096
HOLE: Final = -1
"""In the place of an extent: bytes that nobody has written, which are zeros."""
INDEXED: Final = 1 << 31
"""Added to the place of an extent that is an index, so that older releases fail to read it."""
TARGET: Final = "target"
"""The attribute of a symbolic link that has its path."""
SPECIAL: Final = "special"
"""The attribute of a link that mounts show as a named pipe or a socket. To all other clients, and
to older releases, it is a link that leads nowhere: they keep it, and can't take it for a file."""
KEEP_SECONDS: Final = "keep.seconds"
"""The attribute of a top directory that says how long removed files can be restored."""
REMOVED_FROM: Final = "removed.from"
"""The attribute of such a file that has its path."""
REMOVED_MODES: Final = "removed.modes"
"""The attribute with the modes and owners of the directories on this path, if any has some."""
RULES: Final = "s3-lifecycle"
"""The attribute of a top directory with its lifecycle rules."""
MADE: Final = "made"
"""The attribute of a directory that was made for its own sake. S3 leaves it when it is empty."""
IMPLIED: Final = "implied"
"""The attribute of a directory that was only made on the way to something. It is no key of S3."""
AGE_FROM: Final = "age.from"
"""The attribute of a file with the Unix millisecond from which its age counts, if it got a new
name, mode or owner. That of a directory says when all that is in it arrived at its path."""
OWN_COPIES: Final = "copies"
"""The attribute of a top directory that has its own number of copies."""
CHUNK_BYTES: Final = 64 * 1024 * 1024
BLOCK_BYTES: Final = 64 * 1024
"""Each block of a chunk has a checksum of its own, so that a part can be read and checked."""


class Kind(enum.IntEnum):
    """What a name stands for."""

    FILE = 0
    DIRECTORY = 1
    LINK = 2


class Extent(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """Bytes that were written together, and the nodes that have them.

    They are cut into chunks of `CHUNK_BYTES`, but for the last one.
    """

    id: bytes
    """The name of its chunks on the nodes. Other bytes have another one."""
    size: int
    nodes: tuple[int, ...]
    """The nodes that have any of the chunks."""
    places: bytes
    """For each chunk `copies` places in `nodes`."""
    copies: int

    @property
    def chunks(self) -> int:
        """The number of its chunks."""
        return -(-self.size // CHUNK_BYTES)

    def holders(self, chunk: int) -> tuple[int, ...]:
        """Return the nodes that have a chunk."""
        row = self.places[chunk * self.copies : (chunk + 1) * self.copies]
        return tuple(dict.fromkeys(self.nodes[place] for place in row))


class Slice(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """Some of a file's bytes, which follow each other in one extent, or in what an index lists.

    Slices without bytes name the extents that an index uses, in its order: `first` is how many
    places after the index such an extent is, or 0 if the file has dropped it. Older releases keep
    these when they rewrite or join entries, while they would drop a new field.
    """

    extent: int
    """The extent's place in its entry, or HOLE: then the bytes are zeros."""
    first: int
    size: int


class Posix(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """What only a mounted directory shows of a file or directory."""

    mode: int
    """The permissions, without the kind."""
    user: int
    group: int
    nanoseconds: int = 0
    """What the time of the last write has beyond its milliseconds."""
    changed_ms: int = 0
    """When the entry was changed, if that was not when the bytes were written."""


class Entry(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """A file, directory or symbolic link, as the store keeps it under its name."""

    kind: Kind
    id: bytes = b""
    """Of a directory: the beginning of its entries' keys. Of a file or link: see `identity_of`."""
    modified_ms: int = 0
    """In Unix milliseconds, by the clocks of the store's servers, unless a program has set it."""
    extents: tuple[Extent, ...] = ()
    """The bytes of a file, in order unless it has a layout. Most files have one extent."""
    attributes: Mapping[str, bytes] = {}
    """What faces note about it, such as a content type."""
    shared: bool = False
    """Whether another file may have the same bytes, after a copy."""
    written: int = 0
    """The revision that wrote the file, if the entry was replaced since for another reason."""
    layout: tuple[Slice, ...] = ()
    """The bytes of a file that was changed in place; empty if the extents follow each other."""
    posix: Posix | None = None
    """None if no mounted directory has changed it."""

    @property
    def slices(self) -> tuple[Slice, ...]:
        """What the bytes of the file are, in order."""
        return self.layout or tuple(
            Slice(place, 0, extent.size) for place, extent in enumerate(self.extents)
        )

    @property
    def size(self) -> int:
        """The number of bytes."""
        return sum(part.size for part in self.layout or self.extents)


def copies_in(top: Entry) -> int:
    """Return a top directory's own number of copies, or 0 if it follows the cluster."""
    noted = top.attributes.get(OWN_COPIES, b"") if top.kind is Kind.DIRECTORY else b""
    return int(noted) if len(noted) == 1 and noted.isdigit() else 0


def written_ms(entry: Entry) -> int:
    """Return from when the age of a file counts. A file that was given an old time is new."""
    changed_ms = entry.posix.changed_ms if entry.posix else 0
    return max(entry.modified_ms, arrived_ms(entry) or changed_ms)


def arrived_ms(entry: Entry) -> int:
    """Return the time in the attribute `AGE_FROM`, or 0."""
    noted = entry.attributes.get(AGE_FROM, b"")
    return int(noted) if noted.isdigit() and len(noted) < 20 else 0


def arriving(entry: Entry, now_ms: int) -> Entry:
    """Return a file or directory whose age begins again, as that of a copy in S3 does.

    Otherwise a lifecycle rule would delete an old file as soon as it is below the rule's prefix.
    """
    noted = {**entry.attributes, AGE_FROM: b"%d" % now_ms}
    return entry if entry.kind is Kind.LINK else msgspec.structs.replace(entry, attributes=noted)


def joined(entries: Sequence[Entry]) -> tuple[tuple[Extent, ...], tuple[Slice, ...]]:
    """Return the extents and the layout of a file that has the bytes of others, in this order."""
    extents = tuple(extent for entry in entries for extent in entry.extents)
    if not any(entry.layout for entry in entries):
        return extents, ()
    layout: list[Slice] = []
    before = 0
    for entry in entries:
        for part in entry.slices:
            place = part.extent if part.extent == HOLE else part.extent + before
            layout.append(Slice(place, part.first, part.size))
        before += len(entry.extents)
    return extents, tuple(layout)


def locks_prefix(identity: bytes) -> bytes:
    """Return how the keys with the locks on a file begin."""
    return key_of(OPEN, f"lock-{identity.hex()}-")


def identity_of(entry: Entry, revision: int) -> bytes:
    """Return what tells a file from others that get its name, through all its versions.

    An entry has it as its id once the file was changed in place or renamed. Until then, it follows
    from the first version.
    """
    first = entry.extents[0].id if entry.extents else b""
    return entry.id or blake2b(first + revision.to_bytes(8), digest_size=ID_BYTES).digest()


def extent_of(file: bytes, size: int, rows: list[tuple[int, ...]]) -> Extent:
    """Return an extent whose chunks are on these nodes."""
    nodes = tuple(dict.fromkeys(node for row in rows for node in row))
    copies = max(map(len, rows), default=0)
    if len(nodes) > 256:
        raise InvalidRequest(f"the file has chunks on {len(nodes)} nodes, at most 256 are possible")
    # A chunk with fewer copies repeats its first one.
    even = ((*row, *row[:1] * (copies - len(row))) for row in rows)
    places = bytes(nodes.index(node) for row in even for node in row)
    return Extent(file, size, nodes, places, copies)


_encoder: Final = msgspec.msgpack.Encoder()
_decoder: Final = msgspec.msgpack.Decoder(Entry)


def encode_entry(entry: Entry) -> bytes:
    """Return an entry as the store keeps it."""
    return _encoder.encode(entry)


def decode_entry(encoded: bytes) -> Entry:
    """Return the entry that `encode_entry` encoded. Raises InvalidRequest for other bytes."""
    try:
        return _decoder.decode(encoded)
    except msgspec.DecodeError as error:
        raise InvalidRequest(
            f"a key below {ENTRIES!r} is not a valid file entry: {error}"
        ) from error


def key_of(directory: bytes, name: str) -> bytes:
    """Return the key of a name in a directory."""
    return ENTRIES + directory + encode_name(name)


def permit_key(number: int) -> bytes:
    """Return the key of a permit to publish files."""
    return WRITERS + b"%x" % number


def left_key(node: int) -> bytes:
    """Return the key that exists once a node has left the cluster, or is about to."""
    return WRITERS + b"left-%x" % node


def content_of(directory: bytes, after: str = "", limit: int = 0, revision: int = 0) -> Range:
    """Return the query for a directory's entries, by name."""
    start = key_of(directory, after) + b"\0" if after else ENTRIES + directory
    return Range(start, prefix_end(ENTRIES + directory), limit, revision)


def encode_name(name: str) -> bytes:
    """Return the bytes of a name. A mounted directory may have names that are not UTF-8."""
    return name.encode("utf-8", "surrogateescape")


def top_in(path: Sequence[str]) -> bytes:
    """Return the name of the top directory that a file is in; empty if it is in none."""
    return encode_name(path[0]) if len(path) > 1 else b""


def directory_in(key: bytes) -> bytes:
    """Return the id of the directory in an entry's key."""
    return key[len(ENTRIES) : len(ENTRIES) + ID_BYTES]


def name_in(key: bytes) -> str:
    """Return the name in an entry's key."""
    return key[len(ENTRIES) + ID_BYTES :].decode("utf-8", "surrogateescape")


def parse_path(path: str) -> tuple[str, ...]:
    """Split a path into names; () is the directory with all others. A slash at an end is ignored.

    Raises InvalidRequest for names that can't be, and NameTooLong.
    """
    names = tuple(path.strip("/").split("/")) if path.strip("/") else ()
    for name in names:
        if name in ("", ".", ".."):
            shown = "an empty name" if not name else f"the name {name!r}"
            raise InvalidRequest(f"invalid path {path!r}: it contains {shown}")
        if "\0" in name:
            raise InvalidRequest(f"invalid path {path!r}: a name can't contain a null byte")
        try:
            size = len(encode_name(name))
        except UnicodeEncodeError as error:
            raise InvalidRequest(f"{path!r} can't be encoded as UTF-8") from error
        if size > NAME_BYTES_MAX:
            raise NameTooLong(f"a name is {size} bytes long, but the limit is {NAME_BYTES_MAX}")
    if len(path) > PATH_BYTES_MAX:
        raise NameTooLong(
            f"a path is {len(path)} characters long, but the limit is {PATH_BYTES_MAX}"
        )
    return names
