"""What consumers, readers and tools see of the messages of transactions."""

import pytest

from broker.api.requests import SYSTEM, InitialPosition, MessagePosition, SubscriptionKind
from broker.service.administration.messages.stored_messages import message_at, peek
from broker.settings import BrokerLimits
from broker.topic.retention.truncation import close_ledgers
from magnetar.errors import MessageNotFound, NotSupported, TransactionAborted
from tenants.policies import TopicPolicies
from tests.broker.features.transactions.conftest import (
    OTHER,
    RELOADS,
    Transaction,
    publish,
    read_all,
    reload,
)
from tests.broker.world import TOPIC, Subscriber, positions_of, settle
from tests.support.waiting import eventually


@pytest.mark.parametrize("cache_bytes", [1 << 20, 0])
@pytest.mark.parametrize("kind", [SubscriptionKind.EXCLUSIVE, SubscriptionKind.KEY_SHARED])
async def test_consumers_get_only_committed_messages_in_the_order_of_the_log(
    made, cache_bytes, kind
):
    node = await made.broker(limits=BrokerLimits(tail_cache_bytes=cache_bytes))
    here, there = await Subscriber.open(node, kind=kind), await Subscriber.open(node, topic=OTHER)
    await publish(node, b"before")
    kept, dropped = await Transaction.begin(node, TOPIC, OTHER), await Transaction.begin(node)
    await kept.send(b"a", b"b")
    await dropped.send(b"x")
    await publish(node, b"plain")
    await kept.send(b"c", topic=OTHER)
    await here.receive(1)
    await settle()
    assert (here.payloads, there.payloads) == ([b"before"], [])

    await kept.commit()
    assert await here.receive(3) == [b"before", b"a", b"b"]
    assert await there.receive(1) == [b"c"]
    await dropped.abort()

    assert await here.receive(4) == [b"before", b"a", b"b", b"plain"]
    assert not await here.acknowledge(*positions_of(here.deliveries))
    assert (await node.topic()).subscription_named("s").backlog.messages == 0


@RELOADS
@pytest.mark.parametrize("commits", [True, False])
async def test_the_next_owner_knows_open_and_ended_transactions(node, how, commits):
    done, gone, pending = [await Transaction.begin(node) for _ in range(3)]
    for payload in (b"1", b"2"):
        await done.send(b"done" + payload)
        await gone.send(b"gone" + payload)
        await (await node.topic()).write_checkpoint() if payload == b"1" else None
    await pending.send(b"first")
    await done.commit()
    await gone.abort()

    await reload(node, how)
    assert await read_all(node) == [b"done1", b"done2"]
    await pending.send(b"second")
    await reload(node, how)
    await (pending.commit() if commits else pending.abort())
    await reload(node, how)

    assert await read_all(node) == [b"done1", b"done2", *[b"first", b"second"] * commits]


async def test_a_batch_is_refused_unless_its_transaction_is_open_in_the_topic(node):
    transaction = await Transaction.begin(node)
    elsewhere = await transaction.send(b"x", topic=OTHER)
    delayed = await transaction.send(b"x", deliver_at_ms=[2**50])
    await transaction.commit()
    late = await transaction.send(b"x")

    errors = [type(one.error) for one in (elsewhere, delayed, late)]
    assert errors == [TransactionAborted, NotSupported, TransactionAborted]
    assert [(await node.topic(name)).log.end_ordinal for name in (TOPIC, OTHER)] == [0, 0]


async def test_a_subscription_at_the_latest_position_gets_a_whole_open_transaction(node):
    await publish(node, b"old")
    transaction = await Transaction.begin(node)
    await transaction.send(b"a")
    late = await Subscriber.open(node, initial_position=InitialPosition.LATEST)
    await transaction.send(b"b")
    await transaction.commit()

    assert await late.receive(2) == [b"a", b"b"]


async def test_peeking_and_getting_show_neither_open_nor_aborted_messages(node):
    await Subscriber.open(node, permits=0)
    gone, pending = await Transaction.begin(node), await Transaction.begin(node)
    receipts = [await gone.send(b"x")]
    await publish(node, b"plain")
    receipts.append(await pending.send(b"y"))
    await gone.abort()
    topic = await node.topic()

    assert [one.data for one in await peek(topic.subscription_named("s"), topic, 10)] == [b"plain"]
    for one in receipts:
        with pytest.raises(MessageNotFound):
            await message_at(topic, MessagePosition(one.ledger_id, one.entry_id))


async def compact(node) -> None:
    topic = await node.topic()
    await topic.compactor.request()
    await eventually(lambda: not topic.compactor.is_running)
    assert topic.compactor.stats().status == "SUCCESS"


async def test_compaction_keeps_the_committed_value_of_a_key(node):
    kept, gone, pending = [await Transaction.begin(node) for _ in range(3)]
    for transaction, value in ((kept, b"kept"), (gone, b"gone"), (pending, b"pending")):
        await transaction.send(value, partition_keys=["k"])
    await kept.commit()
    await gone.abort()

    await compact(node)
    assert (await node.topic()).log.compacted_run.horizon == 2
    assert await read_all(node, read_compacted=True) == [b"kept"]
    await pending.abort()
    await compact(node)
    await reload(node, "crash")
    assert await read_all(node, read_compacted=True) == [b"kept"]


async def test_retention_keeps_an_open_transaction_and_forgets_deleted_aborted_ones(made):
    node = await made.broker(policies=TopicPolicies(retention_bytes=0, retention_minutes=1))
    gone, pending = await Transaction.begin(node), await Transaction.begin(node)
    topic = await node.topic()
    for transaction in (gone, pending):
        await transaction.send(b"message")
        await close_ledgers(topic.log)
    await gone.abort()

    await topic.retention.apply()
    await pending.commit()

    assert await read_all(node) == [b"message"]
    assert not topic.log.transactions.aborted


async def test_a_terminated_topic_ends_after_its_open_transaction(node):
    subscriber, transaction = await Subscriber.open(node), await Transaction.begin(node)
    await transaction.send(b"a")
    await (await node.topic()).terminate()
    await settle()
    assert not subscriber.events

    await transaction.commit()

    await eventually(lambda: bool(subscriber.events))
    assert subscriber.payloads == [b"a"]


async def test_a_topic_without_transactions_has_no_part_of_them(node):
    await publish(node, b"a")
    topic = await node.topic()

    assert not [*topic.features]
    assert [*await node.broker.list_topics(SYSTEM, "public/default")] == [TOPIC]
