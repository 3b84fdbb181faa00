"""Readers that seek to a time, and whether they then have a message available."""

import time

from magnetar.sync import Client, Reader
from tests.support.waiting import eventually_blocking


def _read_all(reader: Reader) -> list[bytes]:
    found = []
    while reader.has_message_available():
        found.append(reader.read_next(5000).data)
    return found


def _after_all(client: Client, topic: str) -> int:
    """A time at which every message of the topic is old."""
    messages = client.admin.messages
    since = 1 + max(messages.get(topic, last).append_timestamp for last in messages.last_ids(topic))
    eventually_blocking(lambda: time.time_ns() // 1000000 >= since)
    return since


def test_nothing_is_available_from_a_time_after_the_last_message(url: str) -> None:
    with Client(url) as client, client.create_producer("t") as producer:
        producer.send(b"old")
        since = _after_all(client, "t")
        with client.create_reader("t") as reader:
            reader.seek(since)
            assert _read_all(reader) == []

            producer.send(b"new")
            assert _read_all(reader) == [b"new"]

            reader.seek(1)
            assert _read_all(reader) == [b"old", b"new"]


def test_partitions_without_new_messages_do_not_keep_a_reader_waiting(url: str) -> None:
    with Client(url) as client:
        client.admin.topics.create("many", partitions=3)
        with client.create_producer(
            "many", message_router=lambda message, partitions: message.content[0] % partitions
        ) as producer:
            for content in (b"0 old", b"1 old", b"2 old"):
                producer.send(content)
            since = _after_all(client, "many")
            producer.send(b"1 new")
            with client.create_reader("many") as reader:
                reader.seek(since)
                assert _read_all(reader) == [b"1 new"]


def test_a_topic_that_is_not_stored(url: str) -> None:
    with Client(url) as client, client.create_reader("non-persistent://public/default/t") as reader:
        reader.seek(1)

        assert not reader.has_message_available()
