"""Compacts a topic, and reads it with Pulsar's client."""

from tests.broker.protocols.pulsar.cluster import WAIT_MS
from tests.support.waiting import eventually_blocking


def compact(sdk, topic) -> None:
    sdk.admin.topics.compact(topic)
    eventually_blocking(lambda: sdk.admin.topics.stats(topic).compaction.status == "SUCCESS")


def read_all(reader) -> list:
    found = []
    while reader.has_message_available():
        found.append(reader.read_next(WAIT_MS))
    return found
