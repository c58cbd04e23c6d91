"""Writes and reads the small XML documents of S3's API."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Final, TypeAlias
from xml.etree.ElementTree import Element, TreeBuilder
from xml.parsers import expat
from xml.sax.saxutils import escape

from quorate.gateways.s3.errors import S3Error, unsupported

NAMESPACE: Final = "http://s3.amazonaws.com/doc/2006-03-01/"
NOT_IN_XML: Final = re.compile("[^\t\n\r\x20-\ud7ff\ue000-\ufffd\U00010000-\U0010ffff]")
_CONTROL: Final = re.compile(
    rb"[\x01-\x08\x0b\x0c\x0e-\x1f]|&#(x0*1?[0-9a-fA-F]|0*[12]?\d|0*3[01]);"
)
_STAND_IN: Final = 0xFDD0
"""The first of 32 code points that Unicode leaves to programs."""
_STAND_INS: Final = re.compile(rb"\xef\xb7[\x90-\xaf]|&#(x0*[fF][dD][dDeE].|0*6[45]\d{3});")


class Markup(str):
    """Elements that are written already."""

    __slots__ = ()


Content: TypeAlias = str | int | bool | Mapping[str, "Content"] | Sequence["Content"]
"""Text, elements by their names, or several elements of one name."""


def write_document(name: str, content: Content, *, namespace: str = NAMESPACE) -> bytes:
    """Return a document with one element that has everything."""
    parts = ['<?xml version="1.0" encoding="UTF-8"?>\n']
    _write(parts, name, content, f' xmlns="{namespace}"' if namespace else "")
    return "".join(parts).encode()


def write_elements(elements: Iterable[tuple[str, Content]]) -> Markup:
    """Return elements in this order, also if their names come several times."""
    parts: list[str] = []
    for name, content in elements:
        _write(parts, name, content)
    return Markup("".join(parts))


def escaped(text: str) -> str:
    """Return text as it stands in a document. Characters that XML can't have are replaced."""
    return escape(NOT_IN_XML.sub("\ufffd", text), {"\r": "&#13;"})


def _write(parts: list[str], name: str, content: Content, attributes: str = "") -> None:
    if isinstance(content, Markup):
        parts.append(content)
    elif isinstance(content, bool):
        _write(parts, name, "true" if content else "false", attributes)
    elif isinstance(content, str | int):
        parts.append(f"<{name}{attributes}>{escaped(str(content))}</{name}>")
    elif isinstance(content, Mapping):
        parts.append(f"<{name}{attributes}>")
        for inner, value in content.items():
            _write(parts, inner, value)
        parts.append(f"</{name}>")
    else:
        for each in content:
            _write(parts, name, each)


def read_document(body: bytes, *names: str) -> Element:
    """Return the outermost element, which has one of these names. Raises S3Error.

    No name has its namespace.
    """
    builder = TreeBuilder()
    parser = expat.ParserCreate(namespace_separator=" ")

    def refuse(*_: object) -> None:
        # Definitions can make a small document endless.
        raise S3Error("MalformedXML", "the XML has a document type, which is not allowed")

    parser.StartDoctypeDeclHandler = refuse
    parser.StartElementHandler = lambda name, _: builder.start(name.rpartition(" ")[2], {})
    parser.EndElementHandler = lambda name: builder.end(name.rpartition(" ")[2])
    parser.CharacterDataHandler = builder.data
    if _CONTROL.search(body) and b"<![CDATA[" not in body and not _STAND_INS.search(body):
        # Keys may have control characters, and clients send them although XML forbids it.
        body = _CONTROL.sub(_stand_in, body)
        back = {_STAND_IN + code: code for code in range(32)}
        parser.CharacterDataHandler = lambda text: builder.data(text.translate(back))
    try:
        parser.Parse(body, True)  # noqa: FBT003  it is the last part
        root = builder.close()
    except (expat.ExpatError, AssertionError, ValueError, LookupError) as error:
        raise S3Error("MalformedXML", f"the body is not valid S3 XML: {error}") from error
    if root.tag not in names:
        raise S3Error("MalformedXML", f"the body is {root.tag}, not {names[0]}")
    return root


def _stand_in(found: re.Match[bytes]) -> bytes:
    number = found[1]
    if number is None:
        return chr(_STAND_IN + found[0][0]).encode()
    digits = number.lstrip(b"x0") or b"0"
    return chr(_STAND_IN + int(digits, 16 if number.startswith(b"x") else 10)).encode()


def texts_of(element: Element, once: Collection[str], many: Collection[str] = ()) -> dict[str, str]:
    """Return the texts of the elements in this one that may come `once`.

    Raises S3Error if one of them comes twice, or if there are others than these and `many`.
    """
    texts: dict[str, str] = {}
    for each in element:
        if each.tag in texts:
            raise S3Error("MalformedXML", f"{element.tag} has {each.tag} twice")
        if each.tag in once:
            texts[each.tag] = each.text or ""
        elif each.tag not in many:
            raise unsupported(f"{each.tag} in {element.tag}")
    return texts


def elements_of(element: Element, name: str) -> list[Element]:
    """Return the elements in this one. Raises S3Error unless all have this name."""
    texts_of(element, (), [name])
    return list(element)


def number_in(text: str, name: str) -> int:
    """Return a number from 0 on. Raises S3Error, which says that it is the value of `name`."""
    if not re.fullmatch(r"[0-9]{1,20}", text.strip()):
        raise S3Error("InvalidArgument", f"{name} must be a non-negative number, not {text!r}")
    return int(text)
