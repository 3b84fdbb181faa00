"""A Kafka port with access control, and logins with tokens."""

import asyncio
from contextlib import asynccontextmanager

import pytest
from confluent_kafka import Producer

from tests.broker.access.guarded import KEY, access, client, prepare
from tests.broker.protocols.kafka.conftest import KAFKA
from tests.broker.protocols.kafka.raw import connected

SALES = "shop/sales"


def password(role: str, **claims) -> str:
    return f"token:{KEY.sign({'sub': role, **claims})}"


@pytest.fixture
async def node(made):
    async with made.broker("b1", access=access(), **KAFKA) as running:
        await prepare(running)
        async with logged_in(running, "boss") as boss:
            assert not (await boss.create("t")).error
        yield running


@asynccontextmanager
async def logged_in(node, role: str, namespace: str = SALES):
    async with connected(node.kafka_address) as raw:
        assert not (await raw.log_in(f"{namespace}/{role}", password(role))).error
        yield raw


async def grant(node, role: str, actions: list[str], **where) -> None:
    async with client(node, "boss") as boss:
        await boss.admin.permissions.grant(role, actions, **where)


async def publish(node, topic: str = "t", **options) -> None:
    def work() -> None:
        results = []
        producer = Producer(
            {"bootstrap.servers": str(node.kafka_address), "log_level": 0, **options}
        )
        producer.produce(topic, b"x", on_delivery=lambda error, _: results.append(error))
        producer.flush(30)
        assert results == [None]

    await asyncio.to_thread(work)
