"""RocketMQ's groups in a cluster with a real broker of release 0.3.0 and one of this tree."""

from __future__ import annotations

import pytest

from magnetar import Client
from magnetar.runtime.network import Address
from server.local.commands import READY, magnetar, tree_environment
from server.local.ports import LOOPBACK, free_port
from server.local.process_cluster import ProcessCluster
from server.local.processes import start, stop
from tests.broker.protocols.rocketmq.raw import Refused, bodies, connected
from tests.compatibility.draining import serve_at
from tests.releases import unpack

pytestmark = pytest.mark.slow


@pytest.fixture
def brokers(tmp_path):
    """The new broker's URL, and the RocketMQ addresses of the old and new broker."""
    environment = unpack("0.3.0", tmp_path)
    options = {"brokers": 1, "environment": environment, "rocketmq": True}
    with ProcessCluster(tmp_path / "cluster", **options) as cluster:
        ports, port = [cluster.rocketmq_ports["broker-1"], free_port()], free_port()
        command = magnetar("broker", "--metadata", cluster.metadata_url, f"--port={port}")
        command += ["--id=new", f"--admin-port={free_port()}", f"--rocketmq-port={ports[1]}"]
        child = start("new", command, cluster.directory / "new.log", tree_environment())
        try:
            child.wait_until_ready(READY)
            yield f"magnetar://{LOOPBACK}:{port}", *(Address(LOOPBACK, one) for one in ports)
        finally:
            stop([child])


async def test_a_group_works_as_before_at_either_owner(brokers):
    url, old_address, new_address = brokers
    async with Client(url) as sdk, connected(old_address) as old, connected(new_address) as new:
        policies = {"rocketmq_group_order": "none", "rocketmq_group_start": "latest"}
        await new.receive("t", "first")
        await sdk.admin.policies.set(policies, namespace="public/default")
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
            with pytest.raises(Refused, match="upgrade"):
                await new.receive("t", "sql", sql="a CONTAINS 'x'")
