"""Policies bound how many producers, consumers, subscriptions and topics there are."""

import asyncio

import pytest

from broker.api.requests import Principal
from magnetar import ConsumerType, MessageId
from magnetar.errors import ConsumerBusy, InvalidArgument, ProducerBusy, ResourceExists
from tests.broker.topic.rates.conftest import Limited


async def test_producers(limited: Limited) -> None:
    await limited.limit(max_producers_per_topic=1)
    await limited.client.create_producer("t", "first")

    with pytest.raises(ProducerBusy, match=r"\(1; policy max_producers_per_topic\)"):
        await limited.client.create_producer("t", "second")

    await (await limited.client.create_producer("t", "first")).close()  # takes over its name
    await limited.client.create_producer("t", "second")


@pytest.mark.parametrize("policy", ["max_consumers_per_topic", "max_consumers_per_subscription"])
async def test_consumers_that_come_at_once(limited: Limited, policy: str) -> None:
    await limited.limit(**{policy: 2})

    found = await asyncio.gather(
        *(limited.client.subscribe("t", "s", consumer_type=ConsumerType.Shared) for _ in range(5)),
        return_exceptions=True,
    )

    refused = [str(one) for one in found if isinstance(one, ConsumerBusy)]
    assert len(refused) == 3
    assert f"(2; policy {policy})" in refused[0]


async def test_readers_count_as_consumers_and_a_refused_one_leaves_nothing(
    limited: Limited,
) -> None:
    await limited.limit(max_consumers_per_topic=1)
    first = await limited.client.create_reader("orders", MessageId.earliest)

    with pytest.raises(ConsumerBusy, match="max_consumers_per_topic"):
        await limited.client.create_reader("orders", MessageId.earliest)
    with pytest.raises(ConsumerBusy, match="max_consumers_per_topic"):
        await limited.client.subscribe("orders", "refused")

    assert len((await limited.node.topic()).subscriptions()) == 1
    await first.close()
    await limited.client.subscribe("orders", "s")


async def test_subscriptions(limited: Limited) -> None:
    await limited.limit(max_subscriptions_per_topic=1)
    await (await limited.client.subscribe("t", "first")).close()

    for create in (limited.client.subscribe, limited.client.admin.subscriptions.create):
        with pytest.raises(InvalidArgument, match=r"\(1; policy max_subscriptions_per_topic\)"):
            await create("t", "second")

    await limited.client.subscribe("t", "first")


async def test_topics_however_they_are_created(limited: Limited) -> None:
    await limited.limit(max_topics_per_namespace=3)
    client, topics = limited.client, limited.client.admin.topics
    await topics.create("parts", partitions=2)

    found = await asyncio.gather(*map(topics.create, "abc"), return_exceptions=True)

    assert sum(isinstance(one, InvalidArgument) for one in found) == 2
    for more in (
        lambda: topics.grow("parts", 3),
        lambda: client.create_producer("new"),
        lambda: client.create_producer("non-persistent://public/default/new"),
    ):
        with pytest.raises(InvalidArgument, match=r"\(3; policy max_topics_per_namespace\)"):
            await more()
    with pytest.raises(ResourceExists):
        await topics.create("parts")
    await (await client.create_producer("parts")).send(b"its partitions were counted before")


async def test_non_persistent_topics(limited: Limited) -> None:
    await limited.limit(max_topics_per_namespace=2)

    found = await asyncio.gather(
        *(limited.client.create_producer(f"non-persistent://public/default/{x}") for x in "abc"),
        return_exceptions=True,
    )

    assert sum(isinstance(one, InvalidArgument) for one in found) == 1


async def test_a_consumer_that_connects_too_often_waits_and_others_do_not(limited: Limited) -> None:
    await limited.limit(subscribe_rate=2, subscribe_rate_period_s=30)
    for _ in range(2):
        await (await limited.client.subscribe("t", "s", consumer_name="restless")).close()

    third = asyncio.ensure_future(limited.client.subscribe("t", "s", consumer_name="restless"))

    assert await limited.blocked("t", "subscribe_rate") == (
        "each consumer is limited to 2 connections per 30 seconds (policy subscribe_rate);"
        " waiting: consumer 'restless' of 's' at 127.0.0.1"
    )
    await (await limited.client.subscribe("t", "s", consumer_name="calm")).close()
    assert not third.done()
    limited.now_s += 16
    await third


async def test_the_subscribe_rate_does_not_keep_long_names(limited: Limited) -> None:
    await limited.limit(subscribe_rate=1)

    await (await limited.client.subscribe("orders", "s", consumer_name="c" * 1_024)).close()

    [kept] = (await limited.node.topic()).subscribe_rate._buckets
    assert len(kept) < 1_000


@pytest.mark.parametrize(
    "peer, host",
    [
        ("ipv4:127.0.0.1:5", "127.0.0.1"),
        ("ipv6:%5B::1%5D:5", "::1"),
        ("ipv6:[::1]:5", "::1"),
        ("127.0.0.1", "127.0.0.1"),
        ("::1", "::1"),
    ],
)
def test_a_host_has_one_name_over_grpc_and_http(peer: str, host: str) -> None:
    assert Principal(peer).host == host
