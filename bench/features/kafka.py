"""Kafka's protocol, with confluent-kafka."""

from collections.abc import Iterable
from functools import partial
from typing import Any, Final

from confluent_kafka import Consumer, Producer, TopicPartition

from bench.features.sdk_sending import AWAIT, SENDS_PER_FLUSH
from bench.features.trial import HOST, WAIT_S, Row, Trial, body


def _open[T: (Producer, Consumer)](trial: Trial, kind: type[T], **more: Any) -> T:
    settings = {"bootstrap.servers": f"{HOST}:{trial.servers.ports['kafka']}", "log_level": 0}
    if kind is Consumer:
        more |= {"group_id": trial.topic, "fetch_queue_backoff_ms": 10}
    client = kind(settings | {name.replace("_", "."): value for name, value in more.items()})
    client.list_topics(trial.topic, WAIT_S)
    return client


def _send(producer: Producer, topic: str, numbers: Iterable[int], per_flush: int) -> None:
    for number in numbers:
        producer.produce(topic, body(number), b"key-%d" % (number % 1_000))
        if (number + 1) % per_flush == 0:
            producer.flush(WAIT_S)
    assert not producer.flush(WAIT_S)


def store(trial: Trial, count: int, codec: str = "none") -> None:
    producer = _open(trial, Producer, compression_type=codec, batch_size=131_072)
    _send(producer, trial.topic, range(count), SENDS_PER_FLUSH)


def send(trial: Trial, codec: str = "none", per_flush: int = SENDS_PER_FLUSH) -> None:
    producer = _open(trial, Producer, compression_type=codec, batch_size=131_072)
    with trial.timed():
        _send(producer, trial.topic, trial.numbers(), per_flush)


def drain(trial: Trial, count: int) -> None:
    consumer = _open(trial, Consumer)
    with trial.timed():
        consumer.assign([TopicPartition(trial.topic, 0, 0)])
        while trial.goes_on(count):
            trial.count += len(consumer.consume(min(500, count - trial.count), WAIT_S))


def copy(trial: Trial, *, exactly_once: bool, size: int = 100, count: int = 8_000) -> None:
    """Consume, produce and commit in steps of `size` messages."""
    store(trial, count + 1)
    consumer, output = _open(trial, Consumer, enable_auto_commit=False), f"{trial.topic}-out"
    named = {"transactional_id": trial.topic} if exactly_once else {}
    producer = _open(trial, Producer, linger_ms=0, **named)
    producer.list_topics(output, WAIT_S)
    if exactly_once:
        producer.init_transactions(WAIT_S)
    consumer.assign([TopicPartition(trial.topic, 0, 0)])
    consumer.poll(WAIT_S)
    with trial.timed():
        while trial.goes_on(count):
            if exactly_once:
                producer.begin_transaction()
            for message in consumer.consume(size, WAIT_S):
                producer.produce(output, message.value())
                trial.count += 1
            if exactly_once:
                offsets = consumer.position(consumer.assignment())
                producer.send_offsets_to_transaction(offsets, consumer.consumer_group_metadata())
                producer.commit_transaction(WAIT_S)
            else:
                producer.flush(WAIT_S)
                consumer.commit(asynchronous=False)


ROWS: Final = (
    Row("kafka-send", None, send),
    Row("kafka-send-gzip", "kafka-send", partial(send, codec="gzip")),
    Row("kafka-await", AWAIT, partial(send, per_flush=1)),
    Row("kafka-loop", None, partial(copy, exactly_once=False)),
    Row("kafka-exactly-once", "kafka-loop", partial(copy, exactly_once=True)),
)
