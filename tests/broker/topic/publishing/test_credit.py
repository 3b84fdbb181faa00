"""A topic's credit only saves checks: each new restriction applies to the very next batch."""

import asyncio
from random import Random

import pytest

from broker.api.requests import InitialPosition
from broker.topic.publishing.backpressure import Backpressure
from magnetar.errors import BacklogQuotaExceeded, InvalidArgument, TopicTerminated
from tenants.policies import BacklogQuotaPolicy, TopicPolicies
from tests.broker.world import Publisher, Subscriber, settle, world
from tests.support.waiting import eventually

REJECTING = BacklogQuotaPolicy.PRODUCER_REJECT
TOMORROW = {"deliver_at_ms": [1 << 42]}


def follow(topic, **policies) -> None:
    topic.follow(TopicPolicies(**policies), topic.log.managed.policy)


async def require_encryption(node, topic) -> None:
    follow(topic, encryption_required=True)


async def limit_the_backlog(node, topic) -> None:
    follow(topic, backlog_quota_bytes=1, backlog_quota_policy=REJECTING)


async def let_the_backlog_age(node, topic) -> None:
    node.clock.wall_offset_ms += 120_000
    await topic.quota.maintain()


async def refuse_from_now(node, topic) -> None:
    topic.publish_gate.refuse_from_now()


async def begin_to_terminate(node, topic) -> None:
    node.terminating = asyncio.ensure_future(topic.terminate())
    await asyncio.sleep(0)


@pytest.mark.parametrize(
    ("event", "error"),
    [
        (require_encryption, InvalidArgument),
        (limit_the_backlog, BacklogQuotaExceeded),
        (let_the_backlog_age, BacklogQuotaExceeded),
        (refuse_from_now, TopicTerminated),
        (begin_to_terminate, TopicTerminated),
    ],
)
async def test_a_restriction_ends_the_credit(event, error):
    policies = TopicPolicies(backlog_quota_age_ms=60_000, backlog_quota_policy=REJECTING)
    async with world() as made:
        node = await made.broker(policies=policies)
        await Subscriber.open(node)
        publisher = await Publisher.open(node)
        topic = await node.topic()
        await publisher.publish(b"first")
        assert topic.publishing.backpressure.credit_end > topic.log.appended_bytes

        await event(node, topic)
        publisher.session.publish(publisher.batch(b"refused"))

        await eventually(lambda: len(publisher.receipts) == 2)
        assert isinstance(publisher.receipts[1].error, error)
        assert topic.log.next_ordinal == 1


class HugeSchedule:
    memory_bytes = 1 << 40
    is_reducing = True

    def reduce(self) -> None: ...

    def congestion_changed(self) -> None: ...


async def test_delayed_messages_of_another_topic_end_the_credit_once_they_fill_the_memory():
    async with world() as made:
        node = await made.broker()
        delaying, plain = [await Publisher.open(node, name) for name in ("delaying", "plain")]
        delaying.session.publish(delaying.batch(b"later", **TOMORROW))
        await eventually(lambda: delaying.receipts)
        await plain.publish(b"takes a credit")
        assert not plain.session.congested

        node.broker.parts.schedule_memory.changed(other := HugeSchedule())

        assert plain.session.congested
        node.broker.parts.schedule_memory.left(other)


async def outcomes(seed: int) -> tuple[list, list[bytes]]:
    """Publish new, repeated, delayed and oversized batches while policies change."""
    chance = Random(seed)
    async with world() as made:
        node = await made.broker()
        subscriber = await Subscriber.open(node, initial_position=InitialPosition.EARLIEST)
        publishers = [await Publisher.open(node, name) for name in "abc"]
        topic = await node.topic()
        sent = [(publishers[0], publishers[0].batch(b"first"))]
        publishers[0].session.publish(sent[0][1])
        for number in range(80):
            publisher = chance.choice(publishers)
            step = chance.choice(["new"] * 8 + ["again", "large", "policies", "wait", "delayed"])
            if step == "policies":
                follow(
                    topic,
                    encryption_required=chance.random() < 0.3,
                    deduplication=chance.random() < 0.7,
                    max_message_size_bytes=chance.choice([2_000, 1 << 20]),
                )
            elif step == "again":
                publisher, batch = chance.choice(sent)
                publisher.session.publish(batch)
            elif step != "wait":
                payload = bytes(3_000) if step == "large" else b"%d" % number
                batch = publisher.batch(payload, **TOMORROW if step == "delayed" else {})
                sent.append((publisher, batch))
                publisher.session.publish(batch)
            if step in ("wait", "delayed") or publisher.session.has_delayed:
                await eventually(lambda: not any(one.session.outstanding for one in publishers))
        await eventually(lambda: not any(one.session.outstanding for one in publishers))
        await settle()
        receipts = [
            [(one.first_sequence_id, one.first_ordinal, type(one.error)) for one in each.receipts]
            for each in publishers
        ]
        return receipts, await subscriber.receive(topic.log.end_ordinal)


@pytest.mark.parametrize("seed", range(3))
async def test_batches_have_the_same_outcomes_without_any_credit(seed, monkeypatch):
    with_credit = await outcomes(seed)
    monkeypatch.setattr(Backpressure, "renew_credit", lambda _self: False)

    assert await outcomes(seed) == with_credit
    assert len(with_credit[1]) > 5
