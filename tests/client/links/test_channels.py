"""The failure of one call must not end the client's other calls to that broker."""

import asyncio

from magnetar.links.stream import HELLO, SERVICE


async def hello(connections, channel, address):
    return await connections.channels.call_on(channel, address, SERVICE + "Hello", HELLO, 30)


async def test_a_call_on_a_channel_that_is_still_connecting_continues(client, cluster):
    connections = client._connections
    channels = connections.channels.pool
    channel = channels.keep(cluster.owner, channels.open(cluster.owner))

    with channels.call(channel):
        connections.channels.forget(cluster.owner)
        await asyncio.gather(*channels._closing)
        assert await hello(connections, channel, cluster.owner)

    assert channels.known(cluster.owner) is None
    assert not channels._retired


async def test_a_caller_never_gets_a_channel_that_was_closed_while_it_waited(client, cluster):
    connections = client._connections
    connect = connections.channels._connect

    async def connect_and_fail_another_call(address):
        channel = await connect(address)
        connections.channels.forget(address)
        await asyncio.gather(*connections.channels.pool._closing)
        return channel

    connections.channels._connect = connect_and_fail_another_call

    assert await hello(connections, await connections.channels.reach(cluster.owner), cluster.owner)
