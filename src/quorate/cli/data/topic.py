"""Create and list topics, send and read messages, and show the lag of consumer groups."""

from __future__ import annotations

import argparse
import codecs
import json
import re
import sys
from collections.abc import Sequence
from datetime import datetime, timedelta
from typing import Any, Final

import msgspec
from rich.filesize import decimal

from quorate.cli.connection import with_client
from quorate.cli.data import topic_messages
from quorate.cli.data.group_recovery import add_force, report
from quorate.cli.data.sql_output import visible
from quorate.cli.options import (
    Commands,
    add_command,
    add_commands,
    add_connection,
    add_former_name,
    count,
    new_parser,
    size,
)
from quorate.client.async_client import AsyncClient
from quorate.errors import InvalidRequest
from quorate.streams.client.listing import TopicInfo
from quorate.streams.client.positions import Start
from quorate.streams.topics import no_topic

SECONDS: Final = {"d": 86_400, "h": 3_600, "m": 60, "s": 1}
POSITION: Final = "earliest, latest, an offset, or a time such as 2030-01-31T12:00"
UNAVAILABLE: Final = "unavailable"


def build_parser() -> argparse.ArgumentParser:
    """Return the parser of this command."""
    parser = new_parser("topic", __doc__ or "")
    commands = add_commands(parser)
    listing = add_command(commands, "list", "list the topics", example="quorate topic list")
    create = add_command(
        commands,
        "create",
        "create a topic",
        example="quorate topic create orders --partitions 6 --keep 7d",
    )
    configure = add_command(
        commands,
        "configure",
        "change a topic's settings",
        about="Adding partitions moves keys to other partitions, which breaks their ordering.",
        example="quorate topic configure orders --keep forever",
    )
    info = add_command(
        commands,
        "info",
        "show a topic's settings, and the offsets and size of each partition",
        example="quorate topic info orders",
    )
    drop = add_command(
        commands,
        "drop",
        "delete a topic, including its messages and consumer group offsets",
        example="quorate topic drop orders",
    )
    add_former_name(commands, "delete", "drop")
    recover = add_command(
        commands,
        "recover",
        "recover a topic that has lost its majority, from the best remaining replicas",
        about="Without --force, it only reports which replicas it would use.",
        example="quorate topic recover orders --force",
    )
    add_force(recover)
    for command in (create, configure, info, drop, recover):
        command.add_argument("name")
    for command in (create, configure):
        _add_settings(command)
    others = (*_messages(commands), *_groups(commands))
    for command in (listing, create, configure, info, drop, recover, *others):
        add_connection(command)
    return parser


def _add_settings(command: argparse.ArgumentParser) -> None:
    command.add_argument(
        "--partitions", type=int, metavar="N", help="the number of partitions; 1 for a new topic"
    )
    command.add_argument(
        "--keep",
        type=_age,
        metavar="AGE",
        help="the retention time, such as 90s, 30m, 12h or 7d; forever for a new topic",
    )
    command.add_argument(
        "--keep-bytes",
        type=lambda text: text if text == "forever" else size(text),
        metavar="SIZE",
        help="the retention size per partition, such as 10GiB; forever for a new topic",
    )
    command.add_argument(
        "--compact",
        action=argparse.BooleanOptionalAction,
        help="keep only the last message of each key",
    )
    command.add_argument(
        "--message-bytes",
        type=size,
        metavar="SIZE",
        help="the maximum message size; 1MiB for a new topic",
    )


def _messages(commands: Commands) -> Sequence[argparse.ArgumentParser]:
    send = add_command(
        commands,
        "send",
        "send a message, or one for each line of standard input",
        about="The first message creates the topic. Blank lines are skipped.",
        example="quorate topic send orders 'tea for two' --key kim\n"
        "quorate topic send orders --key-separator : < orders.txt",
    )
    send.add_argument("name")
    send.add_argument(
        "value", nargs="?", help="the message, or - to send all of standard input as one message"
    )
    keys = send.add_mutually_exclusive_group()
    keys.add_argument("--key", help="the message key; messages with the same key stay in order")
    keys.add_argument(
        "--key-separator",
        metavar="TEXT",
        help="split each line into key and value at this separator",
    )
    send.add_argument(
        "--header",
        action="append",
        default=[],
        metavar="NAME=VALUE",
        help="add a header; can be repeated",
    )
    send.add_argument(
        "--encoding",
        type=_encoding,
        default="",
        help="convert the lines from this encoding, such as cp1252, to UTF-8 (default: follow the "
        "byte order mark; without one, send the bytes unchanged)",
    )
    read = add_command(
        commands,
        "read",
        "print the messages, one per line",
        about="Control characters are escaped on a terminal, and passed through to a pipe.\n"
        "With --json, each line also has the offset, time, key and headers.",
        example="quorate topic read orders --keys\n"
        "quorate topic read orders --group audit --follow",
    )
    read.add_argument("name")
    read.add_argument("--group", help="resume from this consumer group's offsets, and advance them")
    read.add_argument(
        "--from",
        dest="start",
        type=_position,
        default="earliest",
        metavar="POSITION",
        help=f"{POSITION}; a group uses this only if it has no offsets yet (default: %(default)s)",
    )
    read.add_argument(
        "--partition", type=int, action="append", metavar="N", help="read only this partition"
    )
    read.add_argument("--follow", "-f", action="store_true", help="wait for new messages")
    read.add_argument("--limit", type=count, metavar="N", help="stop after N messages")
    read.add_argument(
        "--keys", action="store_true", help="print the key and a tab before each message"
    )
    read.add_argument(
        "--skip-lost", action="store_true", help="skip messages that were deleted or are unreadable"
    )
    return send, read


def _groups(commands: Commands) -> Sequence[argparse.ArgumentParser]:
    groups = add_command(
        commands,
        "groups",
        "list the consumer groups with their lag, or show one group's partitions",
        about="The lag is the number of messages that a group has not consumed yet.",
        example="quorate topic groups\nquorate topic groups billing",
    )
    groups.add_argument("group", nargs="?")
    groups.add_argument(
        "--drop", dest="delete", action="store_true", help="delete this group's offsets"
    )
    groups.add_argument("--delete", action="store_true", help=argparse.SUPPRESS)  # its former name
    seek = add_command(
        commands,
        "seek",
        "set a consumer group's position; stop its consumers first",
        example="quorate topic seek orders billing earliest",
    )
    seek.add_argument("name")
    seek.add_argument("group")
    seek.add_argument("position", type=_position, help=POSITION)
    return groups, seek


def _age(text: str) -> timedelta | str:
    if found := re.fullmatch(r"(\d{1,8}(?:\.\d+)?)\s*([dhms])", text):
        return timedelta(seconds=float(found[1]) * SECONDS[found[2]])
    if text != "forever":
        raise argparse.ArgumentTypeError(f"invalid age {text!r}: expected 90s, 12h, 7d or forever")
    return text


def _position(text: str) -> Start:
    if text in ("earliest", "latest"):
        return "earliest" if text == "earliest" else "latest"
    try:
        return int(text) if text.isdecimal() else datetime.fromisoformat(text)
    except ValueError:
        raise argparse.ArgumentTypeError(f"expected {POSITION}, not {text!r}") from None


def _encoding(text: str) -> str:
    try:
        return text and "".encode(text).decode(text) + codecs.lookup(text).name
    except LookupError:
        raise argparse.ArgumentTypeError(f"{text!r} is not a text encoding") from None


def run(arguments: list[str]) -> int:
    """Run one `quorate topic` command."""
    parsed = build_parser().parse_args(arguments)
    body = {
        "list": _list,
        "create": _create,
        "configure": _configure,
        "info": _info,
        "drop": _drop,
        "recover": _recover,
        "groups": _list_groups,
        "seek": _seek,
        "send": topic_messages.send,
        "read": topic_messages.read,
    }[parsed.command]
    with_client(parsed, lambda client: body(client, parsed))
    return 0


async def _list(client: AsyncClient, arguments: argparse.Namespace) -> None:
    topics = await client.list_topics()
    if arguments.json:
        print(json.dumps([_document(each) for each in topics]))
        return
    rows = [
        (
            each.name,
            len(each.partitions),
            sum(partition.end - partition.start for partition in each.partitions),
            decimal(sum(partition.size_bytes for partition in each.partitions)),
            _kept(each),
        )
        if not each.is_unavailable
        else (each.name, UNAVAILABLE, "", "", _kept(each))
        for each in topics
    ]
    _print_table(("topic", "partitions", "offsets", "size", "keeps"), rows, "there are no topics")


async def _info(client: AsyncClient, arguments: argparse.Namespace) -> None:
    topic = await client.topic(arguments.name).info()
    if topic is None:
        raise no_topic(arguments.name)
    if arguments.json:
        print(json.dumps(_document(topic)))
        return
    print(f"keeps: {_kept(topic)}\nlargest message: {decimal(topic.message_bytes)}")
    rows = [
        (index, each.start, each.end, decimal(each.size_bytes))
        for index, each in enumerate(topic.partitions)
    ]
    _print_table(("partition", "first offset", "next offset", "size"), rows, "")


def _document(topic: TopicInfo) -> dict[str, Any]:
    document: dict[str, Any] = msgspec.to_builtins(topic)
    del document["keep"]
    return {**document, "keep_seconds": None if topic.keep is None else topic.keep.total_seconds()}


def _kept(topic: TopicInfo) -> str:
    limits = ["the last of each key"] if topic.compact else []
    if topic.keep is not None:
        seconds = topic.keep.total_seconds()
        unit = next((unit for unit, each in SECONDS.items() if not seconds % each), "s")
        limits.append(f"{seconds / SECONDS[unit]:.10g}{unit}")
    if topic.keep_bytes is not None:
        limits.append(f"{decimal(topic.keep_bytes)} a partition")
    return ", ".join(limits) or "all"


def _settings(arguments: argparse.Namespace) -> dict[str, Any]:
    names = ("partitions", "keep", "keep_bytes", "compact", "message_bytes")
    return {name: given for name in names if (given := getattr(arguments, name)) is not None}


async def _create(client: AsyncClient, arguments: argparse.Namespace) -> None:
    if not await client.topic(arguments.name, **_settings(arguments)).create():
        raise InvalidRequest(
            f"the topic {arguments.name!r} already exists: use quorate topic configure to change "
            "its settings"
        )
    _report(arguments, "topic", "created")


async def _configure(client: AsyncClient, arguments: argparse.Namespace) -> None:
    if not _settings(arguments):
        raise InvalidRequest("specify a setting to change, such as --keep 7d")
    await client.topic(arguments.name).configure(**_settings(arguments))
    _report(arguments, "topic", "configured")


async def _drop(client: AsyncClient, arguments: argparse.Namespace) -> None:
    if not await client.topic(arguments.name).drop():
        raise no_topic(arguments.name)
    _report(arguments, "topic", "deleted")


async def _recover(client: AsyncClient, arguments: argparse.Namespace) -> None:
    report(await client.topic(arguments.name).recover(force=arguments.force), arguments)


def _report(arguments: argparse.Namespace, kind: str, done: str) -> None:
    name = arguments.name
    print(json.dumps({done: name}) if arguments.json else f"{done} {kind} {name!r}")


async def _seek(client: AsyncClient, arguments: argparse.Namespace) -> None:
    await client.topic(arguments.name).seek(arguments.group, arguments.position)
    await _list_groups(client, argparse.Namespace(**vars(arguments), delete=False))


async def _list_groups(client: AsyncClient, arguments: argparse.Namespace) -> None:
    name = arguments.group
    if arguments.delete and name is None:
        raise InvalidRequest("specify the group to delete")
    if arguments.delete and await client.drop_consumer_group(name):
        _report(argparse.Namespace(name=name, json=arguments.json), "consumer group", "deleted")
        return
    groups = await client.list_consumer_groups(name)
    if name is not None and not groups:
        raise InvalidRequest(f"there is no consumer group {name!r}")
    elsewhere = "in the cluster" if client.streams.context.kafka else "in Kafka"
    if arguments.json:
        print(json.dumps([{**msgspec.to_builtins(each), "lag": each.lag} for each in groups]))
    elif name is not None:
        rows = [msgspec.structs.astuple(each) for each in groups[0].offsets]
        rows += [(topic, "", "", UNAVAILABLE) for topic in groups[0].unavailable]
        rows += [(topic, "", "", elsewhere) for topic in groups[0].elsewhere]
        _print_table(("topic", "partition", "offset", "lag"), rows, "the group has no offsets")
    else:
        rows = [
            (
                group.name,
                topic,
                "Kafka's" if group.has_kafka_members else len(group.members),
                UNAVAILABLE
                if topic in group.unavailable
                else elsewhere
                if topic in group.elsewhere
                else sum(each.lag for each in group.offsets if each.topic == topic),
            )
            for group in groups
            for topic in dict.fromkeys(
                (*(e.topic for e in group.offsets), *group.unavailable, *group.elsewhere)
            )
            or [""]
        ]
        _print_table(("group", "topic", "consumers", "lag"), rows, "there is no consumer group")


def _print_table(titles: Sequence[str], rows: Sequence[Sequence[object]], empty: str) -> None:
    if not rows:
        print(empty, file=sys.stderr)
        return
    lines = [[visible(str(cell)) for cell in row] for row in (titles, *rows)]
    widths = [max(map(len, column)) for column in zip(*lines, strict=True)]
    for line in lines:
        print("  ".join(map(str.ljust, line, widths, strict=False)).rstrip())
