"""Publishes numbered messages with keys."""

from tests.broker.world import Publisher
from tests.support.waiting import eventually


async def publish(publisher: Publisher, keys: list[str | None], **columns: object) -> None:
    """Publish one batch whose payloads are `KEY/SEQUENCE_ID`, and wait for its receipt."""
    payloads = [f"{key}/{publisher.next_sequence_id + n}".encode() for n, key in enumerate(keys)]
    expected = len(publisher.receipts) + 1
    publisher.session.publish(publisher.batch(*payloads, partition_keys=keys, **columns))
    await eventually(lambda: len(publisher.receipts) >= expected)
    assert publisher.receipts[-1].error is None
