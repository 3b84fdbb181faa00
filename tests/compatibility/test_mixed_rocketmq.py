"""RocketMQ's groups in a cluster with a broker of the previous release and one of this tree."""

import pytest

from magnetar import Client
from magnetar.runtime.network import Address
from server.local.ports import LOOPBACK, free_port
from tests.broker.protocols.rocketmq.raw import bodies, connected
from tests.compatibility.draining import serve_at
from tests.compatibility.mixed import new_broker, old_cluster

pytestmark = pytest.mark.slow


@pytest.fixture
def brokers(tmp_path):
    """The new broker's URL, and the RocketMQ addresses of the old and new broker."""
    port = free_port()
    with (
        old_cluster(tmp_path, rocketmq=True) as cluster,
        new_broker(cluster, f"--rocketmq-port={port}") as url,
    ):
        yield url, Address(LOOPBACK, cluster.rocketmq_ports["broker-1"]), Address(LOOPBACK, port)


async def test_a_group_works_at_either_owner(brokers):
    url, old_address, new_address = brokers
    async with Client(url) as sdk, connected(old_address) as old, connected(new_address) as new:
        await new.receive("t", "first")
        for owner, other in [("new", "broker-1"), ("broker-1", "new")]:
            await serve_at(sdk.admin, owner, other)
            for body in (b"a", b"b"):
                await new.send("t", body, message_group="k")
            assert (await sdk.admin.topics.stats("t")).owner == owner

            [first] = await new.take("t")
            assert not await old.receive("t")
            await old.ack(first)
            await old.give_up((await old.take("t"))[0])
            assert bodies(await old.take("t-g-dead", 1, "by-name", ack=True)) == [b"b"]

            assert bodies([first, *await new.take("%DLQ%g", 1, "repair", ack=True)]) == [b"a", b"b"]
