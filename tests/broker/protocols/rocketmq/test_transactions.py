"""Half messages and check-back."""

import asyncio
from random import Random

import aiohttp
import pytest

from broker.protocols.rocketmq import service_pb2 as pb
from broker.protocols.rocketmq.conversion import time_of
from broker.protocols.rocketmq.handles import Handles
from broker.topic.schedule.half_messages import PAGE_BYTES, PAGE_MESSAGES
from magnetar.topic import TopicName
from metadata.cluster import read_cluster
from tests.broker.protocols.rocketmq.conftest import TOPIC, kill
from tests.broker.protocols.rocketmq.raw import HOUR_MS, Refused, bodies
from tests.support.waiting import eventually

pytestmark = pytest.mark.extended


async def succeeds(call) -> bool:
    try:
        await call
    except Refused as error:
        assert error.code == "INVALID_TRANSACTION_ID"
        return False
    return True


async def test_no_reader_sees_a_half_message_before_its_commit(raw, sdk):
    transaction = await raw.send_half("t", b"half")
    await raw.send("t", b"normal")
    [listed] = (await sdk.admin.schedule.list("t")).messages

    assert bodies(await raw.take("t")) == [b"normal"]
    assert not await raw.receive("t")
    assert (await sdk.admin.messages.trace("t", listed.scheduled_id)).message is None
    pages = sdk.admin.messages.search("t", delayed=True)
    assert [one.data async for page in pages for one in page.messages] == [b"normal"]
    assert not (await sdk.admin.topics.stats("t")).next_due_ms
    with pytest.raises(Refused, match="BAD_REQUEST"):
        await raw.recall("t", transaction)
    await raw.end("t", transaction)

    [message] = await raw.take("t")
    assert (message.body, message.system_properties.message_type) == (b"half", pb.TRANSACTION)


async def test_an_operator_sees_and_decides_half_messages(nodes, raw, sdk):
    kept, dropped = await raw.send_half("t", b"kept"), await raw.send_half("t", b"dropped")
    page = f"http://{nodes[1].admin_address}/console/delayed?topic={TOPIC}"
    async with aiohttp.ClientSession() as http, http.get(page) as response:
        assert response.status == 200
        assert (await response.text()).count("scheduled:") >= 2
    first, second = (one.scheduled_id for one in (await sdk.admin.schedule.list("t")).messages)

    await sdk.admin.schedule.move("t", first, 1)
    await sdk.admin.schedule.cancel("t", second)

    assert bodies(await raw.take("t")) == [b"kept"]
    assert not await succeeds(raw.end("t", kept, pb.ROLLBACK))
    assert not await succeeds(raw.end("t", dropped))


async def test_large_half_messages_are_asked_about_one_per_page(raw):
    sent = {bytes([number]) * (PAGE_BYTES + 1) for number in range(2)} | {b"small"}
    for body in sent:
        await raw.send_half("t", body)

    async with raw.telemetry("t") as stream:
        assert {(await stream.question()).message.body for _ in sent} == sent


async def test_the_first_decision_stands_after_the_owner_died(nodes, raw):
    committed, rolled_back, undecided = [await raw.send_half("t", b"%d" % n) for n in range(3)]
    await raw.end("t", committed)
    await raw.end("t", rolled_back, pb.ROLLBACK)
    await raw.end("t", undecided, 0)
    await kill(nodes[0])

    assert not await succeeds(raw.end("t", committed, pb.ROLLBACK))
    assert not await succeeds(raw.end("t", rolled_back))
    await raw.end("t", committed)
    await raw.end("t", rolled_back, pb.ROLLBACK)
    await raw.end("t", undecided)

    assert bodies(await raw.take("t", 2)) == [b"0", b"2"]
    assert not await raw.receive("t")


@pytest.mark.parametrize("is_flushed", [False, True])
async def test_one_of_two_concurrent_decisions_wins(nodes, raw, at_owner, is_flushed):
    random, committed = Random(1), []
    transactions = [await raw.send_half("t", b"%d" % number) for number in range(12)]
    if is_flushed:
        (schedule := nodes[0].broker.registry.get(TOPIC).schedule).reduce()
        await eventually(lambda: schedule.core.runs)

    for number, transaction in enumerate(transactions):
        order = random.sample([pb.COMMIT, pb.ROLLBACK], 2)
        results = await asyncio.gather(
            *(succeeds(at_owner.end("t", transaction, x)) for x in order)
        )
        assert sum(results) == 1
        committed += [b"%d" % number] * results[order.index(pb.COMMIT)]

    await raw.send("t", b"last")
    assert sorted(bodies(await raw.take("t", len(committed) + 1))) == sorted([*committed, b"last"])
    assert not await raw.receive("t")


async def test_a_producer_at_another_broker_is_asked_after_the_owner_died(nodes, at_owner, raw):
    patient = {"orphaned_transaction_recovery_duration": time_of(HOUR_MS)}
    patient["born_timestamp"] = time_of(1)  # the producer's clock does not count
    await at_owner.send_half("t", b"not overdue", **patient)
    await at_owner.end("t", await at_owner.send_half("t", b"decided"), pb.ROLLBACK)
    await at_owner.send_half("t", b"orphan", {"order": "7"}, message_id="id")
    await kill(nodes[0])

    async with raw.telemetry("t") as stream:
        questions = [await stream.question() for _ in range(20)]
        await raw.end("t", questions[0].transaction_id)

    assert {*bodies(one.message for one in questions)} == {b"orphan"}
    assert questions[0].message.user_properties == {"order": "7"}
    assert questions[0].message.system_properties.message_id == "id"
    assert bodies(await raw.take("t")) == [b"orphan"]


async def test_every_producer_is_asked_about_every_partition_and_page(raw, sdk):
    await sdk.admin.topics.create("p", partitions=2)
    sent = {b"%d" % number for number in range(2 * PAGE_MESSAGES + 10)}
    await raw.send_all([raw.message("p", one, message_type=pb.TRANSACTION) for one in sent])

    async def asked_about_all(stream) -> None:
        left = set(sent)
        while left:
            left.discard((await stream.question()).message.body)

    async with raw.telemetry("p") as sender, raw.telemetry("p") as other:
        await asyncio.gather(asked_about_all(sender), asked_about_all(other))


async def test_a_producer_is_asked_about_a_topic_that_its_settings_do_not_list(raw):
    async with raw.telemetry() as stream:
        transaction = await raw.send_half("t", b"a")

        assert (await stream.question()).transaction_id == transaction


async def test_a_transaction_id_decides_no_other_message_at_its_place(nodes, raw, sdk):
    """A restored cluster gives the same scheduled id to another message."""
    transaction = await raw.send_half("t", b"a")
    handles = Handles((await read_cluster(nodes[1]._store)).cluster_id, TopicName.parse("t"))
    earlier = handles.encode(handles.decode(transaction)[0], "lost in the restore")

    assert not await succeeds(raw.end("t", earlier, pb.ROLLBACK))
    await raw.end("t", transaction)
    await raw.take("t")
    assert not await succeeds(raw.end("t", earlier))
    await sdk.admin.topics.delete("t", force=True)
    assert not await succeeds(raw.end("t", transaction))


@pytest.mark.parametrize("policy", [{"delayed_delivery": False}, {"max_delivery_delay_ms": 1}])
async def test_policies_on_delays_leave_half_messages_alone(raw, sdk, policy):
    await sdk.admin.policies.set(policy, topic="limited")
    transaction = await raw.send_half("limited", b"half")
    in_2100_ms = 4_102_444_800_000
    if "delayed_delivery" in policy:
        await raw.send_at("limited", b"other", in_2100_ms)
    else:
        with pytest.raises(Refused, match="max_delivery_delay_ms"):
            await raw.send_at("limited", b"other", in_2100_ms)
        await raw.send("limited", b"other")

    assert bodies(await raw.take("limited")) == [b"other"]
    await raw.end("limited", transaction)
    assert bodies(await raw.take("limited")) == [b"half"]


@pytest.mark.parametrize("is_reloaded", [False, True])
async def test_clearing_a_backlog_leaves_half_messages_alone(raw, sdk, is_reloaded):
    admin = sdk.admin
    committed = await raw.send_half("t", b"committed")
    rolled_back = await raw.send_half("t", b"rolled back")
    await admin.subscriptions.create("t", "s")
    async with sdk.create_producer("t") as producer:
        delayed = await producer.send(b"delayed", deliver_after=3_600)

    async def figures() -> tuple[int, int, int]:
        if is_reloaded:
            await admin.topics.unload("t")
        stats = await admin.topics.stats("t")
        [subscription] = (found for found in stats.subscriptions if found.name == "s")
        return stats.messages, subscription.backlog_messages, subscription.scheduled_messages

    assert await admin.subscriptions.clear_backlog("t", "s") == 1
    assert await figures() == (0, 0, 2)
    await raw.end("t", rolled_back, pb.ROLLBACK)
    await raw.end("t", committed)
    await eventually(figures, (1, 1, 0))
    await admin.schedule.move("t", delayed, 1)
    await eventually(figures, (2, 1, 0))
    assert [found.data for found in await admin.subscriptions.peek("t", "s", 9)] == [b"committed"]
