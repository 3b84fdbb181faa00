"""A search finds what a reader of every message would find, and changes nothing."""

import asyncio
import json
import random
from contextlib import aclosing

import pytest

from magnetar import Client, CompressionType, ConsumerType, DeadLetterPolicy, InitialPosition
from magnetar.errors import InvalidArgument, TopicNotFound
from tests.features.cluster import client_of, kill_owner
from tests.support.waiting import eventually

pytestmark = pytest.mark.extended

KEYS = (None, "a", "ab", "é", "")
WORDS = ("tripod", "pod", "étoile", "a", "")
NOT_JSON = (b"", b"\xff\xfe tripod", b'{"order": ', b"pod")
EXPRESSIONS = {
    "": lambda body, region: True,
    "region = 'eu'": lambda body, region: region == "eu",
    "body.order.id = 3": lambda body, region: body and body["order"]["id"] == 3,
    "body.order.id > 1 AND region <> 'eu'": (
        lambda body, region: body and body["order"]["id"] > 1 and region != "eu"
    ),
    "body.words[0] LIKE '%pod' OR region = 'us'": (
        lambda body, region: body and (body["words"][0].endswith("pod") or region == "us")
    ),
}


async def found(client: Client, topic: str, **conditions) -> list:
    pages = client.admin.messages.search(topic, **conditions)
    return [message async for page in pages for message in page.messages]


async def publish(client: Client, topic: str, numbers) -> None:
    async with await client.create_producer(topic) as producer:
        for number in numbers:
            await producer.send(b"%d" % number, partition_key=str(number))


async def publish_at_random(client: Client, topic: str, chance: random.Random) -> list[str]:
    """Publish batches of all codecs over several ledgers, and return the delayed messages' ids."""
    delayed = []
    for batch in range(6):
        codec = chance.choice(list(CompressionType))
        async with await client.create_producer(topic, compression_type=codec) as producer:
            tickets = []
            for number in range(chance.randrange(1, 25)):
                body = {"order": {"id": chance.randrange(5)}, "words": [chance.choice(WORDS)]}
                payload = json.dumps(body, ensure_ascii=False).encode()
                properties = {"id": f"{batch}.{number}", "region": chance.choice(["eu", "us"])}
                content = chance.choice([payload] * 12 + [*NOT_JSON])
                keys = {chance.choice(["partition_key", "ordering_key"]): chance.choice(KEYS)}
                delay_s = chance.choice([None] * 5 + [3_600])
                tickets.append(producer.send(content, properties, deliver_after=delay_s, **keys))
                delayed += [(content, properties, *keys.values())] if delay_s else []
            await asyncio.gather(*tickets)
        await asyncio.sleep(0.002)
    return delayed


def matches(data, properties, keys, key, contains, where) -> bool:
    body = None if data in NOT_JSON else json.loads(data)
    return bool(
        (key is None or key in keys)
        and contains.encode() in data
        and EXPRESSIONS[where](body, properties["region"])
    )


@pytest.mark.parametrize("seed", range(12))
async def test_a_search_equals_a_reader_of_every_message(cluster, topic, seed):
    chance = random.Random(seed)
    async with client_of(cluster) as client:
        await client.admin.topics.create(topic, partitions=seed % 2 * 3)
        await client.admin.policies.set({"max_ledger_entries": 3}, topic=topic)
        await client.admin.subscriptions.create(topic, "keep")
        delayed = await publish_at_random(client, topic, chance)
        count = (await client.admin.subscriptions.stats(topic, "keep")).backlog_messages
        async with await client.create_reader(topic, InitialPosition.Earliest) as reader:
            stored = [await reader.read_next(30_000) for _ in range(count)]
        peeked = await client.admin.subscriptions.peek(topic, "keep", count)
        stored_ms = {one.properties["id"]: one.append_timestamp for one in peeked}
        times = sorted(stored_ms.values())

        for _ in range(25):
            query = {
                "key": chance.choice([None, None, "a", "ab", "é", "b"]),
                "contains": chance.choice(["", *WORDS]),
                "where": chance.choice(list(EXPRESSIONS)),
            }
            is_timed = chance.random() < 0.4
            since_ms, until_ms = sorted(chance.sample(times, 2)) if is_timed else (0, times[-1])
            expected = [
                one.properties["id"]
                for one in stored
                if since_ms <= stored_ms[one.properties["id"]] <= until_ms
                and matches(
                    one.data, one.properties, (one.partition_key, one.ordering_key), **query
                )
            ]
            if is_timed:
                more = {"since_ms": since_ms, "until_ms": until_ms + 1, "delayed": False}
            else:
                more = {}
                expected += [
                    properties["id"]
                    for data, properties, key in delayed
                    if matches(data, properties, (key,), **query)
                ]
            got = await found(client, topic, page_size=chance.choice([0, 1, 7]), **query, **more)
            assert sorted(one.properties["id"] for one in got) == sorted(expected), (query, more)

        assert (await client.admin.subscriptions.stats(topic, "keep")).backlog_messages == count
        assert await client.admin.subscriptions.list(topic) == ("keep",)


async def test_a_search_resumes_after_the_topic_has_grown_and_its_owner_was_killed(cluster, topic):
    async with client_of(cluster) as client:
        await client.admin.topics.create(topic, partitions=2)
        await client.admin.subscriptions.create(topic, "keep")
        await publish(client, topic, range(20))
        async with aclosing(client.admin.messages.search(topic, page_size=3)) as pages:
            first = await anext(pages)
        assert (first.scanned_messages, first.total_messages) == (3, 20)

        await client.admin.topics.grow(topic, 3)
        await kill_owner(cluster, f"{topic}-partition-0")
        rest = await found(client, topic, page=first.next_page, page_size=3)

    assert sorted(int(one.data) for one in (*first.messages, *rest)) == list(range(20))


async def test_a_search_of_a_topic_that_was_created_again_is_not_resumed(cluster, topic):
    async with client_of(cluster) as client:
        await publish(client, topic, range(5))
        async with aclosing(client.admin.messages.search(topic, page_size=2)) as pages:
            token = (await anext(pages)).next_page
        await client.admin.topics.delete(topic)
        await publish(client, topic, range(5))

        with pytest.raises(TopicNotFound, match="start a new search"):
            await found(client, topic, page=token)


async def test_dead_letters_of_this_topic_alone_are_found_in_a_shared_topic(cluster, topic):
    policy = DeadLetterPolicy(1, f"{topic}-letters")
    async with client_of(cluster) as client:
        for name in (topic, f"{topic}-other"):
            consumer = await client.subscribe(
                name, "s", consumer_type=ConsumerType.Shared, dead_letter_policy=policy,
                negative_ack_redelivery_delay_ms=1,
            )  # fmt: skip
            await publish(client, name, [7])
            consumer.negative_acknowledge(await consumer.receive(30_000))

        async def letters() -> int:
            return len(await found(client, f"{topic}-letters"))

        await eventually(letters, 2)
        names = [one.topic_name for one in await found(client, topic, key="7")]
        without = [one.topic_name for one in await found(client, topic, dead_letters=False)]

    assert names.count(f"{topic}-letters") == 1
    assert f"{topic}-letters" not in without


async def test_payloads_that_are_not_json_are_counted_and_large_ones_arrive_whole(cluster, topic):
    large = json.dumps({"id": 1, "text": "x" * 4_500_000}).encode()
    async with client_of(cluster) as client, await client.create_producer(topic) as producer:
        for payload in (b"\xff", b"[" * 100_000, large, b'{"id": 2}', large):
            await producer.send(payload)
        pages = [one async for one in client.admin.messages.search(topic, where="body.id = 1")]

    assert [one.data for page in pages for one in page.messages] == [large, large]
    assert (pages[-1].not_json_messages, pages[-1].scanned_messages) == (2, 5)


async def test_bad_searches_are_refused_with_the_cause_and_create_no_topic(cluster, topic):
    async with client_of(cluster) as client:
        with pytest.raises(TopicNotFound):
            await found(client, topic)
        with pytest.raises(TopicNotFound):
            await client.admin.topics.get(topic)
        await publish(client, topic, [1])
        for conditions, cause in (
            ({"where": "body.id = = 1"}, "11"),
            ({"page": "nonsense"}, "token"),
            ({"since_ms": 9, "until_ms": 3}, "before it starts"),
            ({"page_size": 10**6}, "page_size"),
        ):
            with pytest.raises(InvalidArgument, match=cause):
                await found(client, topic, **conditions)


async def test_in_a_subscription_filter_body_is_still_a_property(cluster, topic):
    async with client_of(cluster) as client, await client.create_producer(topic) as producer:
        consumer = await client.subscribe(topic, "s", filter="body.id = 1")
        await producer.send(b'{"id": 1}')
        await producer.send(b"property", {"body.id": "1"})

        assert (await consumer.receive(30_000)).data == b"property"


async def test_a_number_in_a_payload_keeps_the_digits_that_were_sent(cluster, topic):
    payload = b'{"price": 10.50, "rate": 0.00001, "exact": 0.123456789012345678901, "long": 1.5'
    async with client_of(cluster) as client, await client.create_producer(topic) as producer:
        await client.admin.subscriptions.create(topic, "s")
        await producer.send(payload + b"0" * 50 + b"}")

        for where in (
            "body.price = 10.5 AND body.long = 1.5",
            "body.price = '10.50'",
            "body.rate LIKE '0.0%'",
            "body.exact = '0.123456789012345678901'",
        ):
            assert len(await found(client, topic, where=where)) == 1, where
