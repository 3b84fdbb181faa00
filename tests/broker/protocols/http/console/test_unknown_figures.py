"""Totals, findings and the state of repair after a broker or a bookie has died."""

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from broker.service.monitoring import orphans
from broker.service.monitoring.inventory import TopicInventory
from broker.settings import BrokerLimits
from magnetar.errors import ConnectionFailed
from metadata.ledgers import LedgerRepository
from tests.broker.protocols.http.console.user import User
from tests.broker.protocols.http.console.world import World, in_process, namespace_of, tenant_of
from tests.support.waiting import eventually

pytestmark = pytest.mark.extended
FAST = BrokerLimits(topic_scan_loads_per_second=1_000)


@pytest.fixture
async def world(tmp_path: Path) -> AsyncIterator[World]:
    async with in_process(tmp_path, limits=FAST) as made:
        yield made


async def crash_beside_backlog(world: World) -> tuple[str, int]:
    """Leave 40 messages in 16 partitions, and kill b2. Return the topic and b2's partitions."""
    topic = await world.topic(partitions=16)
    await world.client.admin.tenants.set_limits(tenant_of(topic), {"max_storage_bytes": 1 << 30})
    async with await world.client.create_producer(topic) as producer:
        for number in range(40):
            await producer.send(b"order", partition_key=str(number))
    lost = len(world.nodes[1].broker.registry)
    await world.cluster.kill("b2")
    await eventually(lambda: len(world.nodes[0].broker.parts.orphans.names()), lost)
    return topic, lost


async def test_totals_say_what_they_lack_until_the_topics_are_loaded(world: World, user: User):
    topic, _ = await crash_beside_backlog(world)
    broker, tenant = world.nodes[0].broker, tenant_of(topic)
    await broker.history.sample()
    await broker.tenant_usage.exchange()

    assert broker.history.since(0)[-1].is_incomplete
    assert (await world.client.admin.tenants.usage(tenant)).lacks_topics
    await user.sign_in(world, "root")
    await user.sees("Backlogat least", '//*[@id="totals"]')
    await user.sees("The figures of 1 topic are missing")
    await user.sees("The shaded part lacks some topics")
    await user.sees("messages at least", '//*[@id="charts"]')
    await user.sees("its backlog is at least")
    async with world.visitor("root") as root:
        assert f"{tenant} 1 at least" in (await root.get("tenants")).text
        page = await root.get("tenant", tenant=tenant)
        assert "sales 1 at least" in page.text and "max_storage_bytes at least" in page.text
        assert "at least" in (await root.get("namespace", namespace=namespace_of(topic))).text

        await broker.parts.orphans.load_all()

        await user.sees("Backlog40", '//*[@id="totals"]')
        assert f"{tenant} 1 40 " in (await root.get("tenants")).text
    await broker.history.sample()
    await broker.tenant_usage.exchange()
    assert not broker.history.since(0)[-1].is_incomplete
    assert not (await world.client.admin.tenants.usage(tenant)).lacks_topics


async def test_the_overview_does_not_say_that_all_is_well_meanwhile(world: World, user: User):
    topic = await world.topic()
    await world.publish(topic, *"abc")
    access = world.nodes[0].broker.settings.access
    for name in ("b1", "b2"):
        await world.cluster.kill(name)
    node = await world.cluster.start_broker("b1", access=access)
    world.consoles[0] = f"http://{node.admin_address}/console/"

    await user.sign_in(world, "root")
    await user.sees("Not everything could be checked yet")
    await user.sees("Backlogunknown", '//*[@id="totals"]')
    assert "No problems found" not in await user.browser.text()
    await eventually(lambda: node.broker.inventory.complete)
    await node.broker.parts.orphans.load_all()
    await user.sees("has no consumer")


async def test_one_topic_loads_at_a_time_and_a_failed_one_is_tried_again(world: World, monkeypatch):
    _, lost = await crash_beside_backlog(world)
    broker = world.nodes[0].broker
    loader, load, names, running = broker.parts.orphans, broker.parts.orphans.load, [], set()

    async def fail_once(name: str) -> None:
        assert not running
        running.add(name)
        names.append(name)
        await load(name)
        running.clear()
        if len(names) == 1:
            raise ConnectionFailed("no bookie responds")

    paid = []
    monkeypatch.setattr(orphans, "RETRY_INTERVALS", 0)
    monkeypatch.setattr(loader, "load", fail_once)
    monkeypatch.setattr(loader._loads, "spend", lambda units: asyncio.sleep(0, paid.append(units)))
    await loader.load_all()
    await eventually(loader.names, names[:1])
    await loader.load_all()

    assert (len(set(names)), names[-1], sum(paid)) == (lost, names[0], lost + 1)
    assert not loader.names()


async def test_totals_are_incomplete_until_a_dead_brokers_share_is_read(world: World, monkeypatch):
    await world.topic()
    inventory, resumed = world.nodes[0].broker.inventory, asyncio.Event()
    await eventually(lambda: inventory.complete)
    read_some = TopicInventory._read_some

    async def read_later(self: TopicInventory) -> int:
        await resumed.wait()
        return await read_some(self)

    monkeypatch.setattr(TopicInventory, "_read_some", read_later)
    await world.cluster.kill("b2")
    await eventually(lambda: len(world.nodes[0].broker.directory.all()), 1)

    assert inventory.is_catching_up
    resumed.set()
    await eventually(lambda: inventory.complete)


async def test_the_only_live_broker_cannot_be_drained(world: World, user: User):
    await user.sign_in(world, "root", "servers")
    await user.sees("Drain", "//main//button")
    await world.cluster.kill("b2")

    await user.sees("down", '//*[@id="brokers"]')
    assert "Drain" not in await user.browser.text()


async def test_repair_says_when_copying_begins(world: World, user: User):
    await world.publish(await world.topic(), "order")
    [topic] = [one for node in world.nodes for one in node.broker.registry.all()]
    with_copy = await ensemble_of(world, topic.log.managed.record.ledgers[0].ledger_id)
    await world.nodes[0].broker.parts.events.write()  # that the bookies have joined
    await world.cluster.kill(with_copy[0])

    await user.sign_in(world, "root", "servers")
    await user.sees(f"Copying begins in about 4 minutes, unless {with_copy[0]} returns")
    [spare] = {"k1", "k2", "k3"} - {*with_copy}
    await world.cluster.kill(spare)
    await user.sees("until a bookie returns or another one is added")


async def ensemble_of(world: World, ledger_id: int) -> tuple[str, ...]:
    ledger, _ = await LedgerRepository(world.cluster.sessions["b1"]).get(ledger_id)
    return ledger.fragments[0].ensemble


async def test_the_warning_about_dead_letters_leads_to_them(world: World, user: User):
    await world.fail(await world.topic(), "no stock")

    await user.sign_in(world, "root")
    await user.follow("Show the dead letters")

    await user.sees("no stock")
