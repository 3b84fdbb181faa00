"""Messages at the limits of size and properties, when they are published and copied."""

import pytest

from magnetar.entry import Codec, encode_batch
from magnetar.errors import MessageTooLarge
from tenants.policies import TopicPolicies
from tests.broker.dead_lettering import DeadLetterSource, dead_letters, dead_payloads
from tests.broker.world import Publisher, world
from tests.support.waiting import eventually


async def published(publisher, batch):
    expected = len(publisher.receipts) + 1
    publisher.session.publish(batch)
    await eventually(lambda: len(publisher.receipts) == expected)
    return publisher.receipts[-1]


def compressed(*sizes):
    return encode_batch("p", 0, [*map(bytes, sizes)], publish_time_ms=1, codec=Codec.ZSTD)


async def test_the_size_limit_applies_to_each_message_before_compression():
    async with world() as made:
        node = await made.broker(policies=TopicPolicies(max_message_size_bytes=2_000))
        publisher = await Publisher.open(node, "p")

        for batch in (compressed(2_001), compressed(1, 2_001)):
            assert isinstance((await published(publisher, batch)).error, MessageTooLarge)
        assert (await published(publisher, compressed(2_000, 1, 2_000))).error is None


async def test_copies_of_compressed_messages_are_compressed():
    async with world() as made:
        node = await made.broker()
        stored = await published(await Publisher.open(node, "p"), compressed(1 << 20))
        source = await DeadLetterSource.open(node)

        await source.give(stored.ledger_id, stored.entry_id)
        await source.wait_done()

        [(view, index)] = await dead_letters(node)
        assert view.payload(index) == bytes(1 << 20) and view.header.stored_bytes < 1_000


async def test_a_stored_message_above_every_limit_waits_alone(monkeypatch):
    monkeypatch.setattr("broker.topic.publishing.batch_checks.max_payload_bytes", lambda *_: 0)
    async with world() as made:
        node = await made.broker()
        stored = await published(await Publisher.open(node, "p"), compressed(25 << 20, 1))
        monkeypatch.undo()
        source = await DeadLetterSource.open(node)

        await source.give(stored.ledger_id, stored.entry_id, 0b11)
        await eventually(lambda: source.subscription.backlog.messages == 1)

        assert await dead_payloads(node) == [bytes(1)]
        await eventually(
            lambda: "skip the message" in source.topic.forward_queues.problems.get("s", "")
        )


@pytest.mark.extended
async def test_a_message_without_space_for_more_properties_waits_alone():
    async with world() as made:
        node = await made.broker()
        publisher = await Publisher.open(node, "p")
        stored = await published(
            publisher,
            publisher.batch(
                b"full", b"good", properties=[dict.fromkeys(map(str, range(65_535)), ""), None]
            ),
        )
        source = await DeadLetterSource.open(node)

        await source.give(stored.ledger_id, stored.entry_id, 0b11)
        await eventually(lambda: source.subscription.backlog.messages == 1)

        assert await dead_payloads(node) == [b"good"]
        await eventually(lambda: "properties" in source.topic.forward_queues.problems.get("s", ""))
