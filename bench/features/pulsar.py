"""Pulsar's protocol, with pulsar-client."""

from collections.abc import Iterable
from typing import Final

import pulsar

from bench.features.sdk_sending import AWAIT
from bench.features.trial import HOST, WAIT_MS, Row, Trial, body

BATCHING: Final = {"batching_enabled": True, "block_if_queue_full": True}


def _connect(trial: Trial) -> pulsar.Client:
    logger = pulsar.ConsoleLogger(pulsar.LoggerLevel.Error)
    return pulsar.Client(f"pulsar://{HOST}:{trial.servers.ports['pulsar']}", logger=logger)


def _send(producer: pulsar.Producer, numbers: Iterable[int]) -> None:
    for number in numbers:
        producer.send_async(body(number), lambda *_: None, partition_key=f"key-{number % 1_000}")
    producer.flush()


def store(trial: Trial, count: int) -> None:
    client = _connect(trial)
    _send(client.create_producer(trial.topic, **BATCHING), range(count))
    client.close()


def send(trial: Trial) -> None:
    client = _connect(trial)
    producer = client.create_producer(trial.topic, **BATCHING)
    with trial.timed():
        _send(producer, trial.numbers())


def awaiting(trial: Trial) -> None:
    client = _connect(trial)
    producer = client.create_producer(trial.topic)
    with trial.timed():
        for number in trial.numbers():
            producer.send(body(number))


def drain(trial: Trial, count: int) -> None:
    with trial.timed():
        client, earliest = _connect(trial), pulsar.InitialPosition.Earliest
        consumer = client.subscribe(trial.topic, "s", initial_position=earliest)
        for _ in trial.numbers(count):
            consumer.acknowledge(consumer.receive(WAIT_MS))


ROWS: Final = (Row("pulsar-send", None, send), Row("pulsar-await", AWAIT, awaiting))
