"""Reads a delivery as Java's client does."""

from magnetar.entry import pulsar

JAVA = "Pulsar-Java-v4.2.4"


def awaited(body, content) -> int:
    """Return a bitmap of up to 63 messages, after which the client acknowledges the entry."""
    return body.pending[0] if body.pending else (1 << pulsar.split(content)[0].messages) - 1


def shown(body, content) -> dict[int, bytes]:
    """Return the payloads that the application gets, by batch index."""
    metadata, payload = pulsar.split(content)
    if not metadata.HasField("messages"):
        return {0: bytes(payload)}
    mask = awaited(body, content)
    messages = pulsar._messages(bytes(payload), metadata.messages)
    return {
        index: value
        for index, (described, value) in enumerate(messages)
        if mask >> index & 1 and not described.compacted_out
    }
