"""The doctor reports producer names that are no longer used, and an operator removes them."""

import asyncio
import json
from contextlib import asynccontextmanager
from datetime import timedelta

import pytest
from typer.testing import CliRunner

from broker.service.administration.cluster import local_inspection
from broker.service.doctor import topic_rules
from broker.topic.forwarding.forward_queue import producer_name
from magnetar import Client
from magnetar.cli.app import app
from magnetar.errors import TopicNotFound
from tests.broker.protocols.http.rest.world import rest
from tests.support.cluster import InProcessCluster
from tests.support.waiting import eventually

pytestmark = pytest.mark.extended

TOPIC = "persistent://public/default/orders"
HOUR_MS = 3_600_000


class Site:
    def __init__(self, cluster: InProcessCluster, client: Client) -> None:
        self.cluster = cluster
        self.client = client
        self.topics = client.admin.topics

    async def use(self, *names: str, **options) -> None:
        for name in names:
            async with await self.client.create_producer(TOPIC, name) as producer:
                await producer.send(b"paid", **options)

        async def are_gone() -> bool:
            return not {*names} & {one.name for one in (await self.topics.stats(TOPIC)).producers}

        await eventually(are_gone)

    async def idle_names(self) -> int:
        return (await self.topics.stats(TOPIC)).idle_producer_names

    async def is_known(self, name: str) -> bool:
        async with await self.client.create_producer(TOPIC, name) as producer:
            return producer.last_sequence_id >= 0

    def loaded(self):
        return self.cluster.brokers["b1"].broker.registry.get(TOPIC)

    def wait_hours(self, hours: int) -> None:
        self.cluster.clock.wall_offset_ms += hours * HOUR_MS


@asynccontextmanager
async def connected(cluster: InProcessCluster, broker: str):
    node = await cluster.start_broker(broker)
    async with Client(f"magnetar://{node.address}") as client:
        yield Site(cluster, client)


@asynccontextmanager
async def site(partitions: int = 0):
    async with InProcessCluster() as cluster, connected(cluster, "b1") as made:
        await made.topics.create(TOPIC, partitions)
        yield made


@pytest.mark.parametrize("partitions", [0, 2])
async def test_only_idle_names_of_clients_with_the_prefix_are_forgotten(partitions):
    async with site(partitions) as made:
        await made.use("pod-old", "pod-back", "monthly", producer_name(TOPIC, "s"))
        await (await made.client.create_producer(TOPIC)).close()
        made.wait_hours(2)
        await made.use("pod-recent")
        await made.client.create_producer(TOPIC, "pod-back")
        assert await made.idle_names() == 3

        assert await made.topics.forget_producers(TOPIC, HOUR_MS, prefix="pod-") == 1

        assert await made.idle_names() == 2
        assert await made.topics.forget_producers(TOPIC, 0) == 2
        assert not await made.is_known("pod-old")
        assert await made.is_known("pod-back")
        assert await made.is_known(producer_name(TOPIC, "s"))


async def test_generated_names_are_kept():
    async with site() as made:
        await (await made.client.create_producer(TOPIC)).close()
        await eventually(lambda: not made.loaded().publishing.producers)

        assert await made.topics.forget_producers(TOPIC, 0) == 0
        assert len(made.loaded().state.sources) == 1


@pytest.mark.parametrize("is_compacted", [True, False])
async def test_forgotten_names_stay_forgotten_after_a_crash(is_compacted, monkeypatch):
    async with site() as made:
        await made.use(*(f"pod-{number}" for number in range(10)))
        size_bytes = (await made.topics.stats(TOPIC)).state_bytes
        if not is_compacted:
            monkeypatch.setattr(made.loaded().state, "compact", lambda: asyncio.sleep(0))

        assert await made.topics.forget_producers(TOPIC, 0) == 10

        assert ((await made.topics.stats(TOPIC)).state_bytes < size_bytes / 2) == is_compacted
        await made.cluster.kill("b1")
        async with connected(made.cluster, "b2") as after:
            assert await after.idle_names() == 0


@pytest.mark.parametrize("options", [{}, {"deliver_after": timedelta(days=1)}])
async def test_a_name_that_was_in_use_at_a_crash_is_idle_from_the_next_load(options):
    async with site() as made:
        producer = await made.client.create_producer(TOPIC, "pod")
        topic = made.loaded()
        source = topic.state.sources.get("pod")
        topic.state.sources.closed(source, made.cluster.clock.wall_ms())  # its connection broke
        await topic.write_checkpoint()
        made.wait_hours(2)
        topic.state.sources.open("pod", source.epoch)  # a reconnect writes no checkpoint
        await producer.send(b"paid", **options)

        await made.cluster.kill("b1")

        async with connected(made.cluster, "b2") as after:
            assert await after.idle_names() == 1
            source = after.cluster.brokers["b2"].broker.registry.get(TOPIC).state.sources.get("pod")
            assert after.cluster.clock.wall_ms() - source.idle_since_ms < HOUR_MS


async def test_a_name_is_kept_while_its_transaction_is_open():
    async with site() as made:
        async with made.client.transaction() as transaction:
            await made.use("in-transaction", transaction=transaction)
            await made.use("plain")

            assert await made.topics.forget_producers(TOPIC, 0) == 1

        await eventually(lambda: made.topics.forget_producers(TOPIC, 0), 1)


async def test_a_name_is_kept_while_a_load_would_replay_its_delayed_messages():
    async with site() as made:
        await made.use("pod", deliver_after=timedelta(hours=1))
        assert await made.topics.forget_producers(TOPIC, 0) == 0
        made.wait_hours(2)
        await made.topics.unload(TOPIC)

        async def forget() -> int:
            await made.topics.stats(TOPIC)
            await made.loaded().maintain()
            return await made.topics.forget_producers(TOPIC, 0)

        await eventually(forget, 1)

        await made.topics.unload(TOPIC)
        assert await made.idle_names() == 0


async def test_the_call_is_passed_to_the_owner():
    async with site() as made:
        await made.use("pod", "monthly")
        async with connected(made.cluster, "b2") as other:
            assert await other.topics.forget_producers(TOPIC, HOUR_MS) == 0
            assert await other.topics.forget_producers(TOPIC, 0, prefix="pod") == 1
            assert made.loaded().state.sources.names == ["monthly"]
            with pytest.raises(TopicNotFound):
                await other.topics.forget_producers("missing", 0)


async def test_the_doctor_reports_many_names_with_a_command_that_removes_them(monkeypatch):
    monkeypatch.setattr(topic_rules, "MANY_NAMES", 2)
    monkeypatch.setattr(topic_rules, "TOO_MANY_NAMES", 3)
    monkeypatch.setattr(local_inspection, "TOO_MANY_NAMES", 3)
    async with site() as made:

        async def findings(*topic: str) -> list:
            found = await made.client.admin.diagnose(*topic)
            return [one for one in found if one.code == "producer_names"]

        await made.use("pod-1")
        assert await findings(TOPIC) == []
        await made.use("pod-2")
        assert [one.severity for one in await findings(TOPIC)] == ["note"]
        await made.use("pod-3")
        (finding,) = await findings()
        assert finding.severity == "warning"

        made.wait_hours(8 * 24)
        url = f"--url=magnetar://{made.cluster.brokers['b1'].address}"
        words = [*finding.command.split()[1:], "--yes", "--output=json", url]
        result = await asyncio.to_thread(CliRunner().invoke, app, words)

        assert json.loads(result.output) == {"producer_names": 3}
        assert await findings(TOPIC) == []


async def test_rest_forgets_names_and_needs_an_age():
    path = "persistent/public/default/orders/producerNames"
    async with rest() as call, Client(f"magnetar://{call.node.address}") as client:
        await Site(None, client).use("pod", "monthly")

        assert (await call("DELETE", path))[0] == 400
        assert (await call("DELETE", f"{path}?idleMs=-1"))[0] == 412
        assert await call("DELETE", f"{path}?idleMs={HOUR_MS}") == (200, 0)
        assert await call("DELETE", f"{path}?idleMs=0&prefix=pod") == (200, 1)
