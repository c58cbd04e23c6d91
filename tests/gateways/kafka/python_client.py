"""A producer or a consumer on one of three libraries: `python_client.py LIBRARY JOB`.

The job is JSON. A producer sends the lines of its input, and ends when all are acknowledged. A
consumer prints "PARTITION OFFSET VALUE" for each message, and "assigned" for each assignment.
"""

from __future__ import annotations

import asyncio
import json
import os
import ssl
import sys
from typing import Any

LONG_MS = 120_000


def show(*words: object) -> None:
    os.write(1, " ".join(map(str, words)).encode() + b"\n")


def confluent(job: dict[str, Any]) -> None:
    from confluent_kafka import Consumer, Producer

    settings = {"bootstrap.servers": job["servers"], "reconnect.backoff.max.ms": 500}
    if "user" in job:
        settings |= {"security.protocol": "SASL_SSL", "ssl.ca.location": job["authority"]}
        settings |= {"sasl.mechanism": "SCRAM-SHA-512", "sasl.username": job["user"]}
        settings |= {"sasl.password": job["password"]}
    if "group" in job:
        settings |= {"group.id": job["group"], "auto.offset.reset": "earliest"}
        consumer = Consumer(settings | {"session.timeout.ms": LONG_MS})
        consumer.subscribe([job["topic"]], on_assign=lambda *_: show("assigned"))
        while True:
            if (message := consumer.poll(1)) is not None and not message.error():
                show(message.partition(), message.offset(), message.value().decode())
    settings |= {"transactional.id": job["topic"]} if "transaction" in job else {}
    settings |= {"enable.idempotence": True, "compression.type": job["compression"]}
    producer, errors = Producer(settings), []
    if "transaction" in job:
        producer.init_transactions()
        producer.begin_transaction()
    for line in sys.stdin.buffer:
        producer.produce(job["topic"], line[:-1], line, on_delivery=lambda e, _: errors.append(e))
    producer.flush()
    assert not any(errors), errors
    if "transaction" in job:
        getattr(producer, f"{job['transaction']}_transaction")()


def python_settings(job: dict[str, Any]) -> dict[str, Any]:
    """Return what kafka-python and aiokafka both take."""
    settings = {"bootstrap_servers": job["servers"].split(",")}
    if "user" in job:
        settings["ssl_context"] = ssl.create_default_context(cafile=job["authority"])
        settings |= {"security_protocol": "SASL_SSL", "sasl_mechanism": "SCRAM-SHA-256"}
        settings |= {"sasl_plain_username": job["user"], "sasl_plain_password": job["password"]}
    if "group" in job:
        settings |= {"group_id": job["group"], "auto_offset_reset": "earliest"}
        settings |= {"session_timeout_ms": LONG_MS, "request_timeout_ms": 3 * LONG_MS}
        return settings | {"isolation_level": "read_committed"}
    settings |= {"transactional_id": job["topic"]} if "transaction" in job else {}
    compression = None if job["compression"] == "none" else job["compression"]
    return settings | {"enable_idempotence": True, "compression_type": compression}


def listener(base: type) -> Any:
    class Listener(base):
        def on_partitions_revoked(self, _: object) -> None:
            """The offsets are committed without it."""

        def on_partitions_assigned(self, _: object) -> None:
            show("assigned")

    return Listener()


def kafka_python(job: dict[str, Any]) -> None:
    from kafka import ConsumerRebalanceListener, KafkaConsumer, KafkaProducer
    from kafka.errors import KafkaConnectionError, NodeNotReadyError

    if "group" in job:
        consumer = KafkaConsumer(**python_settings(job), **job.get("settings", {}))
        consumer.subscribe([job["topic"]], listener=listener(ConsumerRebalanceListener))
        while True:
            try:
                for message in consumer:
                    show(message.partition, message.offset, message.value.decode())
            except (KafkaConnectionError, NodeNotReadyError) as error:
                # It raises these if it asks a dead broker while it looks for its coordinator.
                sys.stderr.write(f"polling again after {error!r}\n")
    producer = KafkaProducer(**python_settings(job))
    if "transaction" in job:
        producer.init_transactions()
        producer.begin_transaction()
    for sent in [producer.send(job["topic"], line[:-1], line) for line in sys.stdin.buffer]:
        sent.get()
    if "transaction" in job:
        getattr(producer, f"{job['transaction']}_transaction")()
    producer.close()


async def aiokafka(job: dict[str, Any]) -> None:
    from aiokafka import AIOKafkaConsumer, AIOKafkaProducer, ConsumerRebalanceListener

    if "group" in job:
        consumer = AIOKafkaConsumer(**python_settings(job))
        consumer.subscribe([job["topic"]], listener=listener(ConsumerRebalanceListener))
        await consumer.start()
        async for message in consumer:
            show(message.partition, message.offset, message.value.decode())
    async with AIOKafkaProducer(**python_settings(job)) as producer:
        if "transaction" in job:
            await producer.begin_transaction()
        lines = asyncio.StreamReader()
        protocol = asyncio.StreamReaderProtocol(lines)
        await asyncio.get_running_loop().connect_read_pipe(lambda: protocol, sys.stdin)
        sent = [await producer.send(job["topic"], line[:-1], line) async for line in lines]
        await asyncio.gather(*sent)
        if "transaction" in job:
            await getattr(producer, f"{job['transaction']}_transaction")()


if __name__ == "__main__":
    libraries = {
        "confluent-kafka": confluent,
        "kafka-python": kafka_python,
        "aiokafka": lambda job: asyncio.run(aiokafka(job)),
    }
    libraries[sys.argv[1]](json.loads(sys.argv[2]))
