"""The manual's promises about dead letters, on a partitioned topic and across a restart."""

import pytest

from magnetar import Client, ConsumerType, DeadLetterPolicy
from tests.manual.conftest import (
    TOPIC,
    Server,
    by_key,
    numbers,
    publish,
    receive,
    stored,
    until_backlog,
)
from tests.support.waiting import eventually

pytestmark = pytest.mark.extended

DEAD = "public/failures/dead"


async def fail(client: Client, sent: range) -> None:
    async with await client.subscribe(
        TOPIC, "s", consumer_type=ConsumerType.Shared, dead_letter_policy=DeadLetterPolicy(1, DEAD)
    ) as consumer:
        await publish(client, sent)
        for message in await receive(consumer, len(sent)):
            consumer.negative_acknowledge(message)


@pytest.fixture(params=[0, 2], ids=["plain", "partitioned"])
async def target(request: pytest.FixtureRequest, client: Client) -> None:
    await client.admin.namespaces.create(
        "public/failures", {"auto_create_partitions": request.param}
    )


async def test_a_message_stays_until_its_copy_is_stored_and_is_copied_once(
    server: Server, client: Client
):
    async def waiting() -> int:
        return (await client.admin.subscriptions.stats(TOPIC, "s")).dead_lettering_messages

    await fail(client, range(30))
    await eventually(waiting, 30)
    await client.admin.topics.unload(TOPIC)  # makes the failures durable

    await server.restart()
    await until_backlog(client, "s", 30)
    await client.admin.namespaces.create("public/failures")
    await server.restart()
    await until_backlog(client, "s", 0)
    await server.restart()
    await until_backlog(client, "s", 0)

    assert by_key(numbers(await stored(client, DEAD))) == by_key(range(30))


async def test_a_redrive_that_is_repeated_moves_each_message_once(
    server: Server, client: Client, target: None
):
    await fail(client, range(30))
    await until_backlog(client, "s", 0)

    moved = []
    for most in (7, None, None):
        moved.append((await client.redrive(DEAD, max_messages=most)).moved)
        await server.restart()

    assert moved == [7, 23, 0]
    assert sorted(numbers(await client.admin.subscriptions.peek(TOPIC, "s", 100))) == [*range(30)]
    await until_backlog(client, "s", 30)


async def test_a_deleted_redrive_subscription_is_not_created_again(
    server: Server, client: Client, target: None
):
    await fail(client, range(10))
    await until_backlog(client, "s", 0)
    await client.admin.subscriptions.delete(DEAD, "redrive")

    await server.restart()
    await fail(client, range(10, 20))
    await until_backlog(client, "s", 0)

    assert await client.admin.subscriptions.list(DEAD) == ()
