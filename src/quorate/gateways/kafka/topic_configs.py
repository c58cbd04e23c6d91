"""Translates between the configs of Kafka's topics and `TopicSettings`.

A config is honoured, or changes nothing that a client can see and is kept as a label, or has only
some values that are true here. All else is refused, except for `IGNORED`.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Final, NamedTuple

from quorate.codecs.kafka.compression import BY_NAME, NONE
from quorate.codecs.kafka.error_codes import ErrorCode
from quorate.errors import InvalidRequest
from quorate.streams.coordinator.errors import RefusedError
from quorate.streams.topics import (
    AS_SENT,
    BATCH_BYTES,
    BATCH_BYTES_MAX,
    DAY_MS,
    UNLIMITED,
    TopicSettings,
    check_settings,
)

BOOLEAN, STRING, INT, LONG, DOUBLE, LIST = 1, 2, 3, 5, 6, 7
"""Kafka's numbers for the types of configs."""
SET_FOR_TOPIC: Final = 1
SET_FOR_BROKER: Final = 4
DEFAULT: Final = 5
"""Three of Kafka's numbers for where a value comes from."""
NEVER: Final = 2**63 - 1
_HIGHEST: Final = {INT: 2**31 - 1, LONG: NEVER, DOUBLE: 1}
_FORMS: Final = {
    INT: "[-+]?[0-9]{1,19}",
    LONG: "[-+]?[0-9]{1,19}",
    DOUBLE: r"[0-9]*\.?[0-9]+(?:[eE]-?[0-9]{1,2})?",
}
_COMPRESSIONS: Final = {"producer": AS_SENT, "uncompressed": NONE} | {
    name: number for name, number in BY_NAME.items() if number != NONE
}
_TRUTH: Final = ("true", "false")


class Config(NamedTuple):
    """A config of a topic."""

    kind: int
    default: str
    lowest: int = 0
    """Of a number."""
    allowed: tuple[str, ...] = ()
    """The values whose promise we keep, or the items of a list; empty: all numbers."""


POLICY: Final = "cleanup.policy"
RETENTION_MS: Final = "retention.ms"
RETENTION_BYTES: Final = "retention.bytes"
TOMBSTONE_MS: Final = "delete.retention.ms"
MESSAGE_BYTES: Final = "max.message.bytes"
COMPRESSION: Final = "compression.type"
TIME_TYPE: Final = "message.timestamp.type"
TIME_BEFORE: Final = "message.timestamp.before.max.ms"
TIME_AFTER: Final = "message.timestamp.after.max.ms"
LEAST_LAG: Final = "min.compaction.lag.ms"
GREATEST_LAG: Final = "max.compaction.lag.ms"
CONFIGS: Final = {
    POLICY: Config(LIST, "delete", allowed=("compact", "delete")),
    RETENTION_MS: Config(LONG, str(UNLIMITED), UNLIMITED),
    RETENTION_BYTES: Config(LONG, str(UNLIMITED), -NEVER),
    TOMBSTONE_MS: Config(LONG, str(DAY_MS)),
    MESSAGE_BYTES: Config(INT, str(BATCH_BYTES)),
    COMPRESSION: Config(STRING, "producer", allowed=tuple(_COMPRESSIONS)),
    TIME_TYPE: Config(STRING, "CreateTime", allowed=("CreateTime", "LogAppendTime")),
    TIME_BEFORE: Config(LONG, str(NEVER)),
    TIME_AFTER: Config(LONG, str(NEVER)),
    LEAST_LAG: Config(LONG, "0"),
    GREATEST_LAG: Config(LONG, str(NEVER), 1),
    # Labels: they tune Kafka's files, or allow less safety than there is.
    "compression.gzip.level": Config(INT, "-1", -1, ("-1", *map(str, range(1, 10)))),
    "compression.lz4.level": Config(INT, "9", 1, tuple(map(str, range(1, 18)))),
    "compression.zstd.level": Config(INT, "3", -7, tuple(map(str, range(-7, 23)))),
    "file.delete.delay.ms": Config(LONG, "60000"),
    "flush.messages": Config(LONG, "1", 1),
    "flush.ms": Config(LONG, "0"),
    "index.interval.bytes": Config(INT, "4096"),
    "local.retention.bytes": Config(LONG, "-2", -2),
    "local.retention.ms": Config(LONG, "-2", -2),
    "min.cleanable.dirty.ratio": Config(DOUBLE, "0.5"),
    "min.insync.replicas": Config(INT, "1", 1, ("1", "2")),
    "preallocate": Config(BOOLEAN, "false", allowed=_TRUTH),
    "remote.log.copy.disable": Config(BOOLEAN, "false", allowed=_TRUTH),
    "remote.log.delete.on.disable": Config(BOOLEAN, "false", allowed=_TRUTH),
    "remote.storage.enable": Config(BOOLEAN, "false", allowed=("false",)),
    "segment.bytes": Config(INT, "1073741824", 14),
    "segment.index.bytes": Config(INT, "10485760", 4),
    "segment.jitter.ms": Config(LONG, "0"),
    "segment.ms": Config(LONG, "604800000", 1),
    "unclean.leader.election.enable": Config(BOOLEAN, "false", allowed=_TRUTH),
}
IGNORED: Final = frozenset(
    (
        "follower.replication.throttled.replicas",
        "leader.replication.throttled.replicas",
        "message.downconversion.enable",
        "message.format.version",
    )
)
"""They name another cluster's brokers, or formats before Kafka 4. MirrorMaker may copy them."""


def settings_of(given: Mapping[str, str]) -> TopicSettings:
    """Return the settings of a topic with these configs. Raises RefusedError."""
    configs = {name: _parsed(name, value) for name, value in given.items() if name not in IGNORED}
    values = {name: config.default for name, config in CONFIGS.items()} | configs

    def limit(name: str) -> int:
        return UNLIMITED if int(values[name]) == NEVER else int(values[name])

    # In Kafka, retention does not apply to a topic that is only compacted.
    deletes = "delete" in values[POLICY]
    settings = TopicSettings(
        keep_ms=int(values[RETENTION_MS]) if deletes else UNLIMITED,
        keep_bytes=max(int(values[RETENTION_BYTES]), UNLIMITED) if deletes else UNLIMITED,
        compact="compact" in values[POLICY],
        tombstone_ms=int(values[TOMBSTONE_MS]),
        batch_bytes=int(values[MESSAGE_BYTES]),
        compression=_COMPRESSIONS[values[COMPRESSION]],
        stamps_time=values[TIME_TYPE] == "LogAppendTime",
        time_before_ms=limit(TIME_BEFORE),
        time_after_ms=limit(TIME_AFTER),
        compact_after_ms=int(values[LEAST_LAG]),
        compact_within_ms=limit(GREATEST_LAG),
    )
    implied = configs_of(settings)
    settings.labels.update({k: value for k, value in configs.items() if implied.get(k) != value})
    try:
        check_settings(settings)
    except InvalidRequest as error:
        raise RefusedError(ErrorCode.INVALID_CONFIG, str(error)) from None
    return settings


def configs_of(settings: TopicSettings) -> dict[str, str]:
    """Return the configs that were set for a topic, or that its settings amount to."""
    is_limited = max(settings.keep_ms, settings.keep_bytes) > UNLIMITED
    limits = {
        TIME_BEFORE: settings.time_before_ms,
        TIME_AFTER: settings.time_after_ms,
        GREATEST_LAG: settings.compact_within_ms,
    }
    actual = {
        POLICY: ("compact,delete" if is_limited else "compact") if settings.compact else "delete",
        RETENTION_MS: str(settings.keep_ms),
        RETENTION_BYTES: str(settings.keep_bytes),
        TOMBSTONE_MS: str(settings.tombstone_ms),
        MESSAGE_BYTES: str(settings.batch_bytes),
        COMPRESSION: next(name for name, e in _COMPRESSIONS.items() if e == settings.compression),
        TIME_TYPE: "LogAppendTime" if settings.stamps_time else "CreateTime",
        LEAST_LAG: str(settings.compact_after_ms),
        **{name: str(NEVER if each == UNLIMITED else each) for name, each in limits.items()},
    }
    configs = {name: value for name, value in settings.labels.items() if name in CONFIGS}
    # Our own clients may have changed the settings since the labels were written.
    policy = configs.get(POLICY)
    deletes = policy is not None and "delete" in policy
    if policy is not None and ("compact" in policy) == settings.compact and deletes >= is_limited:
        del actual[POLICY]
    else:
        configs.pop(POLICY, None)
    if "delete" in (actual | configs)[POLICY]:
        for name in (RETENTION_MS, RETENTION_BYTES):
            if not configs.get(name, "").startswith("-"):
                configs.pop(name, None)
    return configs | {k: value for k, value in actual.items() if value != CONFIGS[k].default}


def is_only_compacted(settings: TopicSettings) -> bool:
    """Return whether a topic's policy is to compact, and not to delete."""
    return configs_of(settings).get(POLICY) == "compact"


def items_of(text: str) -> list[str]:
    """Return the items of a list."""
    return list(dict.fromkeys(each.strip() for each in text.split(","))) if text.strip() else []


def _parsed(name: str, given: str) -> str:
    """Return a value in the form in which Kafka shows it."""
    config, value = CONFIGS.get(name), given.strip()
    if config is None:
        raise RefusedError(ErrorCode.INVALID_CONFIG, f"the config {name[:100]} is not supported")
    if config.kind in _FORMS:
        number = float if config.kind == DOUBLE else int
        is_valid = bool(re.fullmatch(_FORMS[config.kind], value))
        is_valid = is_valid and config.lowest <= number(value) <= _HIGHEST[config.kind]
        items = [str(number(value))] if is_valid else []
    else:
        items = items_of(value) if config.kind == LIST else [value]
        items, is_valid = [e.lower() if config.kind == BOOLEAN else e for e in items], True
    if name == MESSAGE_BYTES and is_valid and int(value) > BATCH_BYTES_MAX:
        message = f"{name}={value} is not supported: it can be up to {BATCH_BYTES_MAX}"
        raise RefusedError(ErrorCode.INVALID_CONFIG, message)
    if is_valid and (not config.allowed or set(items) <= set(config.allowed)):
        return ",".join(items)
    hint = " or ".join(config.allowed) or f"{config.lowest} to {_HIGHEST[config.kind]}"
    message = f"{name}={given[:100]} is not supported: it can be {hint}"
    raise RefusedError(ErrorCode.INVALID_CONFIG, message)
