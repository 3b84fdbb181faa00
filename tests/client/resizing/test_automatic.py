"""The policy `auto_resize_partitions` at real brokers. The tests say how busy each broker is."""

import asyncio
from dataclasses import replace
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest
from typer.testing import CliRunner

from broker.access.context import acting_as
from broker.api.requests import SYSTEM
from broker.cluster.balance.resize_decision import Resize, Size
from broker.features.groups.feature import GROUP
from broker.service.administration.partitions.resizing import Resizing
from broker.settings import BalanceLimits
from broker.topic import own_routing, resize_obstacles
from magnetar import Client, ConsumerType, InitialPosition
from magnetar.cli.app import app
from magnetar.errors import (
    ConnectionFailed,
    InvalidArgument,
    MagnetarError,
    ResourceInUse,
)
from tenants.policies import TopicPolicies
from tests.broker.access import guarded
from tests.broker.cluster.balance.acquainted import acquainted
from tests.broker.protocols.kafka.conftest import KAFKA
from tests.broker.protocols.kafka.raw import connected
from tests.client.cli.resource_site import Site
from tests.client.resizing.keyed import LIMITS, TOPIC, Cluster, consumed, partition, running_cluster
from tests.support.cluster import InProcessCluster
from tests.support.waiting import eventually
from tests.tenants.shop import SALES

pytestmark = pytest.mark.extended

POLICY = "auto_resize_partitions"
AT_ONCE = BalanceLimits(
    interval_s=3_600, grow_delay_s=0, shrink_delay_s=0, min_load=0, settle_s=0.1, call_timeout_s=30
)


@pytest.fixture
async def cluster():
    async with running_cluster(3, replace(LIMITS, balance=AT_ONCE)) as made:
        await acquainted(*made.nodes)
        yield made


async def set_policy(cluster: Cluster, value: str, **others) -> None:
    await cluster.client.admin.policies.set({POLICY: value, **others}, topic=TOPIC)
    await cluster.topics.stats(TOPIC)
    await eventually(
        lambda: all(
            topic.policies.auto_resize_partitions == value
            for node in cluster.nodes
            for topic in node.broker.registry.all()
        )
    )


def saturate_owner(cluster: Cluster) -> None:
    for node in cluster.nodes:
        busy = float(node.broker.registry.get(partition(0)) is not None)
        node.broker.balancer._busy.measure = lambda busy=busy: busy


async def balance(cluster: Cluster) -> int:
    """Let the leader decide once, and return the topic's partitions."""
    with acting_as(SYSTEM):
        await cluster.nodes[0].broker.balancer.leader.balance()
    return (await cluster.topics.get(TOPIC)).partitions


async def make(cluster: Cluster, size: Size, partitions: int, leader: int = 0) -> None:
    with acting_as(SYSTEM):
        resize = Resize(TOPIC, size, partitions, "a test says so")
        await cluster.nodes[leader].broker.balancer.leader.resize(resize)


async def create_resizable(cluster: Cluster, partitions: int, *subscriptions: str) -> None:
    await cluster.client.admin.policies.set({POLICY: "1-8"}, namespace="public/default")
    await cluster.create(partitions, *subscriptions)


async def refused(cluster: Cluster, text: str) -> None:
    before = await cluster.topics.get(TOPIC)
    with pytest.raises(ResourceInUse, match=text):
        await make(cluster, Size(before.partitions, before.layout_epoch), before.partitions + 1)
    assert await cluster.topics.get(TOPIC) == before


async def resize_events(cluster: Cluster) -> list[str]:
    events = (await cluster.client.admin.events.list()).events
    return [one.text for one in reversed(events) if one.kind == "resize"]


async def finding(cluster: Cluster):
    found = await cluster.client.admin.diagnose()
    return next((one for one in found if one.code == "partitions_needed"), None)


async def hot_topic(cluster: Cluster, partitions: int = 1, key: str = ""):
    await cluster.create(partitions, "s")
    traffic = await cluster.traffic()
    for _ in range(10):
        if key:
            await traffic.producer.send(b"", partition_key=key)
        else:
            await traffic.send(20)
    saturate_owner(cluster)
    return traffic


async def test_a_hot_topic_grows_onto_other_brokers_and_shrinks_with_its_keys_in_order(cluster):
    traffic = await hot_topic(cluster)
    assert await balance(cluster) == 1
    await set_policy(cluster, "1-8")

    async with traffic.running():
        assert await balance(cluster) == 3
    assert len({one.owner for one in (await cluster.topics.stats(TOPIC)).partitions}) == 3
    for node in cluster.nodes:
        node.broker.balancer._busy.measure = float
    assert await balance(cluster) == 3, "the subscription has not passed the resize"
    consumer = await cluster.client.subscribe(TOPIC, "s")
    messages = await consumed(consumer, len(traffic.tickets))

    async def has_shrunk():
        return await balance(cluster) == 1

    await eventually(has_shrunk)
    await traffic.send()
    traffic.check(messages + await consumed(consumer, 100))
    grown, shrunk = await resize_events(cluster)
    assert (
        "orders was resized: its partitions went from 1 to 3, because orders-partition-0" in grown
    )
    assert "% of the capacity of b" in grown and "from 3 to 1, because for " in shrunk


async def test_two_leaders_cause_one_resize(cluster):
    await create_resizable(cluster, 1)

    results = await asyncio.gather(
        make(cluster, Size(1, 0), 2), make(cluster, Size(1, 0), 3, leader=1), return_exceptions=True
    )

    assert sorted(type(one).__name__ for one in results) == ["NoneType", "ResourceInUse"]
    assert (await cluster.topics.get(TOPIC)).layout_epoch == 1
    assert len(await resize_events(cluster)) == 1


@pytest.mark.parametrize(("policy", "partitions"), [("3-8", 2), ("1-5", 6), ("off", 2), ("off", 6)])
async def test_a_resize_is_refused_if_the_policy_has_changed_since_the_decision(
    cluster, policy, partitions
):
    await cluster.create(4, "s")
    await set_policy(cluster, policy)

    with pytest.raises(ResourceInUse, match=f"{POLICY} has changed"):
        await make(cluster, Size(4, 0), partitions)
    assert (await cluster.topics.get(TOPIC)).partitions == 4


async def test_another_broker_finishes_the_resize_of_a_dead_leader_and_records_it(
    cluster, monkeypatch
):
    await create_resizable(cluster, 1)
    change = Resizing._change

    async def fail_at_leader(resizing, *arguments):
        if resizing._broker.settings.broker_id == "b2":
            raise ConnectionFailed("it dies")
        return await change(resizing, *arguments)

    monkeypatch.setattr(Resizing, "_change", fail_at_leader)
    with pytest.raises(ConnectionFailed):
        await make(cluster, Size(1, 0), 2, leader=2)
    await cluster.machine.kill("b2")

    await eventually(lambda: resize_events(cluster))
    assert (await cluster.topics.get(TOPIC)).partitions == 2
    assert (await resize_events(cluster))[0].endswith("from 1 to 2, because a test says so")


async def test_nothing_is_resized_while_a_broker_does_not_respond(cluster, monkeypatch):
    await cluster.create(1, "s")
    await set_policy(cluster, "2-4")

    async def fail():
        raise ConnectionFailed("it is down")

    with monkeypatch.context() as patch:
        patch.setattr(cluster.nodes[2].broker.balancer, "load", fail)
        assert await balance(cluster) == 1
    assert await balance(cluster) == 2


async def test_the_time_in_which_a_broker_does_not_respond_is_not_quiet(cluster, monkeypatch):
    await cluster.create(2, "s")
    await set_policy(cluster, "1-4")
    leader = cluster.nodes[0].broker.balancer.leader
    now_s = 0
    monkeypatch.setattr(leader, "_limits", replace(AT_ONCE, shrink_delay_s=100))
    monkeypatch.setattr(leader, "_clock", SimpleNamespace(monotonic_s=lambda: now_s))

    async def fail():
        raise ConnectionFailed("it is overloaded")

    assert await balance(cluster) == 2
    with monkeypatch.context() as patch:
        patch.setattr(cluster.nodes[2].broker.balancer, "load", fail)
        await balance(cluster)
    now_s = 100
    assert await balance(cluster) == 2
    now_s = 200
    assert await balance(cluster) == 1


async def test_a_single_broker_without_balancing_honours_the_policy():
    limits = replace(AT_ONCE, moves_per_minute=0, interval_s=0.1)
    async with running_cluster(1, replace(LIMITS, balance=limits)) as cluster:
        await cluster.create(1, "s")
        await set_policy(cluster, "2-4")

        await eventually(lambda: resize_events(cluster))


async def test_a_limit_on_topics_makes_the_growth_smaller(cluster):
    await create_resizable(cluster, 1)
    await cluster.client.admin.tenants.set_limits("public", {"max_topics": 3})

    await make(cluster, Size(1, 0), 5)

    assert (await cluster.topics.get(TOPIC)).partitions == 3
    with pytest.raises(InvalidArgument, match="limit max_topics"):
        await make(cluster, Size(3, 1), 7)


async def test_clients_that_would_not_follow_prevent_it_but_not_a_manual_resize(cluster):
    await create_resizable(cluster, 2)
    client = cluster.client

    async with await client.create_producer(partition(1)):
        await refused(cluster, "^producer '[^ ]*' chooses partitions itself")
    await refused(cluster, "has used it within the last day")
    async with await client.create_producer(TOPIC, message_router=lambda *_: 1):
        await refused(cluster, "with its own router")
    await cluster.topics.delete(TOPIC, force=True)
    await cluster.create(2)
    async with await client.create_reader(partition(0)):
        await refused(cluster, "a reader, chooses partitions itself")
    await client.admin.subscriptions.create(partition(1), "single")
    await refused(cluster, "'single' belongs to single partitions")
    await cluster.resize(3)


async def chooses_partition(cluster: Cluster) -> None:
    async with await cluster.client.create_producer(partition(1)) as producer:
        await producer.send(b"")


async def test_a_day_of_own_routing_survives_an_unload_before_the_policy(cluster, monkeypatch):
    await cluster.create(2)
    await chooses_partition(cluster)
    await cluster.topics.unload(TOPIC)
    await set_policy(cluster, "1-8")

    await refused(cluster, "has used it within the last day")
    monkeypatch.setattr(resize_obstacles, "RETURN_MS", -2 * own_routing.STEP_MS)
    await make(cluster, Size(2, 0), 3)


async def test_a_day_of_own_routing_survives_a_crash():
    limits = replace(LIMITS, balance=AT_ONCE, maintenance_interval_s=3_600)
    async with InProcessCluster() as machine:
        for name in ("crashes", "follows"):
            node = await machine.start_broker(name, limits=limits)
            async with Client(f"magnetar://{node.address}") as client:
                cluster = Cluster(machine, [node], client)
                if name == "follows":
                    await refused(cluster, "has used it within the last day")
                    break
                await create_resizable(cluster, 2)
                await chooses_partition(cluster)
                log = node.broker.registry.get(partition(1)).log.managed
                await eventually(lambda log=log: log.record.own_routing_ms)
            await machine.kill(name)


async def test_clients_get_time_to_return_after_a_load():
    limits = replace(LIMITS, balance=replace(AT_ONCE, grow_delay_s=3_600))
    async with running_cluster(1, limits) as cluster:
        await cluster.create(2, "s")
        await cluster.topics.unload(TOPIC)
        await set_policy(cluster, "1-2")

        assert await balance(cluster) == 2
        for topic in cluster.nodes[0].broker.registry.all():
            topic.loaded_s -= 3_600
        assert await balance(cluster) == 1


@pytest.mark.parametrize("kind", [ConsumerType.KeyShared, ConsumerType.Failover])
async def test_a_failed_message_prevents_it_until_it_is_acknowledged(cluster, kind):
    await create_resizable(cluster, 1)
    options = {"consumer_type": kind, "negative_ack_redelivery_delay_ms": 600_000}
    consumer = await cluster.client.subscribe(TOPIC, "s", **options)
    await (await cluster.traffic()).send(1)
    consumer.negative_acknowledge(await consumer.receive(30_000))
    owner = next(filter(None, (x.broker.registry.get(partition(0)) for x in cluster.nodes)))
    await eventually(lambda: len(owner.subscription_named("s").counts))

    await refused(cluster, "'s' has a failed message")
    await consumer.close()
    await cluster.topics.unload(TOPIC)
    await refused(cluster, "'s' has a failed message")
    await cluster.client.admin.subscriptions.skip(TOPIC, "s", 1)
    await make(cluster, Size(1, 0), 2)


@pytest.mark.parametrize("kind", [ConsumerType.KeyShared, ConsumerType.Shared])
async def test_an_old_backlog_that_could_fail_for_ever_prevents_it(cluster, monkeypatch, kind):
    await create_resizable(cluster, 1)
    await (await cluster.client.subscribe(TOPIC, "s", consumer_type=kind)).close()
    await (await cluster.traffic()).send(1)
    await cluster.topics.unload(TOPIC)
    monkeypatch.setattr(resize_obstacles, "STUCK_MS", -1)

    if kind is ConsumerType.KeyShared:
        await refused(cluster, "'s' has an old backlog and no dead-letter policy")
        await set_policy(cluster, "1-8", dead_letter_policies="s:3")
    await make(cluster, Size(1, 0), 2)


async def test_a_producer_name_prevents_it_unless_its_producer_is_known_to_follow(cluster):
    await create_resizable(cluster, 1)

    async with await cluster.client.create_producer(TOPIC, "follower"):
        await make(cluster, Size(1, 0), 2)
    async with await cluster.client.create_producer(TOPIC, "import") as producer:
        await producer.send(b"", sequence_id=2)
        await refused(cluster, "'import' .*sets sequence ids")
    await refused(cluster, "is not connected, and may be bound to its partitions")
    await cluster.topics.forget_producers(TOPIC, 0)
    await make(cluster, Size(2, 1), 3)


async def test_the_offsets_of_a_kafka_group_prevent_it():
    async with (
        InProcessCluster() as machine,
        machine.broker("b1", **KAFKA) as node,
        Client(f"magnetar://{node.address}") as client,
    ):
        cluster = Cluster(machine, [node], client)
        await create_resizable(cluster, 1)
        await (await cluster.traffic()).send()
        async with connected(node.kafka_address) as raw:
            assert not await raw.commit("billing", "orders", 1)
        await eventually(lambda: node.broker.registry.get(partition(0)).holds.of_kind(GROUP))

        await refused(cluster, "consumer group 'billing' has positions")


@pytest.mark.parametrize(
    ("policies", "text"),
    [
        ({"compaction_threshold_bytes": 1 << 20}, "it is compacted"),
        ({"replication_clusters": "east,west"}, "it is replicated"),
    ],
)
async def test_compaction_and_replication_prevent_it(cluster, policies, text):
    await create_resizable(cluster, 1, "s")
    owner = next(filter(None, (x.broker.registry.get(partition(0)) for x in cluster.nodes)))
    owner.policies = replace(owner.policies, **policies)

    await refused(cluster, text)


@pytest.mark.parametrize("policy", ["backlog_quota_bytes", "retention_bytes", "publish_rate_bytes"])
async def test_a_limit_for_each_partition_prevents_only_a_shrink(cluster, policy):
    await cluster.client.admin.policies.set({policy: 100_000}, namespace="public/default")
    await create_resizable(cluster, 2, "s")

    with pytest.raises(ResourceInUse, match=f"{policy} applies to each partition"):
        await make(cluster, Size(2, 0), 1)
    await make(cluster, Size(2, 0), 3)


async def test_a_shrink_leaves_each_failover_consumer_a_partition(cluster):
    await create_resizable(cluster, 4)
    for _ in range(2):
        await cluster.client.subscribe(TOPIC, "s", consumer_type=ConsumerType.Failover)

    with pytest.raises(ResourceInUse, match="would get no partition"):
        await make(cluster, Size(4, 0), 1)
    await make(cluster, Size(4, 0), 2)


@pytest.mark.parametrize("kind", [ConsumerType.Exclusive, ConsumerType.Shared])
async def test_a_consumer_that_waits_for_more_prevents_it_unless_it_has_no_order(cluster, kind):
    await create_resizable(cluster, 1)
    consumer = await cluster.client.subscribe(TOPIC, "s", consumer_type=kind)
    await (await cluster.traffic()).send(1)
    await consumer.receive(30_000)

    if kind is ConsumerType.Shared:
        await make(cluster, Size(1, 0), 2)
    else:
        await refused(cluster, "hold messages without acknowledging any")


async def test_dead_letters_and_a_requested_compaction_prevent_it(cluster):
    await create_resizable(cluster, 1, "redrive")
    await refused(cluster, "it holds dead letters")
    await (await cluster.traffic()).send()
    await cluster.topics.compact(TOPIC)
    owner = next(filter(None, (x.broker.registry.get(partition(0)) for x in cluster.nodes)))
    await eventually(lambda: owner.log.compacted_run)

    await refused(cluster, "it is compacted")


async def test_a_shrink_does_not_postpone_load_balancing(cluster, monkeypatch):
    await cluster.create(2, "s")
    await set_policy(cluster, "1-2")
    move_topics = AsyncMock()
    monkeypatch.setattr(cluster.nodes[0].broker.balancer.leader, "_move_topics", move_topics)

    assert await balance(cluster) == 1
    move_topics.assert_awaited_once()


async def test_doctor_shows_a_topic_only_to_those_who_may_see_it(monkeypatch):
    monkeypatch.setenv("CLUSTER_KEY", guarded.SECRET)
    topic = f"{SALES}/short"
    async with InProcessCluster() as machine, machine.broker("b1", access=guarded.access()) as node:
        await guarded.prepare(node)

        async def problems(role):
            async with guarded.client(node, role) as client:
                found = await client.admin.diagnose()
            return [one.problem for one in found if one.code == "partitions_needed"]

        async with guarded.client(node, "root") as root:
            await root.admin.permissions.grant("alice", ["consume"], namespace=SALES)
            await root.admin.topics.create(topic, 1)
            await root.admin.policies.set({POLICY: "3-8"}, topic=topic)
            await root.create_producer(f"{topic}-partition-0")

            (problem,) = await eventually(lambda: problems("alice"))
            assert "chooses partitions itself" in problem and "127.0.0.1" not in problem
            assert not await problems("stranger")


async def test_delayed_messages_prevent_it(cluster):
    await create_resizable(cluster, 1, "s")
    await (await cluster.traffic()).producer.send(b"", deliver_after=3_600)

    await refused(cluster, "it has delayed messages")


async def test_a_stuck_message_prevents_it(cluster, monkeypatch):
    await create_resizable(cluster, 1, "s")
    consumer = await cluster.client.subscribe(TOPIC, "s", consumer_type=ConsumerType.KeyShared)
    traffic = await cluster.traffic()
    await traffic.send(1)
    await asyncio.sleep(0.01)
    await traffic.send(1)
    stuck, later = [await consumer.receive(30_000) for _ in range(2)]
    await consumer.acknowledge(later)
    monkeypatch.setattr(resize_obstacles, "STUCK_MS", 1)

    await refused(cluster, "'s' has left an old message unacknowledged")
    await consumer.acknowledge(stuck)
    await make(cluster, Size(1, 0), 2)


async def test_an_abort_behind_a_backlog_does_not_prevent_it(cluster, monkeypatch):
    await create_resizable(cluster, 1)
    await (await cluster.client.subscribe(TOPIC, "s", consumer_type=ConsumerType.KeyShared)).close()
    await set_policy(cluster, "1-8", dead_letter_policies="s:3")
    traffic = await cluster.traffic()
    await traffic.send(1)
    transaction = cluster.client.transaction()
    await traffic.producer.send(b"", transaction=transaction)
    await transaction.abort()
    owner = next(filter(None, (x.broker.registry.get(partition(0)) for x in cluster.nodes)))
    await eventually(lambda: owner.subscription_named("s").backlog.messages, 1)
    monkeypatch.setattr(resize_obstacles, "STUCK_MS", -1)

    await make(cluster, Size(1, 0), 2)


async def test_doctor_says_what_prevents_a_growth_and_its_command_works(cluster):
    await hot_topic(cluster)

    off = await finding(cluster)
    assert "orders-partition-0 takes" in off.problem and off.problem.endswith("is off")
    arguments = [*off.command.split()[1:], "--url", cluster.url]
    assert (await asyncio.to_thread(CliRunner().invoke, app, arguments)).exit_code == 0
    await set_policy(cluster, "1-3")
    async with await cluster.client.create_reader(partition(0), InitialPosition.Latest):
        assert await balance(cluster) == 1
        assert "a reader, chooses partitions itself" in (await finding(cluster)).problem
    await set_policy(cluster, "1-1")
    assert (await finding(cluster)).problem.endswith("allows no more")
    for node in cluster.nodes:
        node.broker.balancer._busy.measure = lambda: 1.0
    assert (await finding(cluster)).remedy.startswith("add a broker")
    for node in cluster.nodes:
        node.broker.balancer._busy.measure = float
    assert await finding(cluster) is None


async def test_reading_a_backlog_gets_no_partitions(cluster):
    await hot_topic(cluster)
    await set_policy(cluster, "1-8")
    owner = next(filter(None, (x.broker.registry.get(partition(0)) for x in cluster.nodes)))
    owner.subscription_named("s").traffic.count(1_000_000, 0)

    assert await balance(cluster) == 1
    assert await finding(cluster) is None


async def test_one_hot_key_gets_no_partitions(cluster):
    await hot_topic(cluster, key="whale")
    await set_policy(cluster, "1-8")

    assert await balance(cluster) == 1
    assert "one key has 100% of its messages" in (await finding(cluster)).problem


@pytest.mark.parametrize(
    ("keys", "partitions"), [("abcd", 3), ("ahhhbhhhchhh", 1)], ids=["even", "one hot key"]
)
async def test_keys_that_take_turns_in_a_batch_count_by_their_share(cluster, keys, partitions):
    await cluster.create(1, "s")
    producer = await cluster.client.create_producer(TOPIC)
    for _ in range(12):
        for key in (keys * 32)[:128]:
            producer.send(b"", partition_key=key)
        await producer.flush()
    saturate_owner(cluster)
    await set_policy(cluster, "1-8")

    assert await balance(cluster) == partitions


async def test_doctor_reports_a_hot_topic_without_partitions(cluster):
    await cluster.create(0)
    await (await cluster.traffic()).send()
    await set_policy(cluster, "2-8")
    for node in cluster.nodes:
        node.broker.balancer._busy.measure = lambda: 1.0

    assert await balance(cluster) == 0
    assert (await finding(cluster)).problem.endswith("it is not partitioned")


async def test_doctor_reports_a_topic_that_stays_below_its_range(cluster):
    await cluster.create(1, "s")
    await set_policy(cluster, "2-8", global_order=True)

    assert await balance(cluster) == 1
    assert "policy global_order" in (await finding(cluster)).problem


async def test_apply_does_not_undo_an_automatic_resize(cluster):
    site = Site(cluster.nodes[0])
    await cluster.create(1, "s")
    await cluster.client.admin.policies.set({POLICY: "2-8"}, namespace="public/default")
    exported = await site.export()
    await make(cluster, Size(1, 0), 2)

    assert not (await site.apply(exported))["changes"]
    turned_off = f"partitions: 1\n            policies: {{{POLICY}: off}}"
    await site.apply(exported.replace("partitions: 1", turned_off))
    assert (await cluster.topics.get(TOPIC)).partitions == 1
    assert not (await site.apply(await site.export()))["changes"]


async def test_the_command_line_turns_an_inherited_range_off(cluster):
    await cluster.create(1)
    arguments = ["admin", "policies", "set", f"{POLICY}=off", "--topic", TOPIC]

    done = await Site(cluster.nodes[0]).run(*arguments)

    assert done.exit_code == 0, done.output


@pytest.mark.parametrize("value", ["8", 8, "0-4", "4-2", "1-10001", "1-2-3", "٢-٤", "on", True])
async def test_a_value_that_is_no_range_is_refused(value):
    with pytest.raises(MagnetarError, match=POLICY):
        TopicPolicies(auto_resize_partitions=value)
