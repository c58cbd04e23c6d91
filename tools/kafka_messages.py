"""Generates the messages of Kafka's protocol: `codecs/kafka/requests.py` and `responses.py`.

It reads the JSON schemas of Apache Kafka (Apache License 2.0), which the package kafka-python
carries. To offer another API or version, change `OFFERED` and run this. With `--check` it writes
nothing, and fails if a file is out of date.
"""

from __future__ import annotations

import importlib.metadata
import json
import re
import subprocess
import sys
from collections.abc import Iterator
from itertools import groupby
from pathlib import Path
from typing import Any, Final, NamedTuple

TARGET: Final = Path(__file__).parents[1] / "src/quorate/codecs/kafka"
SCHEMAS: Final = "kafka/protocol/schemas/resources"
OFFERED: Final = {
    "Produce": (0, 12),
    "Fetch": (4, 17),
    "ListOffsets": (1, 6),
    "Metadata": (0, 13),
    "OffsetCommit": (2, 9),
    "OffsetFetch": (1, 9),
    "FindCoordinator": (0, 5),
    "JoinGroup": (0, 9),
    "Heartbeat": (0, 4),
    "LeaveGroup": (0, 5),
    "SyncGroup": (0, 5),
    "DescribeGroups": (0, 6),
    "ListGroups": (0, 5),
    "SaslHandshake": (0, 1),
    "ApiVersions": (0, 4),
    "CreateTopics": (2, 7),
    "DeleteTopics": (1, 6),
    "DeleteRecords": (0, 2),
    "InitProducerId": (0, 5),
    "OffsetForLeaderEpoch": (2, 4),
    "AddPartitionsToTxn": (0, 3),
    "AddOffsetsToTxn": (0, 4),
    "EndTxn": (0, 5),
    "WriteTxnMarkers": (1, 1),
    "TxnOffsetCommit": (0, 5),
    "DescribeConfigs": (1, 4),
    "AlterConfigs": (0, 2),
    "DescribeLogDirs": (1, 3),
    "SaslAuthenticate": (0, 2),
    "CreatePartitions": (0, 3),
    "DeleteGroups": (0, 2),
    "ElectLeaders": (1, 2),
    "IncrementalAlterConfigs": (0, 1),
    "ListPartitionReassignments": (0, 0),
    "OffsetDelete": (0, 0),
    "DescribeCluster": (0, 2),
    "DescribeProducers": (0, 0),
    "DescribeTransactions": (0, 0),
    "ListTransactions": (0, 1),
}
TAGGED: Final = ("SupportedFeatures", "FinalizedFeaturesEpoch", "FinalizedFeatures")
"""The tagged fields that responses have. The others are hints, which a broker may leave out."""
CONSTANT: Final = (
    *("ThrottleTimeMs", "ClusterAuthorizedOperations", "PreferredReadReplica", "IsInternal"),
    *("IsSensitive", "Documentation", "OffsetLag", "IsFutureKey"),
)
"""The fields of responses that the gateway never sets. They are written with their default."""
ALWAYS_EMPTY: Final = (
    *("BatchIndexAndErrorMessage", "AbortedTransaction", "DescribeConfigsSynonym"),
    "OngoingTopicReassignment",
)
"""The same for arrays of these parts, which get no class."""
SHAPES: Final = {
    "_Topic": (("name", "string", ""), ("partitions", "structs", "")),
    "_Topics": (("throttle_time_ms", "int32", ""), ("topics", "structs", "")),
    "_Results": (("throttle_time_ms", "int32", ""), ("results", "structs", "")),
}
"""Generic bases for responses that differ only in the type of their last field, an array.

For each field: its name, its method and its condition.
"""
NEVER: Final = 0x7FFF
PRIMITIVES: Final = {
    **{name: ("int", name, "0") for name in ("int8", "int16", "int32", "int64")},
    "bool": ("bool", "boolean", "False"),
    "string": ("str", "string", '""'),
    "bytes": ("bytes", "blob", 'b""'),
    "records": ("bytes", "blob", 'b""'),
    "uuid": ("bytes", "uuid", "NO_UUID"),
}
"""For each type of the schemas: Python's type, the method of `wire`, and the default."""
HEAD: Final = '''"""The {what} of Kafka's protocol. Don't edit: see tools/kafka_messages.py.

Derived from the message schemas of Apache Kafka, copyright The Apache Software Foundation, under
the Apache License 2.0.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import {typing}

import msgspec

from quorate.codecs.kafka.wire import {wire}
'''


class Field(NamedTuple):
    """A field of a struct, in the versions that are offered."""

    name: str
    annotation: str
    default: str
    method: str
    element: str
    """For an array: the name of a struct, or the method for a primitive."""
    condition: str
    """Which versions have it, as an expression; empty: all."""
    tag: int | None
    is_constant: bool


def schema_of(name: str) -> dict[str, Any]:
    """Return a schema, whose file is JSON with comments."""
    path = importlib.metadata.distribution("kafka-python").locate_file(f"{SCHEMAS}/{name}.json")
    return json.loads(re.sub(r"(?m)^\s*//.*", "", path.read_text()))


def span(text: str) -> tuple[int, int]:
    """Return the first and the last version of "3+", "0-7", "1" or "none"."""
    if text == "none":
        return NEVER, NEVER
    first, _, last = text.removesuffix("+").partition("-")
    return int(first), NEVER if text.endswith("+") else int(last or first)


class Module:
    """Collects the classes of one file."""

    def __init__(self, kind: str) -> None:
        self._kind = kind
        self._classes: dict[str, str] = {}
        self._bodies: dict[str, str] = {}
        """For the body of each struct, the first class that has it."""
        self._api = ""
        self._common: dict[str, Any] = {}

    def classes(self) -> str:
        """Return the source of all messages, each after its parts."""
        for api in OFFERED:
            schema = schema_of(api + self._kind)
            self._api = api
            self._common = {each["name"]: each for each in schema.get("commonStructs", ())}
            self._struct(api + self._kind, schema["fields"], OFFERED[api])
        return "\n\n".join(self._classes.values())

    def _struct(self, name: str, schemas: list[dict[str, Any]], versions: tuple[int, int]) -> str:
        """Add a struct that occurs in these versions, and return the name of its class."""
        fields = [field for each in schemas if (field := self._field(each, *versions))]
        if name in self._classes:
            name = self._api + name.removeprefix("AlterConfigs")
        is_whole = name == self._api + self._kind
        is_plain = is_whole and self._kind == "Request"
        if is_plain:
            head, body = name, "\n".join(_request(name, fields))
        elif base := self._base(fields):
            head, body = f"{name}({base}, gc=False)", ""
        else:
            head, body = f"{name}(msgspec.Struct, gc=False)", self._body(fields)
        first, last = versions
        about = (
            f"Versions {first} to {last}" if is_whole else f"A part of `{self._api}{self._kind}`"
        )
        # The gateway finds the handler of a request by its class.
        same = name if is_plain else self._bodies.setdefault(body or base, name)
        self._classes[name] = (
            f'class {head}:\n    """{about}."""\n\n{body}\n'
            if same == name
            else f'{name} = {same}\n"""{about}."""\n'
        )
        return same

    def _body(self, fields: list[Field]) -> str:
        kept = [each for each in fields if not each.is_constant]
        lines = [f"    {each.name}: {each.annotation} = {each.default}" for each in kept]
        lines += _reading(fields) if self._kind == "Request" else _writing(fields)
        return "\n".join(lines)

    def _base(self, fields: list[Field]) -> str:
        """Return the base in `SHAPES` that has these fields, and add it. Empty if there is none."""
        shape = tuple((each.name, each.method, each.condition) for each in fields)
        name = next((name for name, each in SHAPES.items() if each == shape), "")
        if not name or self._kind == "Request":
            return ""
        array = fields[-1]
        body = self._body([*fields[:-1], array._replace(annotation="Sequence[Part]")])
        head = f"class {name}(msgspec.Struct, Generic[Part], gc=False):"
        about = f"The base of structs that differ only in the type of their `{array.name}`"
        self._classes[name] = f'{head}\n    """{about}."""\n\n{body}\n'
        return f"{name}[{array.element}]"

    def _field(self, schema: dict[str, Any], lowest: int, highest: int) -> Field | None:
        first, last = span(schema["versions"])
        if first > highest or last < lowest or ("tag" in schema and schema["name"] not in TAGGED):
            return None
        limits = [f"wire.version >= {first}"] * (first > lowest)
        limits += [f"wire.version <= {last}"] * (last < highest)
        kind, element = schema["type"].removeprefix("[]"), ""
        if kind in PRIMITIVES:
            annotation, method, default = PRIMITIVES[kind]
        elif kind in ALWAYS_EMPTY:
            annotation = kind
        else:
            versions = max(first, lowest), min(last, highest)
            annotation = self._struct(kind, self._common.get(kind, schema)["fields"], versions)
        if schema["type"].startswith("[]"):
            element, method = (method, "array") if kind in PRIMITIVES else (annotation, "structs")
            annotation, default = f"Sequence[{annotation}]", "()"
        elif (given := str(schema.get("default", ""))) not in ("", "null"):
            default = given.title() if kind == "bool" else str(int(given, 0))
        if span(schema.get("nullableVersions", "none"))[0] <= highest:
            annotation, method = f"{annotation} | None", f"nullable_{method}"
            default = default if element or kind == "records" else "None"
        name = re.sub(r"(?<=[a-z0-9])(?=[A-Z])", "_", schema["name"].replace("V3AndBelow", ""))
        condition = " and ".join(limits)
        is_constant = self._kind == "Response" and (
            schema["name"] in CONSTANT or kind in ALWAYS_EMPTY
        )
        tag = schema.get("tag")
        return Field(
            name.lower(), annotation, default, method, element, condition, tag, is_constant
        )


def _value(field: Field) -> str:
    """Return the expression that reads a field."""
    element = f"{field.element}.read" if "structs" in field.method else f"wire.{field.element}"
    call = f"wire.{field.method}({element if field.element else ''})"
    return f"{call} if {field.condition} else {field.default}" if field.condition else call


def _request(name: str, fields: list[Field]) -> Iterator[str]:
    """Give the body of a whole request, which is a plain class.

    Its parts are structs, as there can be thousands, which the garbage collector should not visit.
    """
    # ApiVersions is also answered in versions that can't be read. Its version 0 has no fields.
    default = " = _EMPTY" if name == "ApiVersionsRequest" else ""
    yield f"    def __init__(self, wire: Reader{default}) -> None:"
    yield from (f"        self.{field.name} = {_value(field)}" for field in fields)


def _reading(fields: list[Field]) -> Iterator[str]:
    yield "\n    @classmethod\n    def read(cls, wire: Reader) -> Self:"
    yield '        """Decode it."""\n        return cls('
    yield from (f"            {field.name}={_value(field)}," for field in fields)
    yield "        )"


def _writing(fields: list[Field]) -> Iterator[str]:
    yield '\n    def write(self, wire: Writer) -> None:\n        """Encode it."""'
    for condition, run in groupby(fields, key=lambda field: field.condition):
        if condition:
            yield f"        if {condition}:"
        for field in run:
            element = f", wire.{field.element}" if "array" in field.method else ""
            call = f"wire.{field.method}(self.{field.name}{element})"
            if field.is_constant:
                default = field.default.replace("False", "0")
                call = f"wire.{field.method}({default})  # {field.name}"
            elif field.tag is not None:
                call = f"wire.tagged({field.tag}).{field.method}(self.{field.name})"
            yield " " * (12 if condition else 8) + call


def _table() -> str:
    rows = []
    for api, (first, last) in OFFERED.items():
        schema = schema_of(f"{api}Request")
        flexible = min(span(schema["flexibleVersions"])[0], last + 1)
        rows.append(f"{schema['apiKey']}: Api({first}, {last}, {flexible}, {api}Request),")
    return "\n\nAPIS: Final = {\n" + "\n".join(rows) + '\n}\n"""What is offered, by API key."""\n'


def sources() -> dict[Path, str]:
    """Return the text of each generated file."""
    requests = HEAD.format(what="requests", typing="Final, Self", wire="NO_UUID, Api, Reader")
    requests += '\n_EMPTY: Final = Reader(b"")\n'
    responses = HEAD.format(
        what="responses", typing="Generic, TypeVar", wire="NO_UUID, Writable, Writer"
    )
    responses += '\nPart = TypeVar("Part", bound=Writable)\n'
    texts = {
        TARGET / "requests.py": requests + Module("Request").classes() + _table(),
        TARGET / "responses.py": responses + Module("Response").classes(),
    }
    return {path: _formatted(path, text) for path, text in texts.items()}


def _formatted(path: Path, text: str) -> str:
    command = [sys.executable, "-m", "ruff", "format", "--stdin-filename", str(path)]
    return subprocess.run(command, input=text, stdout=subprocess.PIPE, text=True, check=True).stdout


def main() -> int:
    """Write the files, or check them."""
    for path, text in sources().items():
        if "--check" not in sys.argv:
            path.write_text(text)
        elif path.read_text() != text:
            print(f"{path} is out of date: run .venv/bin/python tools/kafka_messages.py")
            return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
