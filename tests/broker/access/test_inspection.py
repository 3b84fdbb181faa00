"""A search, a trace and a diagnosis show a role only what it may see."""

import pytest

from magnetar import ConsumerType, DeadLetterPolicy
from magnetar.errors import Unauthorized
from tests.broker.access.guarded import ORDERS, WAIT_MS, access, client, prepare
from tests.support.waiting import eventually

pytestmark = pytest.mark.extended


async def pages_of(searcher) -> list:
    return [page async for page in searcher.admin.messages.search(ORDERS, page_size=1)]


async def test_messages_need_the_right_to_consume_their_own_topic(made):
    async with made.broker("b1", access=access()) as node, client(node, "boss") as boss:
        await prepare(node)
        await boss.admin.subscriptions.create(await create(boss), "keep")
        consumer = await boss.subscribe(
            ORDERS, "s", consumer_type=ConsumerType.Shared, dead_letter_policy=DeadLetterPolicy(1)
        )
        sent = await (await boss.create_producer(ORDERS)).send(b"order")
        consumer.negative_acknowledge(await consumer.receive(WAIT_MS))

        async def matches() -> int:
            return sum(len(page.messages) for page in await pages_of(boss))

        await eventually(matches, 2)
        await boss.admin.permissions.grant("reader", ["consume"], topic=ORDERS)

        async with client(node, "app") as app, client(node, "reader") as reader:
            with pytest.raises(Unauthorized):
                await pages_of(app)
            with pytest.raises(Unauthorized):
                await app.admin.messages.trace(ORDERS, sent)

            pages = await pages_of(reader)
            assert [one.topic_name for page in pages for one in page.messages] == [ORDERS]
            assert "you may not consume" in pages[-1].warnings[0]
            assert (
                "you may not consume"
                in (await reader.admin.messages.trace(ORDERS, sent)).warnings[0]
            )


async def test_a_diagnosis_leaves_out_the_topics_of_other_tenants(made):
    async with made.broker("b1", access=access()) as node, client(node, "root") as root:
        await prepare(node)
        await root.admin.tenants.create("bank", admin_roles=["banker"])
        await root.admin.subscriptions.create(await create(root), "billing")
        await (await root.create_producer(ORDERS)).send(b"order")

        async with client(node, "boss") as boss, client(node, "banker") as banker:
            assert [one.topic for one in await boss.admin.diagnose()] == [ORDERS]
            assert await banker.admin.diagnose() == ()
            with pytest.raises(Unauthorized):
                await banker.admin.diagnose(ORDERS)


async def create(owner) -> str:
    await owner.admin.topics.create(ORDERS)
    return ORDERS
