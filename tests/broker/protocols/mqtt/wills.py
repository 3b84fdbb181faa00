"""Watches wills, and cuts a broker off from the topic's owner."""

import asyncio

from tests.broker.protocols.mqtt.conftest import TOPIC

WILLS = "wills"


def link(node):
    return node.broker.mqtt.links[TOPIC]


async def watching(cluster, node=None):
    watcher = await cluster.client("", node)
    await watcher.subscribe(WILLS)
    return watcher


async def wills_of(watcher) -> list[bytes]:
    """Return the wills that were published up to now."""
    await watcher.publish(WILLS, b"end")
    found = []
    while (one := await watcher.payloads()) != [b"end"]:
        found += one
    return found


def without_owner(node) -> asyncio.Event:
    """Keep a broker's link from finding an owner, until the result is set."""
    gate, find = asyncio.Event(), link(node).find_owner

    async def find_later(unreachable):
        await gate.wait()
        return await find(unreachable)

    link(node).find_owner = find_later
    return gate
