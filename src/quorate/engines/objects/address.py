"""Reads the URLs of the places for files."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Final, NamedTuple
from urllib.parse import parse_qsl, unquote

from quorate.errors import ConfigurationError, InvalidRequest
from quorate.platforms import file_names

ENCRYPTION: Final = {"sse": "ServerSideEncryption", "sse_kms_key_id": "SSEKMSKeyId"}
"""The options for server-side encryption, named as in the AWS CLI, with S3's parameters."""
OPTIONS: Final = {
    "s3": ("collect", "endpoint", "region", "profile", *ENCRYPTION),
    "hdfs": ("collect",),
    "file": ("collect",),
}
EXAMPLES: Final = "s3://bucket/prefix, hdfs://namenode:8020/path or file:/shared/directory"


class FilesAddress(NamedTuple):
    """The parts of a URL. `host` is the bucket or the name node, and `path` has no end slash."""

    scheme: str
    host: str
    path: str
    options: Mapping[str, str]

    @property
    def url(self) -> str:
        """The URL without its options."""
        if self.scheme == "file":
            return f"file:{self.path}"
        return f"{self.scheme}://{self.host}{self.path}"

    @property
    def collects(self) -> bool:
        """Whether the client offers to collect garbage in the background."""
        return self.options.get("collect") != "no"


def encryption_in(options: Mapping[str, str]) -> dict[str, str]:
    """Return the parameters of S3's writes for the options of a URL. Raises InvalidRequest."""
    if options.get("sse", "AES256") not in ("AES256", "aws:kms"):
        raise InvalidRequest("the option sse must be AES256 or aws:kms")
    key_id = options.get("sse_kms_key_id")
    if key_id is not None and (not key_id or options.get("sse") != "aws:kms"):
        raise InvalidRequest("the option sse_kms_key_id needs a value, and sse=aws:kms")
    return {name: options[option] for option, name in ENCRYPTION.items() if option in options}


def parse_files_address(url: str) -> FilesAddress:
    """Return the parts of a URL. Raises InvalidRequest, which never repeats what may be secret."""
    scheme, _, rest = url.partition(":")
    if scheme not in OPTIONS or (scheme != "file" and not rest.startswith("//")):
        raise InvalidRequest(f"unknown engine in the files URL: use {EXAMPLES}")
    if scheme != "file" and "@" in rest:
        raise ConfigurationError(
            f"{scheme}:// URLs can't contain credentials: provide them in the usual way, such as "
            f"with {'AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY' if scheme == 's3' else 'kinit'}"
        )
    place, _, query = rest.removeprefix("//").partition("?")
    options = dict(parse_qsl(query, keep_blank_values=True))
    if not options.keys() <= set(OPTIONS[scheme]):
        raise InvalidRequest(
            f"a files URL with {scheme}: accepts only the options {', '.join(OPTIONS[scheme])}"
        )
    if options.get("collect", "yes") not in ("yes", "no"):
        raise InvalidRequest("the option collect in the files URL must be yes or no")
    encryption_in(options)
    host, slash, path = ("", "", place) if scheme == "file" else place.partition("/")
    path = unquote(slash + path)
    path = file_names.in_url(path) if scheme == "file" else path
    if scheme == "file" and not path.startswith("/"):
        raise InvalidRequest(
            "the files URL needs an absolute path after file:, so that all clients find the same "
            "files"
        )
    if scheme != "file" and not re.fullmatch(r"[\w.-]+(:\d+)?", host):
        raise InvalidRequest(f"the files URL has no bucket or host: use {EXAMPLES}")
    names = [name for name in path.split("/") if name]
    if {".", ".."} & set(names):
        raise InvalidRequest("the path in the files URL can't contain . or ..")
    return FilesAddress(scheme, host, "".join(f"/{name}" for name in names), options)
