"""After a hand-off, a topic's last ledger is open and empty until the next publish."""

from broker.topic.topic import Topic
from magnetar.ids import LedgerId
from tests.broker.cluster.balance.acquainted import pair
from tests.broker.world import TOPIC, Publisher, Subscriber, World, world
from tests.support.waiting import eventually


async def handed_over(made: World) -> Topic:
    """With a backlog of ten messages of 1,000 bytes."""
    old, new = await pair(made)
    await Subscriber.open(old, permits=0)
    producer = await Publisher.open(old)
    for _ in range(10):
        await producer.publish(b"x" * 1_000)
    await old.broker.balancer.hand_off(TOPIC, "b2")
    topic = await new.topic()
    log = topic.log.managed
    await eventually(lambda: len(log.record.ledgers) == 2 and log._chain.writer is not None)
    return topic


async def test_eviction_keeps_what_fits_the_quota() -> None:
    async with world() as made:
        topic = await handed_over(made)
        quota = {"backlog_quota_bytes": 5_900, "backlog_quota_policy": "evict_oldest"}

        topic.follow(topic.policies.overlay(quota), topic.log.managed.policy)
        await topic.quota.maintain()

        await eventually(lambda: bool(topic.quota.evicted))
        assert topic.quota.evicted == {"s": 5}


async def test_a_cursor_passes_deleted_messages() -> None:
    async with world() as made:
        topic = await handed_over(made)
        log = topic.log.managed
        await log.trim(log.position_after(log.last_confirmed))

        await topic.retention.apply()

        assert [one.backlog.messages for one in topic.durable_subscriptions()] == [0]


async def test_a_roll_drops_it() -> None:
    async with world() as made:
        log = (await handed_over(made)).log.managed

        await log.roll()  # as termination and truncation do

        assert [one.entries for one in log.record.ledgers] == [10]
        assert not log.doomed_ledgers


async def test_it_is_replaced_if_it_lacks_a_bookie_that_has_returned() -> None:
    async with world() as made:
        await made.ground.unregister("k3")
        await handed_over(made)
        new = made.nodes[1]

        await made.ground.register("k3")
        await eventually(lambda: new.broker.ledgers.writable_bookies == 3)

        receipt = await (await Publisher.open(new)).publish(b"a")
        ledger = await new.broker.ledgers.open(LedgerId(receipt.ledger_id))
        assert ledger.metadata.write_quorum == 3
