"""The pages of consumer groups in a browser, with confluent-kafka's clients."""

import asyncio
import time

import pytest
from confluent_kafka import Consumer

from magnetar.admin.acl_values import Acl
from tests.broker.protocols.http.console.kafka_groups import commit, orders, settings
from tests.broker.protocols.http.console.user import User
from tests.broker.protocols.http.console.world import World, namespace_of, tenant_of
from tests.programs import needs
from tests.support.waiting import eventually

pytestmark = [needs("chromedriver"), pytest.mark.extended]
HOSTILE = "<img src=x onerror=alert(1)> & co"
DIALOG = "//dialog[@open]"


def consumer_of(world: World, topic: str, group: str, **more: object) -> Consumer:
    options = {"group_id": group, "auto_offset_reset": "earliest", "enable_auto_commit": False}
    consumer = Consumer(settings(world, topic, **options, **more))
    consumer.subscribe(["orders"])
    return consumer


async def take(consumer: Consumer, count: int) -> list[int]:
    def work() -> list[int]:
        found, deadline_s = [], time.monotonic() + 60
        while len(found) < count and time.monotonic() < deadline_s:
            if (message := consumer.poll(0.1)) is not None and not message.error():
                found.append(int(message.value()))
        return sorted(found)

    return await asyncio.to_thread(work)


@pytest.mark.parametrize("protocol", ["classic", "consumer"])
async def test_a_group_is_found_reset_and_deleted(
    all_ports: World, user: User, protocol: str
) -> None:
    world, topic = all_ports, await orders(all_ports)
    consumer = consumer_of(world, topic, HOSTILE, client_id="<b>packer", group_protocol=protocol)
    try:
        await take(consumer, 20)
        await commit(consumer, 10, 3)
        await user.sign_in(world, tenant_of(topic))
        await user.follow("Consumer groups")
        await user.sees(f"{HOSTILE} {namespace_of(topic)} {protocol} stable orders 1 7")
        await user.sees("RocketMQ's consumer groups are subscriptions")
        await user.follow(HOSTILE)
        await user.sees("orders 1 <b>packer 3 10 7")
        await user.sees(f"127.0.0.1 {tenant_of(topic)} orders: 0, 1 7")
        await user.press("Preview reset")
        await user.sees("has 1 member, such as '<b>packer'; stop its consumers first")
    finally:
        await asyncio.to_thread(consumer.close)

    await user.browser.click("//option[@value='shift']")
    await user.enter("Time, offset or shift", "-2")
    await user.press("Preview reset")
    await user.sees("orders 0 10 8 0 2 2 orders 1 3 1 0 2 9")
    await user.press("Reset 2 partitions")
    await user.sees("Reset 2 partitions. The group skips 0 messages, and gets 4 again.")
    await user.sees("orders 1 nobody 1 10 9")
    consumer = consumer_of(world, topic, HOSTILE, group_protocol=protocol)
    try:
        assert await take(consumer, 11) == sorted([16, 18, *range(3, 20, 2)])
    finally:
        await asyncio.to_thread(consumer.close)

    await user.press("Delete group")
    await user.sees("gives up its lag of 11 messages", DIALOG)
    await user.press("Delete group", DIALOG)
    await user.sees("This gave up its lag of 11 messages.")
    await user.sees("There is no group.")
    assert not (await world.client.admin.groups.list()).groups


async def test_the_overview_leads_to_a_member_that_polls_too_rarely(
    all_ports: World, user: User
) -> None:
    world, topic = all_ports, await orders(all_ports)
    timeouts = {"max_poll_interval_ms": 1500, "session_timeout_ms": 1500}
    consumer = consumer_of(
        world, topic, "billing", client_id="invoicer", heartbeat_interval_ms=200, **timeouts
    )

    async def state() -> str:
        groups = world.client.admin.groups
        return (await groups.get("billing", namespace=namespace_of(topic))).state

    try:
        for _ in range(3):
            await take(consumer, 1)
            await eventually(state, "empty")
    finally:
        await asyncio.to_thread(consumer.close)

    await user.sign_in(world, tenant_of(topic))
    await user.sees("keeps rebalancing: member 'invoicer' at 127.0.0.1")
    await user.follow("Open the group")
    await user.sees("max.poll.interval.ms (1,500 ms)")
    await user.sees("invoicer 127.0.0.1 left the group")


async def test_a_tenant_sees_only_its_groups_and_the_list_loads_nothing(all_ports: World) -> None:
    world, topics = all_ports, [await orders(all_ports) for _ in range(2)]
    for topic in topics:
        consumer = consumer_of(world, topic, f"group-of-{tenant_of(topic)}")
        await take(consumer, 20)
        await commit(consumer, 10, 3)
        await asyncio.to_thread(consumer.close)
    mine, other = map(tenant_of, topics)
    row = f"group-of-{mine} {mine}/sales classic empty orders 0 7"

    def loaded() -> list[str]:
        return [one.name for node in world.nodes for one in node.broker.registry.all()]

    async with world.visitor(mine) as visitor:
        await visitor.until(row, "groups")
        await eventually(lambda: _backlogs(world, topics[1]), [7])
        for name in loaded():
            await world.client.admin.topics.unload(name)

        assert other not in (await visitor.until(row, "groups")).html
        assert "There is no group" in (await visitor.get("groups", tenant=other)).text
        names = {"namespace": f"{other}/sales", "name": f"group-of-{other}"}
        for page in ("group", "group-reset"):
            assert (await visitor.get(page, **names)).status == 403
        assert loaded() == []

        denial = Acl(f"User:{mine}", "describe", "group", f"group-of-{mine}", permission="deny")
        await world.client.admin.acls.create(f"{mine}/sales", [denial])
        await visitor.until("There is no group", "groups")


async def _backlogs(world: World, topic: str) -> list[int]:
    return [one.backlog_messages for one in (await world.client.admin.topics.stats(topic)).groups]
