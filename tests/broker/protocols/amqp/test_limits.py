"""A queue's default limits, the policies that replace them, and whom a blocked queue affects."""

from random import Random

import pytest

from broker.protocols.amqp.methods import Method
from broker.settings import BrokerLimits
from magnetar import ConsumerType
from tests.broker.protocols.amqp.brokers import cluster, raw, short_leases
from tests.broker.protocols.amqp.raw import Closed
from tests.client.resizing.keyed import WAIT_MS
from tests.support.waiting import eventually

__all__ = ["cluster", "raw", "short_leases"]

MIB = 1 << 20


async def set_policies(cluster, queue: str = "q", **policies) -> None:
    await (await cluster.sdk()).admin.policies.set(policies, topic=queue)
    await eventually(lambda: cluster.loaded(queue)[1].policies.set_for_topic, {*policies})


@pytest.mark.extended
async def test_16_mib_pass_links_and_reach_the_sdk_as_a_dead_letter(cluster, raw):
    body, far = Random(1).randbytes(MIB) * 16, await cluster.client(await cluster.add())
    dead_letters = {"dead_letter_exchange": "", "dead_letter_routing_key": "q"}
    await raw.declare("in memory", exclusive=True, **dead_letters)
    await far.publish("in memory", body, headers={"large": "x" * 100_000})
    raw.send(Method.BASIC_REJECT, (await raw.get("in memory", no_ack=False)).tag, False)

    await far.consume("q")
    assert await far.bodies() == [body]
    await far.close()
    consumer = await (await cluster.sdk()).subscribe(
        "q", "queue", consumer_type=ConsumerType.Shared
    )
    assert (await consumer.receive(WAIT_MS)).data == body
    with pytest.raises(Closed, match=r"406.*accepts 16,777,216"):
        await raw.publish("q", body + b"x")


async def test_a_size_limit_that_is_set_holds_even_if_it_equals_the_default(cluster, raw):
    await set_policies(cluster, max_message_size_bytes=5 * MIB)

    raw.start_publishing("q", bytes(5 * MIB + 1))

    assert await raw.confirmed() == [1]


async def test_limits_on_unacknowledged_messages_that_are_set_replace_a_queues(cluster, raw):
    def limits():
        policies = cluster.loaded("q")[1].state.subscriptions["queue"].policies
        return (
            policies.max_unacked_messages_per_consumer,
            policies.max_unacked_messages_per_subscription,
        )

    assert limits() == (500_000, 500_000)
    await set_policies(cluster, max_unacked_messages_per_consumer=50_000)
    assert limits() == (50_000, 500_000)


@pytest.mark.extended
async def test_a_queue_has_five_times_the_entries_in_flight(cluster):
    raw = await cluster.client(await cluster.add(limits=BrokerLimits(in_flight_entries=100)))
    await raw.declare("q")
    await set_policies(cluster, max_message_size_bytes=1_024)  # the link splits its batches
    await raw.publish("q", *[bytes(500)] * 501)

    await raw.consume("q")

    first, *_ = await raw.receive(500)
    assert await raw.count("q") == 1
    raw.send(Method.BASIC_ACK, first.tag, False)
    await raw.receive()


@pytest.mark.extended
async def test_a_worker_that_holds_100_000_tasks_gets_the_next(raw):
    await raw.consume("q")
    for _ in range(21):
        await raw.publish("q", *[b"tomorrow"] * 5_000)
        await raw.receive(5_000)

    await raw.publish("q", b"now")

    assert await raw.bodies() == [b"now"]


@pytest.mark.extended
@pytest.mark.parametrize(
    "policies",
    [{"backlog_quota_bytes": 1_000}, {"publish_rate_messages": 1}],
    ids=["backlog quota", "publish rate"],
)
async def test_a_queue_that_makes_publishers_wait_affects_no_other(cluster, raw, policies):
    await raw.declare("other")
    await set_policies(cluster, **policies)
    blocked = await cluster.client(cluster.nodes[0])
    blocked.start_publishing("q", *[bytes(100_000)] * 50)
    blocked.start_publishing("other", b"a")
    await blocked.until(lambda: 51 in blocked.answered_early)

    await raw.publish("other", b"b")

    assert await raw.drained("other") == [b"a", b"b"]
    await raw.consume("q", no_ack=True)
    if "publish_rate_messages" in policies:
        await set_policies(cluster, publish_rate_messages=1_000_000)
    await raw.receive(50)
    assert not await blocked.confirmed()
