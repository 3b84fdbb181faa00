"""Clients with timeouts that are long enough for containers that are still starting."""

from typing import Final

from magnetar import AuthenticationToken
from magnetar.sync import Client, Consumer

TIMEOUT_S: Final = 120


def connect(url: str, token: str = "", listener: str = "") -> Client:
    return Client(
        url,
        operation_timeout_seconds=TIMEOUT_S,
        listener_name=listener,
        authentication=AuthenticationToken(token) if token else None,
    )


def numbered(start: int, stop: int) -> list[bytes]:
    return [b"message %d" % number for number in range(start, stop)]


def publish(client: Client, topic: str, payloads: list[bytes]) -> None:
    with client.create_producer(topic, send_timeout_millis=TIMEOUT_S * 1000) as producer:
        producer.send_many(payloads)
        producer.flush()


def consume(consumer: Consumer, count: int) -> list[bytes]:
    messages = [consumer.receive(TIMEOUT_S * 1000) for _ in range(count)]
    consumer.acknowledge_cumulative(messages[-1])
    return [message.data for message in messages]
