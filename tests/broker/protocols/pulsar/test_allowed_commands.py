"""Commands that the broker sends on its own. The client of all tests checks when they may come."""

import asyncio

import pytest

from broker.protocols.pulsar import login
from tests.broker.access.conftest import made
from tests.broker.access.guarded import access
from tests.broker.protocols.pulsar.connecting import TOPIC, broker, token
from tests.broker.protocols.pulsar.raw import FAILOVER, connected

__all__ = ["made"]


@pytest.mark.parametrize("kind", range(4))
async def test_only_a_failover_consumer_is_told_that_it_stands_by(kind):
    async with broker() as (node, _), connected(node.pulsar_address) as client:
        await client.subscribe(TOPIC, type=kind)
        await client.open_producer(TOPIC)
        client.publish(b"a")
        await client.receive()
        [topic] = [one for one in node.broker.registry.all() if one.subscriptions()]

        for subscription in topic.subscriptions():
            subscription.recall()

        client.send("ping")
        await client.expect("pong")
        told = [body.is_active for name, body, _ in client.unread if name == "active_changed"]
        assert told == ([True, False] if kind == FAILOVER else [])


async def test_no_challenge_precedes_the_end_of_the_login(made, monkeypatch):
    admit = login.ConnectionLogin.admit

    async def admit_slowly(self):
        await asyncio.sleep(0.05)
        await admit(self)

    async def challenge_at_once(self):
        self._client.send("auth_challenge", auth={"data": login.REFRESH})

    monkeypatch.setattr(login.ConnectionLogin, "admit", admit_slowly)
    monkeypatch.setattr(login.ConnectionLogin, "challenge", challenge_at_once)
    options = {"features": {"auth_refresh": True}, **token("root", 3_600)}
    async with (
        made.broker("b1", access=access(), pulsar_port=0) as node,
        connected(node.pulsar_address, **options) as client,
    ):
        await client.next("auth_challenge")
