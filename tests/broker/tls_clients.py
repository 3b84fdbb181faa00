"""Reaches broker nodes over TLS."""

import itertools
from typing import Any

import aiohttp

from broker.api.requests import SYSTEM
from broker.node import BrokerNode
from magnetar import Client
from serverlib.runtime.tls import TlsSettings, client_context
from tests.certificates import client_arguments
from tests.support.waiting import eventually


def client(node: BrokerNode, tls: TlsSettings, **more: Any) -> Client:
    assert node.tls_address is not None
    url = f"magnetar+tls://127.0.0.1:{node.tls_address.port}"
    return Client(url, **client_arguments(tls), **more)


async def get(node: BrokerNode, path: str, tls: TlsSettings | None) -> tuple[int, str]:
    url = f"{'https' if tls else 'http'}://{node.admin_address}{path}"
    async with (
        aiohttp.ClientSession() as session,
        session.get(url, ssl=client_context(tls) if tls else True) as response,
    ):
        return response.status, await response.text()


async def topic_of(owner: BrokerNode, name: str, entry: BrokerNode) -> str:
    """Return a topic that `owner` serves, after waiting until `entry` knows that broker."""
    assert owner.broker is not None and entry.broker is not None
    await eventually(lambda: entry.broker.directory.get(owner.settings.broker_id) is not None)
    for number in itertools.count():
        topic = f"persistent://public/default/{name}-{number}"
        if (await owner.broker.lookup(SYSTEM, topic)).here:
            break
    return topic
