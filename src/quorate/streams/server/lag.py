"""The lag of consumer groups as metrics. The store has their offsets, a shard's leader the ends."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from typing import Final

from quorate.runtime.monitoring.prometheus import Metric, gauge
from quorate.store.types import KeyValue
from quorate.streams import offsets
from quorate.streams.server.catalog import Catalog
from quorate.streams.server.shard import Shard

SHOWN_MAX: Final = 100


def lag_metrics(
    keys: Iterable[KeyValue], catalog: Catalog, led: Mapping[int, Shard], *, names: bool
) -> Iterator[Metric]:
    """Return the lag in the shards that a node leads. `keys` are those of all groups."""
    lags: Counter[tuple[str, str]] = Counter()
    for each in keys if led else ():
        group, kind, name, number = offsets.parse_key(each.key)
        topic = catalog.topic(name) if kind == "offsets" and number.isdecimal() else None
        if topic is None or int(number) >= len(topic.shards):
            continue
        shard, committed = led.get(topic.shards[int(number)]), offsets.decode_committed(each.value)
        if shard is not None and committed.topic_id == topic.id:
            state = shard.state(topic.partition(int(number)))
            lags[group, name] += max(state.end - max(committed.offset, state.start), 0)
    about = "Messages that a group has not consumed, in the partitions that this node leads."
    yield gauge(
        "quorate_consumer_lag_max_messages",
        f"{about} The most of any group and topic.",
        max(lags.values(), default=0),
    )
    if names:
        largest = sorted(lags.most_common(SHOWN_MAX))
        yield Metric(
            "quorate_consumer_lag_messages",
            "gauge",
            f"{about} Only the largest {SHOWN_MAX} are shown.",
            [({"group": group, "topic": name}, lag) for (group, name), lag in largest],
        )
