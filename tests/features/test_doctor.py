"""For each seeded fault, the first line of `magnetar doctor` names the cause."""

import asyncio
import shlex
from collections.abc import AsyncIterator
from dataclasses import dataclass, field

import pytest
from typer.testing import CliRunner, Result

from broker.settings import BrokerLimits
from magnetar import Client, ConsumerType, DeadLetterPolicy, ProducerAccessMode
from magnetar.cli.app import app
from magnetar.errors import MagnetarError
from tests.broker.topic.replication.clusters import clusters
from tests.features.cluster import client_of
from tests.support.cluster import BOOKIES, ClusterOnDisk
from tests.support.command_line import parse
from tests.support.waiting import eventually

pytestmark = pytest.mark.extended

TOPIC = "orders"
FAULTS = []


async def run(url: str, *arguments: str) -> Result:
    environment = {"MAGNETAR_SERVICE_URL": url}
    return await asyncio.to_thread(CliRunner().invoke, app, arguments, env=environment)


async def diagnosed(url: str, first_line: str, *arguments: str) -> Result:
    """Run doctor until its first line starts with `first_line`, and check every command."""
    results = []

    async def start_of_output() -> str:
        results.append(await run(url, "doctor", *arguments))
        output = results[-1].stdout
        return first_line if output.startswith(first_line) else output

    await eventually(start_of_output, first_line)
    assert results[-1].exit_code == (0 if first_line.startswith("note") else 1)
    for words in commands_in(results[-1]):
        if words[0] == "magnetar" and words[1] not in ("fsck", "cluster"):
            parse(words[1:])
    return results[-1]


def commands_in(result: Result) -> list[list[str]]:
    lines = result.stdout.splitlines()
    return [shlex.split(one.removeprefix("  run:")) for one in lines if one.startswith("  run:")]


@dataclass
class Site:
    cluster: ClusterOnDisk
    client: Client
    unfinished: list = field(default_factory=list)

    async def publish(self, count: int = 3, **more) -> None:
        async with await self.client.create_producer(TOPIC) as producer:
            for _ in range(count):
                await producer.send(bytes(100), **more)

    async def consumer(self, **more):
        options = {"consumer_type": ConsumerType.Shared, "consumer_name": "worker", **more}
        return await self.client.subscribe(TOPIC, "billing", **options)

    async def set(self, **policies) -> None:
        await self.client.admin.policies.set(policies, topic=TOPIC)

    def wait_minutes(self, minutes: int) -> None:
        self.cluster.clock.wall_offset_ms += minutes * 60_000


@pytest.fixture
async def site(tmp_path) -> AsyncIterator[Site]:
    async with ClusterOnDisk(tmp_path, limits=BrokerLimits(maintenance_interval_s=0.5)) as cluster:
        client = client_of(cluster)
        await client.admin.topics.create(TOPIC)
        made = Site(cluster, client)
        try:
            yield made
        finally:
            for task in made.unfinished:
                task.cancel()
            await asyncio.gather(*made.unfinished, return_exceptions=True)
            await client.close()


def fault(first_line: str, *, fixed_by_command: bool = False):
    """Register a function that causes a fault. Doctor must name the topic to show a note."""

    def register(seed):
        FAULTS.append(pytest.param(seed, first_line, fixed_by_command, id=seed.__name__))

    return register


@fault("warning: bookie bookie-2 is down")
async def one_bookie_down(site):
    await site.cluster.kill("bookie-2")


@fault("critical: bookie bookie-1 is down")
async def every_copy_down(site):
    await site.client.admin.subscriptions.create(TOPIC, "billing")
    await site.publish()
    await site.client.admin.topics.unload(TOPIC)
    for name in BOOKIES:
        await site.cluster.kill(name)


@fault("critical: bookie bookie-1 is read-only")
async def bookies_read_only(site):
    for name in BOOKIES[:2]:
        site.cluster.bookies[name].storage.space.force(True)


@fault("warning: broker broker-2 has been down")
async def broker_killed(site):
    await site.cluster.kill("broker-2")


@fault("warning: broker broker-2 is draining", fixed_by_command=True)
async def broker_left_draining(site):
    await site.client.admin.brokers.drain("broker-2")


@fault("critical: the metadata store is down")
async def metadata_down(site):
    site.cluster.suspend_sessions()


@fault("critical: orders cannot store messages")
async def quorum_larger_than_the_cluster(site):
    await site.set(ensemble_size=5, write_quorum=5, ack_quorum=5)
    producer = await site.client.create_producer(TOPIC, send_timeout_millis=500)
    with pytest.raises(MagnetarError):
        await producer.send(b"waits")


@fault(
    "critical: orders exceeds its backlog quota, because subscription 'billing' has no consumer",
)
async def backlog_quota(site):
    await site.client.admin.subscriptions.create(TOPIC, "billing")
    await site.publish()
    await site.set(backlog_quota_bytes=50, backlog_quota_policy="producer_hold")


@fault("warning: subscription 'billing' of orders has no consumer")
async def dead_consumer_of_an_unloaded_topic(site):
    await site.client.admin.subscriptions.create(TOPIC, "billing")
    await site.publish()
    await site.client.admin.topics.unload(TOPIC)


@fault("warning: subscription 'billing' of orders waits for acknowledgements")
async def unacknowledged_limit(site):
    await site.set(max_unacked_messages_per_consumer=2)
    await site.consumer()
    await site.publish(5)
    site.wait_minutes(1)


@fault("warning: subscription 'billing' of orders falls behind, because its consumers are too slow")
async def slow_consumer(site):
    consumer = await site.consumer()
    await site.publish(10)
    site.wait_minutes(2)
    await consumer.acknowledge(await consumer.receive(30_000))


@fault("warning: subscription 'billing' of orders waits for acknowledgements: its consumers hold")
async def stuck_consumer(site):
    await site.consumer(receiver_queue_size=1)
    await site.publish(10)
    site.wait_minutes(2)


@fault("warning: subscription 'billing' of orders has failing messages")
async def failing_message(site):
    consumer = await site.consumer(negative_ack_redelivery_delay_ms=3_600_000)
    await site.publish(1)
    consumer.negative_acknowledge(await consumer.receive(30_000))
    site.wait_minutes(2)


@fault("warning: orders-billing-dead holds 1 dead letter")
async def dead_letter(site):
    consumer = await site.consumer(dead_letter_policy=DeadLetterPolicy(1))
    await site.publish(1)
    consumer.negative_acknowledge(await consumer.receive(30_000))


@fault("warning: dead letters of orders cannot be moved")
async def dead_letter_topic_terminated(site):
    await site.client.admin.topics.create("letters")
    await site.client.admin.topics.terminate("letters")
    consumer = await site.consumer(dead_letter_policy=DeadLetterPolicy(1, "letters"))
    await site.publish(1)
    consumer.negative_acknowledge(await consumer.receive(30_000))


@fault("warning: orders: ", fixed_by_command=True)
async def publish_rate(site):
    await site.set(publish_rate_bytes=10)
    site.unfinished.append(asyncio.create_task(site.publish(50)))


@fault("warning: subscription 'billing' of orders is throttled")
async def dispatch_rate(site):
    await site.set(subscription_dispatch_rate_messages=1, subscription_dispatch_rate_period_s=600)
    await site.consumer()
    await site.publish(5)


@fault("note: orders is terminated")
async def terminated(site):
    await site.client.admin.topics.terminate(TOPIC)


@fault("note: orders is held by 'first'")
async def exclusive_producer(site):
    create, mode = site.client.create_producer, ProducerAccessMode.WaitForExclusive
    await create(TOPIC, "first", access_mode=mode)
    site.unfinished.append(asyncio.create_task(create(TOPIC, "second", access_mode=mode)))


@fault("note: subscription 'billing' of orders has had no message that passes its filter")
async def filter_matches_nothing(site):
    await site.consumer(filter="regoin = 'eu'")
    await site.publish(properties={"region": "eu"})


@fault("note: orders has only delayed messages")
async def only_delayed_messages(site):
    await site.consumer()
    await site.publish(deliver_after=3_600)


@fault("note: the space of orders is not freed")
async def retention(site):
    await site.set(retention_minutes=-1, max_ledger_entries=1)
    await site.publish()


@pytest.mark.parametrize(("seed", "first_line", "fixed_by_command"), FAULTS)
async def test_the_first_line_names_the_cause(site, seed, first_line, fixed_by_command):
    url = site.cluster.service_url
    await seed(site)
    result = await diagnosed(url, first_line, *[TOPIC] * first_line.startswith("note"))

    if fixed_by_command:
        words = commands_in(result)[0][1:]
        fixed = await run(url, *words)
        assert fixed.exit_code == 0, fixed.output

        async def output() -> str:
            return (await run(url, "doctor")).stdout

        await eventually(output, "")


async def test_the_first_line_names_the_peer_that_is_not_reached():
    async with clusters("east", "west") as (east, west):
        await east.publish("first")
        await east.drained()
        await east.cut_off(west)
        await east.publish("second")

        await diagnosed(f"magnetar://{east.node.address}", "warning: replication to west waits")


async def test_a_topic_whose_owner_died_is_named_as_not_checked(site):
    await site.publish()
    owner = await site.cluster.owner_of(TOPIC)
    for name in (*BOOKIES, owner):
        await site.cluster.kill(name)

    async def commands() -> list[str]:
        return [one.command for one in await site.client.admin.diagnose() if one.topic]

    await eventually(commands, [f"magnetar doctor {TOPIC}"])


async def test_a_topic_that_cannot_be_loaded_is_reported_without_being_named(site):
    await site.client.admin.subscriptions.create(TOPIC, "billing")
    await site.publish()
    await site.cluster.kill(await site.cluster.owner_of(TOPIC))
    for name in BOOKIES:
        await site.cluster.kill(name)
    site.unfinished.append(asyncio.create_task(site.consumer()))

    async def codes() -> bool:
        return "topic_unavailable" in [one.code for one in await site.client.admin.diagnose()]

    await eventually(codes)


async def test_a_busy_topic_does_not_hide_a_stuck_one(site, monkeypatch):
    monkeypatch.setattr("broker.service.administration.cluster.local_inspection.MAX_SUSPECTS", 1)
    await site.cluster.kill("broker-2")
    await site.consumer()
    await site.publish(1)
    site.wait_minutes(2)
    await site.client.subscribe("busy", "s")
    await (await site.client.create_producer("busy")).send_many([b""] * 100)

    async def codes() -> bool:
        return "not_acknowledging" in [one.code for one in await site.client.admin.diagnose()]

    await eventually(codes)


async def test_the_suggested_dead_letter_policy_cures_and_keeps_the_other_entries(site):
    url = site.cluster.service_url
    await site.set(dead_letter_policies="audit:2")
    consumer = await site.consumer(negative_ack_redelivery_delay_ms=1)
    await site.publish(1)

    async def reject() -> None:
        while True:
            consumer.negative_acknowledge(await consumer.receive())

    site.unfinished.append(asyncio.create_task(reject()))
    site.wait_minutes(2)
    failing = "warning: subscription 'billing' of orders has failing messages"
    [words] = commands_in(await diagnosed(url, failing, "--url", url))
    assert words[4] == "dead_letter_policies=audit:2,billing:5"
    assert words[-2:] == ["--url", url]

    assert (await run(url, *words[1:])).exit_code == 0
    await diagnosed(url, "warning: orders-billing-dead holds 1 dead letter")


async def test_a_command_that_discards_is_not_offered_for_pasting(site):
    await site.set(expiry_suspended=True)

    result = await diagnosed(site.cluster.service_url, "warning: expiry is suspended", TOPIC)

    assert commands_in(result)[0][1:4] == ["admin", "policies", "effective"]


async def test_a_healthy_cluster_has_no_finding(site):
    consumer = await site.consumer()
    await site.publish()
    for _ in range(3):
        await consumer.acknowledge(await consumer.receive(30_000))
    await site.publish()

    for arguments in ((), (TOPIC,)):
        result = await run(site.cluster.service_url, "doctor", *arguments)
        assert (result.exit_code, result.stdout) == (0, "")


async def test_a_partial_check_does_not_end_with_no_problems(site):
    await site.publish()
    owner = await site.cluster.owner_of(TOPIC)
    await site.cluster.kill(owner)
    await site.cluster.restart(owner)

    url = f"magnetar://{site.cluster.address_of(owner)}"
    result = await diagnosed(url, "note: ")

    assert result.stderr.strip() == "not everything could be checked"
