"""The failure of one call must not end the client's other calls to that broker."""

import asyncio

from magnetar.links.connection import HELLO, SERVICE


async def hello(connections, channel, address):
    return await connections.call_on(channel, address, SERVICE + "Hello", HELLO, 30)


async def test_a_call_on_a_channel_that_is_still_connecting_continues(client, cluster):
    connections = client._connections
    channels = connections._channels
    channel = channels.keep(cluster.owner, channels.open(cluster.owner))

    with channels.call(channel):
        connections.forget(cluster.owner)
        await asyncio.gather(*channels._closing)
        assert await hello(connections, channel, cluster.owner)

    assert channels.known(cluster.owner) is None
    assert not channels._retired


async def test_a_caller_never_gets_a_channel_that_was_closed_while_it_waited(client, cluster):
    connections = client._connections
    connect = connections._connect

    async def connect_and_fail_another_call(address):
        channel = await connect(address)
        connections.forget(address)
        await asyncio.gather(*connections._channels._closing)
        return channel

    connections._connect = connect_and_fail_another_call

    assert await hello(connections, await connections.reach(cluster.owner), cluster.owner)
