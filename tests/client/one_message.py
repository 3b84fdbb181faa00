"""Sends one message with a producer of its own."""

from magnetar.sync import Client


def send_one(client: Client, topic: str, payload: bytes) -> None:
    with client.create_producer(topic) as producer:
        producer.send(payload)
