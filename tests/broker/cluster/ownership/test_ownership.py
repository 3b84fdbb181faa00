"""Topic ownership while brokers join, leave, fall silent or lose their session."""

import asyncio

import pytest

from broker.api.requests import SYSTEM, InitialPosition
from broker.cluster.ownership.ownership import ProbeResult
from broker.settings import BrokerLimits
from magnetar.errors import (
    ConnectionFailed,
    InvalidTopicName,
    MessageTooLarge,
    NotOwner,
    TopicNotFound,
)
from magnetar.ids import BrokerId
from magnetar.topic import TopicName
from metadata.store import SessionState
from tenants.administration import TenantAdministration
from tenants.policies import TopicPolicies, parse_changes
from tests.broker.world import TOPIC, Publisher, Subscriber, settle, world
from tests.support.waiting import eventually

ONE, TWO, THREE = "127.0.0.1:7001", "127.0.0.1:7002", "127.0.0.1:7003"


async def test_all_brokers_send_clients_of_a_new_topic_to_the_same_one() -> None:
    async with world() as made:
        nodes = [await made.broker(name) for name in ("b1", "b2", "b3")]
        for number in range(20):
            answers = {
                (await node.broker.lookup(SYSTEM, f"t{number}")).owner_address for node in nodes
            }
            assert len(answers) == 1
        assert all(len(node.broker.registry) > 0 for node in nodes)


async def test_an_owned_topic_is_served_by_its_owner_only() -> None:
    async with world() as made:
        one, two = await made.broker("b1"), await made.broker("b2")
        await Publisher.open(one)

        found = await two.broker.lookup(SYSTEM, "orders")

        assert found.owner_address == ONE and found.topic == TOPIC and not found.relay
        with pytest.raises(NotOwner):
            await Publisher.open(two)


async def test_names_and_policies_are_checked() -> None:
    async with world() as made:
        node = await made.broker(policies=TopicPolicies(auto_create_topics=False))
        with pytest.raises(InvalidTopicName):
            await node.broker.lookup(SYSTEM, "a b")
        with pytest.raises(TopicNotFound):
            await node.broker.lookup(SYSTEM, "non-persistent://public/default/x")
        with pytest.raises(TopicNotFound):
            await node.broker.lookup(SYSTEM, "orders")
        with pytest.raises(TopicNotFound):
            await node.broker.lookup(SYSTEM, "nobody/knows/it")


async def test_a_dead_owners_topics_are_taken_at_once() -> None:
    async with world() as made:
        one, two = await made.broker("b1"), await made.broker("b2")
        await (await Publisher.open(one)).publish(b"x")
        subscriber = await Subscriber.open(one)
        await made.kill(one)
        await eventually(lambda: len(two.broker.directory.all()) == 1)

        assert (await two.broker.lookup(SYSTEM, "orders")).owner_address == TWO

        again = await Subscriber.open(two)
        await (await Publisher.open(two)).publish(b"y")
        assert await again.receive(1) == [b"y"]
        assert subscriber.payloads == []


async def test_an_owner_that_responds_to_the_probe_keeps_its_topic() -> None:
    async with world() as made:
        one, two = await made.broker("b1"), await made.broker("b2")
        await Publisher.open(one)

        found = await two.broker.lookup(SYSTEM, "orders", ONE)

        assert found.owner_address == ONE and found.relay
        assert [str(address) for address in two.probe.probed] == [ONE]
        assert await two.broker.owner_address(SYSTEM, "orders") == one.broker.address


async def test_only_the_owner_is_probed() -> None:
    async with world() as made:
        one, two = await made.broker("b1"), await made.broker("b2")
        await Publisher.open(one)

        found = await two.broker.lookup(SYSTEM, "orders", "elsewhere.invalid:80")

        assert found.owner_address == ONE and not found.relay
        assert two.probe.probed == []


async def test_an_owner_that_refuses_loses_its_topic_and_learns_of_it() -> None:
    async with world() as made:
        one, two = await made.broker("b1"), await made.broker("b2")
        publisher = await Publisher.open(one)
        await publisher.publish(b"x")
        two.probe.result = ProbeResult.REFUSED

        found = await two.broker.lookup(SYSTEM, "orders", ONE)

        assert found.owner_address == TWO
        assert (await two.topic()).dispatch_guard.blocked() is None
        await eventually(lambda: bool(publisher.ended))
        assert one.broker.registry.get(TOPIC) is None
        assert (await one.broker.lookup(SYSTEM, "orders")).owner_address == TWO


async def test_after_a_silent_owner_exclusive_dispatch_waits_and_publishing_does_not() -> None:
    async with world() as made:
        one, two = await made.broker("b1"), await made.broker("b2")
        await Publisher.open(one)
        await Subscriber.open(one)
        two.probe.result = ProbeResult.SILENT

        await two.broker.lookup(SYSTEM, "orders", ONE)
        exclusive = await Subscriber.open(two)
        shared = await Subscriber.open(two, "shared", shared=True)
        await (await Publisher.open(two)).publish(b"x")

        assert await shared.receive(1) == [b"x"]
        await settle()
        assert exclusive.payloads == []
        await made.kill(one)  # its incarnation ends
        assert await exclusive.receive(1) == [b"x"]


async def test_takeovers_are_limited_for_each_topic() -> None:
    async with world() as made:
        one = await made.broker("b1")
        two = await made.broker("b2", limits=BrokerLimits(takeover_pause_s=5))
        await Publisher.open(one)
        two.probe.result = ProbeResult.REFUSED
        assert (await two.broker.lookup(SYSTEM, "orders", ONE)).owner_address == TWO
        one.probe.result = ProbeResult.REFUSED
        assert (await one.broker.lookup(SYSTEM, "orders", TWO)).owner_address == ONE
        await eventually(lambda: two.broker.registry.get(TOPIC) is None)

        assert (await two.broker.lookup(SYSTEM, "orders", ONE)).owner_address == ONE
        two.clock.ahead_s += 6
        assert (await two.broker.lookup(SYSTEM, "orders", ONE)).owner_address == TWO


async def test_a_suspended_session_stops_exclusive_dispatch_after_two_thirds() -> None:
    async with world() as made:
        node = await made.broker()
        exclusive = await Subscriber.open(node)
        shared = await Subscriber.open(node, "shared", shared=True)
        publisher = await Publisher.open(node)
        await publisher.publish(b"0")
        await exclusive.receive(1)

        node.session.suspend()
        silence = [1.0]
        node.session.silence_s = lambda: silence[0]  # type: ignore[method-assign]
        await publisher.publish(b"1")
        assert await exclusive.receive(2) == [b"0", b"1"]
        silence[0] = node.session.session_timeout_s * 0.7
        await publisher.publish(b"2")
        assert await shared.receive(3) == [b"0", b"1", b"2"]
        await settle()
        assert len(exclusive.payloads) == 2

        silence[0] = 0.0
        node.session.resume()
        assert await exclusive.receive(3) == [b"0", b"1", b"2"]


async def test_exclusive_dispatch_resumes_after_a_silence_that_only_the_dispatcher_saw():
    async with world() as made:
        node = await made.broker()
        exclusive = await Subscriber.open(node)
        publisher = await Publisher.open(node)
        await publisher.publish(b"0")
        await exclusive.receive(1)

        # Dispatch runs in a callback, and the periodic check of the session in a task.
        timeout_s = node.session.session_timeout_s
        node.session.silence_s = lambda: 0 if asyncio.current_task() else 0.7 * timeout_s
        await publisher.publish(b"1")
        await settle()
        assert exclusive.payloads == [b"0"]

        del node.session.silence_s
        assert await exclusive.receive(2) == [b"0", b"1"]


async def test_a_lost_session_closes_everything_and_a_new_incarnation_comes_back() -> None:
    async with world() as made:
        node = await made.broker()
        publisher = await Publisher.open(node)
        await publisher.publish(b"x")
        before = node.broker.incarnation

        node.session.expire()
        await eventually(lambda: bool(publisher.ended))
        with pytest.raises(ConnectionFailed):
            await Publisher.open(node)
        await eventually(lambda: node.broker.serving)

        assert node.session.state is SessionState.CONNECTED
        assert node.broker.incarnation != before
        again = await Publisher.open(node)
        await again.publish(b"y")
        assert (await node.topic()).log.end_ordinal == 2


async def test_idle_topics_are_unloaded_and_come_back() -> None:
    async with world() as made:
        limits = BrokerLimits(idle_unload_s=100, maintenance_interval_s=0.01)
        one, two = await made.broker("b1", limits=limits), await made.broker("b2")
        publisher = await Publisher.open(one)
        await publisher.publish(b"x")
        one.clock.ahead_s += 1_000
        await settle()
        assert len(one.broker.registry) == 1  # in use
        publisher.session.close()

        one.clock.ahead_s += 1_000
        await eventually(lambda: len(one.broker.registry) == 0)
        await settle()

        record, _ = await made.ground.topics.get(TOPIC)
        assert record.owner is not None and record.owner.incarnation == ""
        await (await Publisher.open(two)).publish(b"y")
        assert (await two.topic()).log.end_ordinal == 2


async def test_a_broker_whose_metadata_are_gone_gives_its_topics_up(
    caplog: pytest.LogCaptureFixture,
) -> None:
    async with world() as made:
        node = await made.broker()
        publisher = await Publisher.open(node)
        await publisher.publish(b"x")
        node.session.suspend()
        node.session.silence_s = lambda: 3.0  # type: ignore[method-assign]

        async with asyncio.timeout(5):
            await node.broker.stop()

        assert publisher.ended
        assert "does not respond; leaving 1 topics" in caplog.text
        assert "still registered" in caplog.text
        node.session.resume()


async def test_changed_policies_reach_loaded_topics() -> None:
    async with world() as made:
        node = await made.broker()
        publisher = await Publisher.open(node)
        topic = await node.topic()
        administration = TenantAdministration(made.ground.session)

        await administration.change_namespace_policies(
            "public", "default", parse_changes(["max_message_size_bytes=1024"])
        )
        await eventually(lambda: topic.policies.max_message_size_bytes == 1024)

        publisher.session.publish(publisher.batch(b"x" * 2_000))
        await eventually(lambda: bool(publisher.receipts))
        assert isinstance(publisher.receipts[0].error, MessageTooLarge)


async def test_of_two_brokers_that_find_a_topic_unowned_the_slower_lets_it_be() -> None:
    async with world() as made:
        first = await made.broker("b1")
        await (await Publisher.open(first)).publish(b"x")
        quick, slow = await made.broker("b2"), await made.broker("b3")
        await made.kill(first)
        await eventually(lambda: slow.broker.directory.get(BrokerId("b1")) is None)
        decided, go_on = asyncio.Event(), asyncio.Event()
        resolve = slow.resolver.resolve

        async def held(name: TopicName) -> TopicPolicies:
            decided.set()
            await go_on.wait()
            return await resolve(name)

        slow.resolver.resolve = held  # type: ignore[method-assign]
        coming = asyncio.ensure_future(slow.broker.existing_topic(TOPIC))
        await decided.wait()
        subscriber = await Subscriber.open(quick, initial_position=InitialPosition.EARLIEST)
        go_on.set()

        with pytest.raises(NotOwner):
            await coming
        record, _ = await made.ground.topics.get(TOPIC)
        assert record.owner is not None and record.owner.broker_id == "b2"
        assert await subscriber.receive(1) == [b"x"]
        assert not subscriber.ended
