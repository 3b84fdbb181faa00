"""Batches that arrive together have the outcomes that they would have one by one."""

import pytest

from broker.api.requests import Access, ChecksumMismatch, InitialPosition
from broker.settings import BrokerLimits
from broker.topic.publishing.batch_checks import verified_header
from magnetar.errors import ConnectionFailed, InvalidArgument, MessageTooLarge
from tenants.policies import TopicPolicies
from tests.broker.world import TOPIC, Publisher, Subscriber, world
from tests.support.waiting import eventually

NON_PERSISTENT = TOPIC.replace("persistent", "non-persistent")


@pytest.mark.parametrize("topic", [TOPIC, NON_PERSISTENT])
async def test_a_refused_a_repeated_and_a_damaged_batch_affect_only_their_producers(topic):
    async with world() as made:
        node = await made.broker(policies=TopicPolicies(max_message_size_bytes=2_000))
        subscriber = await Subscriber.open(node, topic=topic)
        good, large, damaged = [await Publisher.open(node, name, topic=topic) for name in "abc"]
        first = good.batch(b"a0")

        for publisher, batch in [
            (good, first),
            (large, large.batch(bytes(3_000))),
            (damaged, damaged.batch(b"c0")),
            (good, first),
            (damaged, damaged.batch(b"c1")[:-1] + b"?"),
            (large, large.batch(b"b1")),
            (damaged, damaged.batch(b"c2")),
            (good, good.batch(b"a1")),
        ]:
            publisher.session.publish_or_end(batch)
        await eventually(lambda: len(good.receipts) == 3)

        assert await subscriber.receive(4) == [b"a0", b"c0", b"b1", b"a1"]
        assert [receipt.entry_id for receipt in good.receipts] == [0, 0, 3]
        assert [type(receipt.error) for receipt in large.receipts] == [MessageTooLarge, type(None)]
        assert [type(error) for error in damaged.ended] == [ChecksumMismatch]
        assert not good.ended and not large.ended


async def test_each_topic_gets_its_batches_as_one_add():
    async with world() as made:
        node = await made.broker()
        publishers = [await Publisher.open(node, topic=f"{TOPIC}{at % 2}") for at in range(10)]
        for publisher in publishers[:2]:
            await publisher.publish(b"opens the ledger")
        made.ground.bookies.adds.clear()

        for publisher in publishers:
            publisher.session.publish_or_end(publisher.batch(b"m"))
        await eventually(lambda: all(publisher.receipts for publisher in publishers[2:]))

        assert [add.count for name, add in made.ground.bookies.adds if name == "k1"] == [5, 5]


async def test_a_checkpoint_that_a_group_triggers_has_the_sequence_ids_of_all_its_batches():
    limits = BrokerLimits(checkpoint_entries=10)
    async with world() as made:
        node = await made.broker(limits=limits)
        publishers = [await Publisher.open(node, f"p{number}") for number in range(15)]
        batches = [publisher.batch(b"m") for publisher in publishers]
        for publisher, batch in zip(publishers, batches, strict=True):
            publisher.session.publish_or_end(batch)
        state = (await node.topic()).state
        await eventually(lambda: state.checkpoint_position.entry_id == 14)
        await made.kill(node)

        node = await made.broker("b2", limits=limits)
        again = [await Publisher.open(node, f"p{number}") for number in range(15)]
        await again[0].publish(b"last")

        assert [publisher.session.last_sequence_id for publisher in again] == [0] * 15
        subscriber = await Subscriber.open(node, initial_position=InitialPosition.EARLIEST)
        assert await subscriber.receive(16) == [b"m"] * 15 + [b"last"]


async def test_an_internal_error_ends_only_its_own_producer(monkeypatch):
    async with world() as made:
        node = await made.broker()
        earlier, failing, later = [await Publisher.open(node, name) for name in "abc"]
        other = await Publisher.open(node, "d", topic=TOPIC + "-other")
        fatal = failing.batch(b"b0")

        def verify(batch, max_bytes):
            if batch is fatal:
                raise MemoryError
            return verified_header(batch, max_bytes)

        monkeypatch.setattr("broker.topic.publishing.appending.verified_header", verify)
        earlier.session.publish_or_end(earlier.batch(b"a0"))
        failing.session.publish_or_end(fatal)
        later.session.publish_or_end(later.batch(b"c0"))
        other.session.publish_or_end(other.batch(b"d0"))

        assert [type(error) for error in failing.ended] == [ConnectionFailed]
        await eventually(lambda: all(len(one.receipts) == 1 for one in (earlier, later, other)))
        assert (await Publisher.open(node, "b")).session.last_sequence_id == -1


@pytest.mark.parametrize(
    ("payloads", "encryption_required", "errors"),
    [
        ([b"held", bytes(3_000), b"late"], False, [None, None, MessageTooLarge]),
        ([b"refused", b"held"], True, [None, InvalidArgument]),
    ],
)
async def test_a_refusal_drops_the_later_batches_that_wait_and_no_earlier_one(
    payloads, encryption_required, errors
):
    async with world() as made:
        node = await made.broker(policies=TopicPolicies(max_message_size_bytes=2_000))
        publisher = await Publisher.open(node, "a", access=Access(stops_at_refusal=True))
        session = publisher.session
        topic = await node.topic()

        session.publish(publisher.batch(b"delayed", deliver_at_ms=[1 << 42]))
        for payload in payloads:
            session.publish(publisher.batch(payload))
        topic.follow(
            TopicPolicies(encryption_required=encryption_required), topic.log.managed.policy
        )

        await eventually(lambda: len(publisher.receipts) == len(errors))
        assert [one.error and type(one.error) for one in publisher.receipts] == errors
        assert topic.log.next_ordinal == errors.count(None) - 1
        assert session.outstanding == (1 if encryption_required else 0)
        assert not session.held and not topic.publishing.pending_bytes
