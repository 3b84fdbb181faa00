"""Leases, retries, dead letters and FIFO order."""

import asyncio
from collections import defaultdict
from dataclasses import replace
from random import Random

import pytest

from broker.api.requests import OpenConsumer, Principal, PullRequest, SubscriptionKind
from broker.protocols.rocketmq import service_pb2 as pb
from magnetar import ConsumerType, DeadLetterPolicy
from metadata.brokers import ROCKETMQ
from tests.broker.protocols.rocketmq.conftest import QUICK, TOPIC, kill, limits
from tests.broker.protocols.rocketmq.raw import HOUR_MS, Raw, Refused, bodies, connected
from tests.support.waiting import eventually

pytestmark = pytest.mark.extended

PUSH = {"auto_renew": True}


def attempts(messages) -> list[int]:
    return [one.system_properties.delivery_attempt for one in messages]


def renewals(node):
    return next(one for one in node._handlers if one.protocol == "rocketmq").service.renewals


async def test_an_acknowledgement_holds_after_a_change_at_another_broker(raw, at_owner, sdk):
    await raw.send_all([raw.message("t", b"%d" % number) for number in range(10)])
    messages = await raw.take("t", 10)

    await at_owner.change(messages[4], 2 * HOUR_MS)
    await raw.ack(messages[4])
    await sdk.admin.topics.unload("t")

    assert bodies(await raw.take("t", 9)) == bodies(messages[:4] + messages[5:])


async def test_a_message_is_dead_lettered_after_its_attempts(raw):
    sent = await raw.send("t", b"a")

    seen = await raw.take("t", invisible_ms=1)
    for _ in range(2):
        seen += await raw.take("t")
        await raw.change(seen[-1], 0)

    [dead] = await raw.take("t-g-dead")
    assert attempts(seen) == [1, 2, 3]
    assert dead.system_properties.dead_letter_queue == pb.DeadLetterQueue(
        topic="t", message_id=sent.message_id
    )
    with pytest.raises(Refused, match="INVALID_RECEIPT_HANDLE"):
        await raw.change(seen[0], HOUR_MS)


async def test_the_last_failure_and_giving_up_dead_letter_without_a_delay(raw):
    await raw.send_all([raw.message("t", body, message_group="k") for body in (b"a", b"b", b"c")])

    for delay_ms in (0, 0, HOUR_MS):
        await raw.change((await raw.take("t", **PUSH))[0], delay_ms)
    await raw.give_up((await raw.take("t", **PUSH))[0])

    assert bodies(await raw.take("t-g-dead", 2, ack=True)) == [b"a", b"b"]
    assert bodies(await raw.take("t")) == [b"c"]


async def test_a_group_keeps_the_dead_letter_policy_of_its_subscription(raw, sdk):
    policy = DeadLetterPolicy(1, "mine")
    options = {"consumer_type": ConsumerType.Shared, "dead_letter_policy": policy}
    await (await sdk.subscribe("t", "g", **options)).close()
    await raw.send("t", b"a")

    await raw.change((await raw.take("t"))[0], 0)

    assert bodies(await raw.take("mine")) == [b"a"]


async def test_each_entry_of_an_acknowledgement_has_its_own_result(raw, sdk):
    await raw.send("t", b"a")
    [good] = await raw.take("t")

    with pytest.raises(Refused, match="INVALID_RECEIPT_HANDLE"):
        await raw.ack(good, group="other")
    with pytest.raises(Refused, match="MULTIPLE_RESULTS"):
        await raw.ack(good, raw.message("t", b"", receipt_handle="sAAAA"))

    backlogs = {
        one.name: one.backlog_messages for one in (await sdk.admin.topics.stats("t")).subscriptions
    }
    assert backlogs == {"g": 0, "other": 1}


async def test_a_handle_settles_nothing_in_a_topic_that_was_created_again(raw, sdk):
    await raw.send("t", b"old")
    [old] = await raw.take("t")
    await sdk.admin.topics.delete("t", force=True)
    with pytest.raises(Refused, match="INVALID_RECEIPT_HANDLE"):
        await raw.ack(old)
    await raw.receive("t")

    with pytest.raises(Refused, match="INVALID_RECEIPT_HANDLE"):
        await raw.change(old, HOUR_MS)


@limits(lease_s=0.6, client_timeout_s=60)
async def test_a_push_consumers_lease_is_renewed_until_it_closes(nodes, raw, at_owner):
    await raw.send_all([raw.message("t", b"a"), raw.message("t", b"b")])
    first, _ = await raw.take("t", 2, **PUSH)
    await at_owner.ack(first)
    await eventually(lambda: renewals(nodes[1]).count == 1)

    assert not await at_owner.receive("t", wait_ms=900)
    await raw.call("NotifyClientTermination", pb.Unread())

    assert attempts(await at_owner.take("t")) == [1]


@pytest.mark.parametrize(
    "settings",
    [
        replace(QUICK, lease_s=0.1, **{name: 0.1})
        for name in ("client_timeout_s", "max_processing_s")
    ],
)
async def test_renewals_end_for_a_silent_or_stuck_consumer(nodes, raw, at_owner):
    await raw.send("t", b"a")
    await raw.take("t", **PUSH)

    assert attempts(await at_owner.take("t")) == [2]
    await eventually(lambda: not renewals(nodes[1]).count)


@limits(lease_s=0.1, client_timeout_s=3_600)
async def test_renewals_end_with_a_connection_that_may_have_lost_a_response(nodes, raw):
    await raw.send("t", b"a", message_group="k")
    async with (
        connected(nodes[1].rocketmq_address, client_id=raw.client_id) as lost,
        lost.telemetry(client_type=pb.PUSH_CONSUMER),
    ):
        await lost.take("t", attempt_id="1", **PUSH)
    # Until then, a request of the same client would end with that connection.
    await eventually(
        lambda: not any(one.protocol == ROCKETMQ for one in nodes[1].broker.connections.all())
    )

    assert attempts(await raw.take("t", attempt_id="2", **PUSH)) == [2]


@limits(lease_s=0.3, client_timeout_s=3_600)
async def test_renewals_end_with_the_stream_since_a_lost_connection_can_look_the_same(raw):
    await raw.send("t", b"a", message_group="k")
    async with raw.telemetry(client_type=pb.PUSH_CONSUMER) as stream:
        await raw.take("t", attempt_id="1", **PUSH)
        await stream.end()

    assert attempts(await raw.take("t", attempt_id="2", **PUSH)) == [2]


@limits(lease_s=600)
async def test_a_consumer_that_terminates_after_its_stream_gives_its_messages_back(raw, at_owner):
    await raw.send("t", b"a")
    async with raw.telemetry(client_type=pb.PUSH_CONSUMER) as stream:
        await raw.take("t", **PUSH)
        await stream.end()

    await raw.call("NotifyClientTermination", pb.Unread())

    assert attempts(await at_owner.take("t")) == [1]


@limits(max_leases=20)
async def test_a_push_consumer_has_a_limit_of_leases(raw):
    await raw.send_all([raw.message("t", b"a") for _ in range(3)])
    messages = await raw.take("t", 2, **PUSH)

    with pytest.raises(Refused, match="TOO_MANY_REQUESTS"):
        await raw.receive("t", **PUSH)
    await raw.ack(*messages)
    await raw.take("t", **PUSH)


async def test_a_repeated_attempt_gets_the_messages_of_a_lost_response(raw):
    await raw.send("t", b"a", message_group="k")
    await raw.take("t", attempt_id="1", **PUSH)

    assert not await raw.receive("t", attempt_id="2", **PUSH)
    assert attempts(await raw.take("t", attempt_id="1", **PUSH)) == [1]


async def test_a_long_poll_ends_before_its_deadline_or_with_a_message_of_any_partition(raw, sdk):
    await sdk.admin.topics.create("p", partitions=3)
    await raw.receive("p")
    assert not await raw.receive("t", wait_ms=HOUR_MS, timeout_s=1)

    for key in "abcd":
        polling = asyncio.create_task(raw.receive("p", wait_ms=50_000))
        await raw.send("p", key.encode(), message_group=key)
        assert bodies(await polling) == [key.encode()]


async def test_a_pull_that_is_cancelled_as_it_completes_returns_its_lease(nodes, raw, monkeypatch):
    broker = nodes[0].broker
    pulls = broker.registry.get(TOPIC).pulls
    principal = Principal("ipv4:127.0.0.1:1")
    entry = broker.connections.add(ROCKETMQ, principal.address, None, is_encrypted=False)
    broker.connections.admit(entry, principal, "")
    await raw.send("t", b"a")

    async def receive_and_cancel(*arguments):
        monkeypatch.undo()
        result = await pulls.receive(*arguments)
        asyncio.get_running_loop().call_soon(call.cancel)
        return result

    monkeypatch.setattr(pulls, "receive", receive_and_cancel)
    opening = OpenConsumer(TOPIC, "other", SubscriptionKind.SHARED, consumer_name="c")
    pull = PullRequest(1, 0, 30.0, 3_600.0)
    call = asyncio.create_task(broker.receive(replace(principal, connection=entry), opening, pull))
    await asyncio.wait([call])
    broker.connections.remove(entry)

    assert call.result().deliveries
    call.result().undelivered()
    assert attempts(await raw.receive("t", "other", wait_ms=5_000)) == [1]


async def test_a_message_group_waits_for_its_leased_or_failed_message(nodes, raw):
    for body in (b"a1", b"a2", b"b1", b"b2"):
        await raw.send("t", body, message_group=body[:1].decode())

    a1, b1 = await raw.take("t", 2, **PUSH)
    assert not await raw.receive("t", **PUSH)
    await raw.change(a1, HOUR_MS)
    await raw.ack(b1)
    assert bodies([a1, b1, *await raw.take("t")]) == [b"a1", b"b1", b"b2"]
    await kill(nodes[0])

    assert bodies(await raw.take("t")) == [b"b2"]
    assert not await raw.receive("t")
    await raw.ack(a1)
    assert bodies(await raw.take("t")) == [b"a2"]


@pytest.mark.parametrize("seed", [1, *(x for x in (0, 2))])
@limits(max_attempts=1_000)
async def test_message_groups_stay_in_order_through_failures_moves_and_growth(
    raw, at_owner, sdk, seed
):
    random, sent, done = Random(seed), defaultdict(list), defaultdict(list)
    await sdk.admin.topics.create("p", partitions=2)
    await at_owner.receive("p")
    for number in range(40):
        if number == 20:
            await sdk.admin.topics.resize("p", 3)
        sent[key := random.choice("abcde")].append(b"%d" % number)
        await raw.send("p", sent[key][-1], message_group=key)

    while done != sent:
        if random.random() < 0.04:
            await sdk.admin.topics.unload("p")
        for one in await raw.receive("p", count=random.randint(1, 8), wait_ms=1_000):
            key = one.system_properties.message_group
            assert one.body == sent[key][len(done[key])]
            if random.random() < 0.2:
                await raw.change(one, 0)
            else:
                await raw.ack(one)
                done[key].append(one.body)


@pytest.mark.parametrize("has_groups", [False, True])
async def test_a_burst_in_one_batch_is_shared_among_waiting_calls(nodes, raw, has_groups):
    await raw.receive("t")
    subscription = nodes[0].broker.registry.get(TOPIC).state.subscriptions["g"]
    calls = asyncio.gather(*(Raw(raw.channel).receive("t", wait_ms=20_000) for _ in range(4)))
    groups = [{"message_group": f"k{number}"} if has_groups else {} for number in range(40)]
    await eventually(lambda: sum(one.permits > 0 for one in subscription.consumers) == 4)

    await raw.send_all([raw.message("t", b"job", **group) for group in groups])

    assert [len(one) for one in await calls] == [10] * 4
