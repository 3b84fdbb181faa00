"""Sticky hash ranges of consumers and readers, and out-of-order delivery."""

import asyncio
from base64 import b64encode
from contextlib import AsyncExitStack

import pytest

from broker.api.hash_ranges import hash_of
from broker.api.requests import SubscriptionKind
from broker.protocols.pulsar.errors import PulsarCode
from broker.settings import BrokerLimits
from magnetar import ConsumerType
from magnetar.errors import ConsumerBusy
from tests.broker.protocols.pulsar.connecting import TOPIC, broker, refusal
from tests.broker.protocols.pulsar.raw import RawClient, connected
from tests.client.entry.pulsar_batches import batch, framed, single
from tests.support.waiting import eventually

pytestmark = pytest.mark.extended

LOW = (0, 32_767)
HIGH = (32_768, 65_535)
KEYS = [b"%d" % number for number in range(20)]
LOW_KEYS = [key for key in KEYS if hash_of(key) <= LOW[1]]
HIGH_KEYS = [key for key in KEYS if key not in LOW_KEYS]
READER = {"type": SubscriptionKind.EXCLUSIVE, "durable": False}
IDLE_OWNER_S = 0.1
BINARY = b"\xff\x00"


class Site:
    def __init__(self, node, sdk, stack: AsyncExitStack) -> None:
        self.node = node
        self.sdk = sdk
        self._stack = stack

    async def join(
        self, *ranges, topic: str = TOPIC, out_of_order: bool = False, **fields
    ) -> RawClient:
        client = await self._stack.enter_async_context(connected(self.node.pulsar_address))
        policy = {
            "mode": int(bool(ranges)),
            "ranges": [{"first": first, "last": last} for first, last in ranges],
            "allows_out_of_order": out_of_order,
        }
        defaults = {"type": SubscriptionKind.KEY_SHARED, "key_shared": policy}
        await client.subscribe(topic, **defaults | fields)
        return client

    async def send(self, *entries, producer_name: str = "") -> None:
        async with connected(self.node.pulsar_address) as client:
            await client.open_producer(TOPIC, producer_name=producer_name)
            for metadata, payload in entries:
                sequence_id = metadata.sequence_id
                client.send(
                    "send", framed(metadata, payload), producer_id=1, sequence_id=sequence_id
                )
                await client.expect("send_receipt")
            await client.request("close_producer", stream_id=1)

    async def send_keys(self, keys=KEYS) -> None:
        await self.send(batch([(key, {"partition_key": key}) for key in keys]))

    async def stats(self):
        return await self.sdk.admin.subscriptions.stats(TOPIC, "s")

    async def until(self, figure: str, expected: int) -> None:
        async def is_reached() -> bool:
            return getattr(await self.stats(), figure) == expected

        await eventually(is_reached)

    async def blocked_by(self, reason: str) -> str:
        async def texts() -> list[str]:
            return [block.text for block in (await self.stats()).blocked if block.reason == reason]

        await eventually(texts)
        return (await texts())[0]


@pytest.fixture
async def site():
    limits = BrokerLimits(look_ahead_messages=100, idle_owner_s=IDLE_OWNER_S)
    async with broker(limits=limits) as (node, sdk), AsyncExitStack() as stack:
        yield Site(node, sdk, stack)


async def take(client: RawClient, count: int) -> list[bytes]:
    found = []
    while len(found) < count:
        command, payloads = await client.receive()
        pending = command.pending[0] if command.pending else -1
        found += [payload for index, payload in enumerate(payloads) if pending >> index & 1]
    return found


def chunk(index: int, name: bytes = b"m", **fields):
    return single(b"x", chunks=2, chunk_index=index, chunked_message_id=name, **fields)


def test_the_hash_is_the_low_half_of_murmur3_and_not_zero():
    assert hash_of(b"hello") == 0x248BFA47 & 0xFFFF
    assert hash_of(b"") == 1


@pytest.mark.parametrize("fields", [{}, READER], ids=["consumer", "reader"])
async def test_each_kind_of_message_is_hashed_as_in_pulsar(site, fields):
    hashed = [BINARY, "é".encode(), b"p-7", b"p-8"]
    client = await site.join(*((hash_of(key),) * 2 for key in hashed), **fields)
    encrypted = {"encryption_keys": [b""], "messages": 2}

    await site.send(
        single(b"other ordering key", partition_key="é".encode(), ordering_key=b"other"),
        single(b"looks like base64", partition_key=b64encode(BINARY)),
        single(b"other encrypted", partition_key=b"other", **encrypted),
        single(b"other id", sequence_id=6),
        single(b"ordering", partition_key=b"other", ordering_key=BINARY),
        single(b"base64", partition_key=b64encode(BINARY), partition_key_is_base64=True),
        single(b"text", partition_key="é".encode()),
        single(b"encrypted batch", ordering_key=BINARY, **encrypted),
        single(b"no key", sequence_id=7),
        chunk(0, sequence_id=8),
        chunk(1, sequence_id=8),
        producer_name="p",
    )

    expected = [b"ordering", b"base64", b"text", b"encrypted batch", b"no key", b"x", b"x"]
    assert await take(client, len(expected)) == expected


async def test_a_range_waits_for_its_consumer_through_redelivery_and_a_reload(site):
    low = await site.join(LOW)
    high = await site.join(HIGH)
    await site.send_keys()
    assert await take(low, len(LOW_KEYS)) == LOW_KEYS
    assert await take(high, len(HIGH_KEYS)) == HIGH_KEYS

    await high.request("close_consumer", stream_id=1)
    low.send("redeliver", consumer_id=1)
    assert await take(low, len(LOW_KEYS)) == LOW_KEYS
    assert "[32768, 65535]" in await site.blocked_by("unassigned_range")

    await site.sdk.admin.topics.unload(TOPIC)
    assert await take(await site.join(HIGH), len(HIGH_KEYS)) == HIGH_KEYS
    assert await take(await site.join(LOW), len(LOW_KEYS)) == LOW_KEYS


async def test_ranges_apply_in_each_partition_of_a_resized_topic(site):
    await site.sdk.admin.topics.create(TOPIC, partitions=1)
    consumers = [await site.join(LOW, topic=f"{TOPIC}-partition-0")]
    await site.sdk.admin.topics.resize(TOPIC, 2)
    consumers.append(await site.join(LOW, topic=f"{TOPIC}-partition-1"))
    producer = await site.sdk.create_producer(TOPIC)
    ids = {key: await producer.send(key, partition_key=key.decode()) for key in KEYS}

    for partition, consumer in enumerate(consumers):
        expected = [key for key in LOW_KEYS if ids[key].partition == partition]
        assert expected and await take(consumer, len(expected)) == expected
    with pytest.raises(ConsumerBusy, match="with sticky hash ranges"):
        await site.sdk.subscribe(TOPIC, "s", consumer_type=ConsumerType.KeyShared)


async def test_an_unassigned_range_is_bounded_and_reported(site):
    await site.join(LOW)
    for _ in range(4):
        await site.send_keys(HIGH_KEYS[:1] * 50)

    await site.blocked_by("look_ahead_bound")
    assert (await site.stats()).set_aside_messages == 100
    assert "no consumer has the hash ranges [32768, 65535]" in str(
        await site.sdk.admin.diagnose(TOPIC)
    )
    assert len(await take(await site.join(HIGH), 200)) == 200


async def test_the_keys_of_an_idle_consumer_go_to_no_other(site):
    await site.join(LOW)
    await site.join(HIGH, permits=0)
    await site.send_keys(HIGH_KEYS)

    await site.until("set_aside_messages", len(HIGH_KEYS))
    await asyncio.sleep(2 * IDLE_OWNER_S)
    assert not (await site.stats()).unacknowledged_messages


async def test_malformed_ranges_create_nothing(site):
    for ranges in ([(5, 4)], [(-1, 4)], [(0, 65_536)], [(5, 9), (0, 5)]):
        assert await refusal(site.join(*ranges)) is PulsarCode.CONSUMER_ASSIGN
    assert await refusal(site.join(key_shared={"mode": 1})) is PulsarCode.CONSUMER_ASSIGN
    assert not (await site.sdk.admin.topics.list("public/default")).topics


async def test_overlaps_and_mixed_modes_are_refused_while_a_consumer_is_there(site):
    first = await site.join((10, 20), (40, 50))
    await site.send_keys()
    for overlapping in ((0, 10), (20, 30), (12, 13), (30, 60)):
        assert await refusal(site.join(overlapping)) is PulsarCode.CONSUMER_ASSIGN
    between = await site.join((21, 39))
    assert await refusal(site.join()) is PulsarCode.CONSUMER_BUSY
    with pytest.raises(ConsumerBusy, match="with sticky hash ranges"):
        await site.sdk.subscribe(TOPIC, "s", consumer_type=ConsumerType.KeyShared)

    for client in (first, between):
        await client.request("close_consumer", stream_id=1)
    assert await refusal(site.join(LOW, **READER)) is PulsarCode.NOT_ALLOWED
    assert await take(await site.join(), len(KEYS)) == KEYS
    assert await refusal(site.join(LOW)) is PulsarCode.CONSUMER_BUSY


async def test_a_reader_keeps_no_other_keys(site):
    reader = await site.join(LOW, **READER)
    await site.send_keys(HIGH_KEYS * 100)
    await site.send_keys()

    assert await take(reader, len(LOW_KEYS)) == LOW_KEYS
    await site.until("backlog_messages", len(LOW_KEYS))


async def test_keys_move_at_once_between_consumers_that_allow_it(site):
    first = await site.join(out_of_order=True)
    await site.send_keys()
    await take(first, len(KEYS))
    second = await site.join(out_of_order=True)
    await site.send_keys()

    await site.until("unacknowledged_messages", 2 * len(KEYS))
    await take(second, 1)
    await second.request("close_consumer", stream_id=1)
    assert sorted(await take(first, len(KEYS))) == sorted(KEYS)


@pytest.mark.parametrize("first_allows", [True, False])
async def test_a_consumer_without_the_flag_is_admitted_and_shares_no_key(site, first_allows):
    first = await site.join(out_of_order=first_allows)
    await site.send_keys()
    await take(first, len(KEYS))
    await site.join(out_of_order=not first_allows)
    await site.send_keys()

    await site.blocked_by("draining_key")
    assert (await site.stats()).consumers[1].unacknowledged_messages == 0


async def test_a_failed_message_holds_no_key_out_of_order(site):
    client = await site.join(out_of_order=True)
    await site.send_keys()
    await take(client, len(KEYS))
    client.send("redeliver", consumer_id=1)
    await take(client, len(KEYS))

    await site.send_keys()
    assert await take(client, len(KEYS)) == KEYS


async def test_the_chunks_of_a_message_are_not_divided_out_of_order(site):
    first = await site.join(out_of_order=True)
    await site.send(*(chunk(0, key, partition_key=key) for key in KEYS))
    await take(first, len(KEYS))
    await site.join(out_of_order=True)
    await site.send(*(chunk(1, key, partition_key=key) for key in KEYS))

    await site.blocked_by("draining_key")
    assert (await site.stats()).consumers[1].unacknowledged_messages == 0
