"""A changed filter is rolled out, and back, beside consumers that have the former one."""

import asyncio
import random
from contextlib import AsyncExitStack
from dataclasses import replace

import pytest

from magnetar import ConsumerType
from magnetar.errors import ConsumerBusy, InvalidArgument, OperationTimeout
from tests.client.resizing.keyed import LIMITS, WAIT_MS, running_cluster
from tests.support.waiting import eventually

OLD, WIDE = "order", "order || refund"
KEYS = 6
extended = pytest.mark.extended


class Shop:
    """Publishes numbered messages, and records which worker has processed each."""

    def __init__(self, cluster, producer, kind, stack) -> None:
        self.cluster, self.client, self.kind = cluster, cluster.client, kind
        self._producer, self._stack = producer, stack
        self._sent = 0
        self._consumers = []
        self.processed: dict[bytes, list[str]] = {}

    def subscribe(self, tags, **options):
        return self.client.subscribe("t", "s", consumer_type=self.kind, tags=tags, **options)

    async def worker(self, name, tags, *, singly=False, **options):
        """Start a consumer that acknowledges all that it gets, cumulatively if it can."""
        consumer = await self.subscribe(tags, consumer_name=name, **options)
        self._consumers.append(consumer)
        is_cumulative = self.kind is ConsumerType.Failover and not singly
        acknowledge = consumer.acknowledge_cumulative if is_cumulative else consumer.acknowledge

        async def work():
            async for message in consumer:
                assert tags is None or message.tag in tags
                self.processed.setdefault(message.data, []).append(name)
                acknowledge(message)

        async def stop():
            task.cancel()
            await asyncio.wait([task])
            await consumer.close()
            assert task.cancelled(), task.exception()

        task = asyncio.create_task(work())
        self._stack.push_async_callback(stop)
        return stop

    async def send(self, *tags):
        """Send each tag with each key in one batch, and return the payloads by tag."""
        sent = {tag: [] for tag in tags}
        for key in range(KEYS):
            for tag in tags:
                self._sent += 1
                sent[tag].append(data := b"%d" % self._sent)
                self._producer.send(data, tag=tag, partition_key=f"key-{key}")
        await self._producer.flush()
        return sent

    def is_connected(self):
        return all(one.is_connected or one.closed for one in self._consumers)

    def stats(self):
        return self.client.admin.subscriptions.stats("t", "s")

    async def expect(self, payloads, worker, *, backlog):
        async def state():
            by = [self.processed.get(one) for one in payloads]
            return by, (await self.stats()).backlog_messages

        await eventually(state, ([[worker]] * len(payloads), backlog))


@pytest.fixture
async def shop(request):
    kind, partitions = getattr(request, "param", (ConsumerType.Shared, 0))
    limits = replace(LIMITS, failover_drain_s=0.2)
    async with (
        running_cluster(2 if partitions else 1, limits) as cluster,
        AsyncExitStack() as stack,
    ):
        await cluster.topics.create("t", partitions)
        yield Shop(cluster, await cluster.client.create_producer("t"), kind, stack)


everywhere = pytest.mark.parametrize(
    "shop",
    [
        pytest.param((kind, partitions), id=f"{kind.name}-{partitions}", marks=marks)
        for kind in (ConsumerType.Shared, ConsumerType.KeyShared, ConsumerType.Failover)
        for partitions, marks in ((0, ()), (3, extended))
    ],
    indirect=True,
)


@everywhere
async def test_a_wider_filter_is_rolled_out_and_back_without_a_loss(shop):
    stop_old = await shop.worker("old", OLD)
    await shop.expect((await shop.send("order", "visit"))["order"], "old", backlog=0)

    stop_new = await shop.worker("new", WIDE)
    await stop_old()
    await shop.worker("old", OLD)
    sent = await shop.send("refund", "order", "visit")
    await shop.expect(sent["order"] + sent["refund"], "new", backlog=0)

    await stop_new()
    sent = await shop.send("refund", "order", "visit")
    await shop.expect(sent["order"], "old", backlog=KEYS)
    assert "other_filter" in [one.reason for one in (await shop.stats()).blocked]

    await shop.worker("new", WIDE)
    await shop.expect(sent["refund"], "new", backlog=0)


@extended
@everywhere
async def test_a_rollout_survives_moves_and_growth(shop):
    await shop.worker("old", OLD)
    await (await shop.worker("new", WIDE))()
    await shop.cluster.topics.unload("t")
    first = await shop.send("refund", "order")
    await shop.expect(first["order"], "old", backlog=KEYS)

    stop_new = await shop.worker("new", WIDE)
    await shop.expect(first["refund"], "new", backlog=0)
    await shop.cluster.topics.unload("t")
    if len(shop.cluster.nodes) > 1:
        await shop.cluster.topics.resize("t", 5)
    sent = await shop.send("refund", "order")
    await eventually(lambda: all(one in shop.processed for one in sent["refund"] + sent["order"]))
    await stop_new()
    assert (await shop.stats()).tags == WIDE


@pytest.mark.parametrize(
    "shop", [(ConsumerType.Shared, 0), (ConsumerType.Shared, 3)], indirect=True
)
async def test_replace_filter_discards_the_rest_once_the_former_filter_has_gone(shop):
    await shop.client.admin.policies.set({"consumer_return_ms": 50}, topic="t")
    stop_old = await shop.worker("old", WIDE)
    await shop.worker("new", "order || invoice", replace_filter=True)
    sent = await shop.send("refund", "order", "invoice")
    await shop.expect(sent["order"] + sent["refund"], "old", backlog=KEYS)

    await stop_old()
    await shop.send("refund")
    await shop.expect(sent["invoice"], "new", backlog=0)
    assert (await shop.stats()).tags == "order || invoice"


@extended
@everywhere
@pytest.mark.parametrize("seed", range(2))
async def test_no_order_of_joining_and_leaving_loses_a_message(shop, seed):
    chance = random.Random(seed)
    everything = f"{WIDE} || invoice"
    await shop.worker("old", OLD, singly=bool(seed % 2))
    await (await shop.worker("new", everything))()
    running, wanted = [], []
    for _ in range(30):
        step = chance.random()
        if step < 0.4:
            tags = chance.choice([OLD, WIDE, "invoice", everything])
            running.append(await shop.worker(tags, tags, singly=chance.random() < 0.5))
        elif step < 0.9 and running:
            await running.pop(chance.randrange(len(running)))()
        elif step >= 0.95:
            await shop.cluster.topics.unload("t")
            await eventually(shop.is_connected)
        sent = await shop.send("refund", "order", "visit", "invoice")
        wanted += sent["refund"] + sent["order"] + sent["invoice"]
    await shop.worker("last", everything)
    await shop.expect([], "last", backlog=0)
    assert shop.processed.keys() == set(wanted)


async def test_a_filter_is_added_beside_consumers_without_one(shop):
    stop_old = await shop.worker("old", None)
    await shop.worker("new", OLD)
    sent = await shop.send("refund", "order")
    await shop.expect(sent["order"] + sent["refund"], "old", backlog=0)
    await stop_old()
    await shop.expect((await shop.send("refund", "order"))["order"], "new", backlog=KEYS)


async def test_a_failed_message_of_the_wider_filter_never_reaches_an_old_consumer(shop):
    await shop.worker("old", OLD)
    async with await shop.subscribe(WIDE) as new:
        await shop.send("refund")
        new.negative_acknowledge(await new.receive(WAIT_MS), delay=0)
    await shop.expect((await shop.send("order"))["order"], "old", backlog=KEYS)


async def test_a_key_stays_with_the_old_consumer_until_it_has_settled_its_message(shop):
    shop.kind = ConsumerType.KeyShared
    old = await shop.subscribe(OLD)
    await shop.send("order")
    begun = await old.receive(WAIT_MS)
    new = await shop.subscribe(WIDE)
    await shop.send("refund")
    others = [await new.receive(WAIT_MS) for _ in range(2 * KEYS - 2)]
    assert begun.partition_key not in {one.partition_key for one in others}
    with pytest.raises(OperationTimeout):
        await new.receive(50)
    await old.acknowledge(begun)
    assert (await new.receive(WAIT_MS)).partition_key == begun.partition_key


@pytest.mark.parametrize("shop", [(ConsumerType.Failover, 0)], indirect=True)
async def test_a_late_cumulative_acknowledgement_spares_what_its_consumer_never_got(shop):
    old = await shop.subscribe(OLD)
    await (await shop.subscribe(WIDE)).close()
    sent = await shop.send("refund", "order")
    last = [await old.receive(WAIT_MS) for _ in sent["order"]][-1]
    with pytest.raises(InvalidArgument, match="messages of another filter"):
        async with shop.client.transaction() as transaction:
            await old.acknowledge_cumulative(last, transaction=transaction)
    new = await shop.subscribe(WIDE)
    assert (await new.receive(WAIT_MS)).data == sent["refund"][0]
    await old.acknowledge_cumulative(last)
    assert (await shop.stats()).backlog_messages >= KEYS


@pytest.mark.parametrize(
    "shop", [(ConsumerType.Shared, 0), (ConsumerType.Shared, 3)], indirect=True
)
async def test_pulls_and_unrelated_or_missing_filters_are_refused(shop):
    await shop.worker("old", OLD)
    for tags in (None, "refund"):
        with pytest.raises(ConsumerBusy, match="change its filter with replace_filter"):
            await shop.subscribe(tags)
    with pytest.raises(ConsumerBusy, match="conflicting settings"):
        await (await shop.client.create_puller("t", "s", tags=WIDE)).pull(1, 0)
    assert (await shop.stats()).tags == OLD
    await shop.worker("new", None, replace_filter=True)
    await shop.expect((await shop.send("visit"))["visit"], "new", backlog=0)


async def test_a_kept_backlog_still_needs_replace_filter_when_all_consumers_have_stopped(shop):
    stop_old = await shop.worker("old", OLD)
    await (await shop.worker("new", WIDE))()
    await shop.send("refund")
    await stop_old()
    with pytest.raises(InvalidArgument, match="could discard a backlog"):
        await shop.subscribe(OLD)
