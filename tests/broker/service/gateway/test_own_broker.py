"""The gateway calls its own broker without gRPC, and a caller cannot tell the difference."""

import asyncio
from dataclasses import replace

import grpc
import pytest

from broker.access.context import acting_as
from broker.api.requests import SYSTEM
from broker.settings import BrokerLimits, PullLimits
from magnetar.links.broker_channels import BrokerChannels
from magnetar.links.channels import Channels
from tests.broker.service.gateway.world import TOPIC, Caller, Pair, pair, refused, waiting_pulls
from tests.support.waiting import eventually

pytestmark = pytest.mark.extended

SIDES = pytest.mark.parametrize("side", ["near", "far"])


async def move(two: Pair, topic: str, to: Caller) -> None:
    old = two.far if to is two.near else two.near
    if old.node.broker.registry.get(topic):
        with acting_as(SYSTEM):
            await old.node.broker.balancer.hand_off(topic, to.node.settings.broker_id)
    await eventually(lambda: to.node.broker.registry.get(topic))


@pytest.fixture
def grpc_calls(monkeypatch) -> list[str]:
    """Collects the addresses of the gateways' gRPC calls, except for those that find an owner."""
    calls, call_on, stream = [], BrokerChannels.call_on, Channels.stream

    def unary(self, channel, address, method, *more):
        if self.own_broker and not method.endswith("Hello"):
            calls.append(address)
        return call_on(self, channel, address, method, *more)

    def streaming(self, channel, call):
        if isinstance(call, grpc.aio.StreamStreamCall):
            calls.extend(name for name, used in self._by_address.items() if channel in used)
        return stream(self, channel, call)

    monkeypatch.setattr(BrokerChannels, "call_on", unary)
    monkeypatch.setattr(Channels, "stream", streaming)
    return calls


async def test_only_the_partitions_of_another_broker_are_reached_through_grpc(grpc_calls):
    async with pair() as two:
        await two.create(2)
        await move(two, f"{TOPIC}-partition-1", two.far)
        grpc_calls.clear()

        sent = await two.near.publish(*({"payload": b"", "key": f"k{n}"} for n in range(20)))
        got = await two.near.receive_all(20)
        await two.near.settle(got)

        assert set(grpc_calls) == {str(two.far.node.address)}
        assert {one.message_id.split(":")[2] for one in got} == {"0", "1"}
        assert sorted(one.message_id for one in got) == sorted(one.message_id for one in sent)
        assert await two.backlog() == 0


async def test_a_topic_moves_away_and_back_under_requests(grpc_calls):
    async with pair() as two:
        await two.create()
        caller, sent, got = two.near, [], []

        async def publish() -> None:
            for _ in range(10):
                sent.append(b"%d" % len(sent))
                await caller.publish(sent[-1])

        for target in (two.far, two.near, two.far, two.near):
            await publish()
            leased = await caller.receive_all(len(sent) - len(got))
            poll = asyncio.create_task(caller.receive(subscription="idle", tags="none"))
            await eventually(lambda: waiting_pulls(two.near, two.far))

            await asyncio.gather(publish(), move(two, TOPIC, target))

            await caller.settle(leased)
            got += [one.payload for one in leased]
            await eventually(lambda target=target: waiting_pulls(target))
            poll.cancel()
            await eventually(lambda: not waiting_pulls(two.near, two.far))
        await caller.settle(rest := await caller.receive_all(10))

        assert [*got, *(one.payload for one in rest)] == sent == await two.stored()
        assert await two.backlog() == 0
        grpc_calls.clear()
        await publish()
        await caller.settle(await caller.receive_all(10))
        assert not grpc_calls


async def test_statistics_do_not_depend_on_the_broker():
    async with pair() as two:
        await two.create()
        seen = []
        for caller in (two.near, two.far):
            before = await two.admin.topics.stats(TOPIC)
            await caller.publish(b"a", b"b")
            await caller.receive_all(2, consumer_name="one")
            stats = await two.admin.topics.stats(TOPIC)
            [producer] = [one for one in stats.producers if one.name not in names(before)]
            [consumer] = (await two.admin.subscriptions.stats(TOPIC, "s")).consumers
            clients = [replace(one.client, address="") for one in (producer, consumer)]
            seen.append([replace(one, connection_id="") for one in clients])

        assert seen[0] == seen[1]


def names(stats) -> set[str]:
    return {one.name for one in stats.producers}


@SIDES
async def test_the_limits_of_the_owner_apply(side):
    async with pair(limits=BrokerLimits(pull=PullLimits(sessions=1))) as two:
        await two.create()
        caller = getattr(two, side)
        await caller.receive(consumer_name="one", wait_ms=0)

        await refused(caller.receive(consumer_name="two"), "ABORTED", "pull.sessions")


async def test_a_killed_broker_leaves_no_direct_call():
    async with pair() as two:
        await two.create()
        await two.near.publish(b"job")
        [call] = two.near.node._grpc._direct._streaming

        await two.near.node.abort()

        assert call.done()
