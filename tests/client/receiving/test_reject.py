"""A rejected message becomes a dead letter at once, with or without a dead-letter policy."""

from datetime import timedelta

import pytest

import magnetar
from broker.topic.dispatch.consumer_session import ConsumerSession
from magnetar import ConsumerType, DeadLetterPolicy, InitialPosition
from magnetar.errors import InvalidArgument
from tests.client.resizing.keyed import WAIT_MS, running_cluster

EARLIEST = {"initial_position": InitialPosition.Earliest}
NEVER = {"negative_ack_redelivery_delay_ms": 3_600_000}


@pytest.mark.parametrize(
    ("options", "partitions", "target"),
    [
        ({}, 0, "t-s-dead"),
        ({"consumer_type": ConsumerType.Shared}, 2, "t-s-dead"),
        ({"consumer_type": ConsumerType.KeyShared}, 0, "t-s-dead"),
        ({"dead_letter_policy": DeadLetterPolicy(5, "failures")}, 0, "failures"),
    ],
)
async def test_only_the_rejected_message_becomes_a_dead_letter(options, partitions, target):
    async with running_cluster(1) as cluster:
        client = cluster.client
        await client.admin.topics.create("t", partitions=partitions)
        consumer = await client.subscribe("t", "s", **NEVER, **options)
        producer = await client.create_producer("t")
        for data in (b"bad", b"good"):
            await producer.send(data, partition_key="a")
        consumer.reject(await consumer.receive(WAIT_MS), reason="no such customer")
        following = await consumer.receive(WAIT_MS)
        assert (following.data, following.redelivery_count) == (b"good", 0)

        letter = await (await client.subscribe(target, "look", **EARLIEST)).receive(WAIT_MS)
        assert letter.data == b"bad"
        assert letter.properties["dead_letter.reason"] == "no such customer"
        assert letter.properties["dead_letter.attempts"] == "1"


async def test_the_dead_letters_of_a_subscription_without_a_policy_do_not_expire_as_unused():
    async with running_cluster(1) as cluster:
        client = cluster.client
        consumer = await client.subscribe("t", "s")
        producer = await client.create_producer("t")
        await producer.send(b"bad")
        consumer.reject(await consumer.receive(WAIT_MS))
        await (await client.subscribe("t-s-dead", "look", **EARLIEST)).receive(WAIT_MS)
        for _ in range(2):
            topic = await cluster.nodes[0].broker.existing_topic(producer.topic)
            await topic.dead_letter_targets.store()
            assert topic.log.managed.record.dead_letter_topics == (f"{producer.topic}-s-dead",)
            await client.admin.topics.unload("t")


async def test_a_broker_that_does_not_know_rejections_redelivers(monkeypatch):
    negative = ConsumerSession.negative

    def ignoring(*arguments, is_rejected=False, **options):
        negative(*arguments, **options)

    monkeypatch.setattr(ConsumerSession, "negative", ignoring)
    async with running_cluster(1) as cluster:
        consumer = await cluster.client.subscribe("t", "s", negative_ack_redelivery_delay_ms=10)
        await (await cluster.client.create_producer("t")).send(b"bad")
        consumer.reject(await consumer.receive(WAIT_MS))
        again = await consumer.receive(WAIT_MS)
        assert (again.data, again.redelivery_count) == (b"bad", 1)


@pytest.mark.parametrize("after", [-1, float("nan"), "60", True, timedelta(days=50)])
def test_retry_refuses_an_invalid_delay(after):
    with pytest.raises(InvalidArgument, match="a delay must be"):
        magnetar.Retry(after=after)
