"""AMQP 0-9-1, with pika. On RabbitMQ, the queues are classic ones."""

import threading
import time
from collections.abc import Iterable
from functools import partial
from typing import Any, Final

import pika
from pika.adapters.blocking_connection import BlockingChannel

from bench.features.sdk_sending import AWAIT
from bench.features.trial import HOST, KB, MB, WAIT_S, Row, Setup, Trial, body

PERSISTENT: Final = pika.BasicProperties(delivery_mode=2)


def open_channel(trial: Trial) -> BlockingChannel:
    address = pika.ConnectionParameters(HOST, trial.servers.ports["amqp"])
    return pika.BlockingConnection(address).channel()


def open_queue(trial: Trial) -> BlockingChannel:
    channel = open_channel(trial)
    channel.queue_declare(trial.topic, durable=True)
    return channel


def _wait_for(channel: BlockingChannel, queue: str, count: int) -> None:
    while channel.queue_declare(queue, passive=True).method.message_count < count:
        time.sleep(0.02)


def _send(channel: BlockingChannel, queue: str, numbers: Iterable[int]) -> None:
    sent = [channel.basic_publish("", queue, body(number), PERSISTENT) for number in numbers]
    _wait_for(channel, queue, len(sent))


def store(trial: Trial, count: int) -> None:
    _send(open_queue(trial), trial.topic, range(count))


def send(trial: Trial) -> None:
    channel = open_queue(trial)
    with trial.timed():
        _send(channel, trial.topic, trial.numbers())


def confirm(trial: Trial, size_bytes: int = KB) -> None:
    channel, payload = open_queue(trial), body(0, size_bytes)
    channel.confirm_delivery()
    channel.basic_publish("", trial.topic, b"", PERSISTENT)
    with trial.timed():
        for _ in trial.numbers():
            channel.basic_publish("", trial.topic, payload, PERSISTENT)
        trial.count *= size_bytes // KB


def route(trial: Trial, kind: str, queues: int, bindings: int, count: int) -> None:
    channel, names = open_channel(trial), [f"{trial.topic}-{number}" for number in range(queues)]
    channel.exchange_declare(trial.topic, kind, durable=True)
    for name in names:
        channel.queue_declare(name, durable=True)
    for number in range(bindings):
        pattern = f"shop.{number}.*" if number % 2 else f"*.{number}.#"
        channel.queue_bind(names[number % queues], trial.topic, pattern)
    with trial.timed():
        for number in range(count):
            key = f"shop.{number % bindings}.order{number}"
            channel.basic_publish(trial.topic, key, body(number), PERSISTENT)
        trial.count = count * queues if kind == "fanout" else count
        _wait_for(channel, names[-1], trial.count // queues)


def drain(trial: Trial, count: int, prefetch: int = 1_000) -> None:
    channel = open_queue(trial)
    with trial.timed():
        channel.basic_qos(prefetch_count=prefetch)
        deliveries = channel.consume(trial.topic, inactivity_timeout=WAIT_S)
        for _ in trial.numbers(count):
            channel.basic_ack(next(deliveries)[0].delivery_tag)


def consume(trial: Trial, count: int, prefetch: int) -> None:
    store(trial, count)
    drain(trial, count, prefetch)


def get(trial: Trial, count: int = 1_500) -> None:
    store(trial, count)
    channel = open_channel(trial)
    with trial.timed():
        for _ in trial.numbers(count):
            channel.basic_ack(channel.basic_get(trial.topic)[0].delivery_tag)


def round_trip(trial: Trial) -> None:
    """Use a durable task queue with a prefetch of 1 and a temporary reply queue, as Celery does."""

    def answer(channel: BlockingChannel, method: Any, properties: Any, payload: bytes) -> None:
        channel.basic_publish("", properties.reply_to, payload)
        channel.basic_ack(method.delivery_tag)

    def call(number: int) -> None:
        caller.basic_publish("", trial.topic, body(number), asking)
        assert next(replies)[0]

    caller, serving = open_channel(trial), open_queue(trial)
    serving.basic_qos(prefetch_count=1)
    serving.basic_consume(trial.topic, answer)
    threading.Thread(target=serving.start_consuming, daemon=True).start()
    name = caller.queue_declare("", exclusive=True).method.queue
    asking = pika.BasicProperties(delivery_mode=2, reply_to=name)
    replies = caller.consume(name, auto_ack=True, inactivity_timeout=WAIT_S)
    call(0)
    with trial.timed():
        for number in trial.numbers():
            call(number)


def connect(trial: Trial) -> None:
    with trial.timed():
        for _ in trial.numbers():
            open_channel(trial).connection.close()


def declare(trial: Trial, *, is_durable: bool) -> None:
    channel = open_queue(trial)
    with trial.timed():
        for number in trial.numbers():
            name = f"{trial.topic}-{number}"
            channel.queue_declare(name, durable=is_durable, exclusive=not is_durable)
            channel.queue_delete(name)


_row: Final = partial(Row, peer=Setup.RABBITMQ)
SEND, CONFIRM, CONSUME = "amqp-send", "amqp-confirm", "amqp-to-amqp"
ROWS: Final = (
    _row(SEND, None, send),
    _row("amqp-send-1mb", SEND, partial(confirm, size_bytes=MB), "KB"),
    _row("amqp-topic-100", SEND, partial(route, kind="topic", queues=5, bindings=100, count=5_000)),
    _row(
        "amqp-fanout-10",
        SEND,
        partial(route, kind="fanout", queues=10, bindings=10, count=2_000),
        "copy",
    ),
    _row(CONSUME, None, partial(consume, count=8_000, prefetch=1_000)),
    _row("amqp-prefetch-1", CONSUME, partial(consume, count=1_500, prefetch=1)),
    _row("amqp-prefetch-4", CONSUME, partial(consume, count=1_500, prefetch=4)),
    _row("amqp-get", CONSUME, get),
    _row(CONFIRM, AWAIT, confirm),
    _row("amqp-round-trip", CONFIRM, round_trip, "call"),
    _row("amqp-connect", CONFIRM, connect, "connection"),
    _row("amqp-queue", CONFIRM, partial(declare, is_durable=True), "queue", seconds=1),
    _row("amqp-temporary-queue", CONFIRM, partial(declare, is_durable=False), "queue", seconds=1),
)
