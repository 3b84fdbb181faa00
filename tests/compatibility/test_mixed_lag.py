"""The lag, its pages and doctor in a cluster with a real broker of release 0.5.0."""

from __future__ import annotations

import pytest

from magnetar import Client
from server.local.commands import READY, magnetar, tree_environment
from server.local.ports import LOOPBACK, free_port
from server.local.process_cluster import ProcessCluster
from server.local.processes import start, stop
from tests.broker.protocols.http.console.world import Visitor
from tests.releases import unpack
from tests.support.waiting import eventually

pytestmark = pytest.mark.slow


async def test_each_release_lists_the_backlogs_of_the_other(tmp_path):
    environment = unpack("0.5.0", tmp_path / "release")
    with ProcessCluster(tmp_path / "cluster", brokers=1, environment=environment) as cluster:
        async with Client(cluster.service_url) as old:
            for topic in ("behind", "current"):
                await old.subscribe(topic, "s")
            await (await old.create_producer("behind")).send(b"")
            port, admin_port = free_port(), free_port()
            command = magnetar("broker", "--metadata", cluster.metadata_url, f"--port={port}")
            command += [f"--admin-port={admin_port}"]
            child = start("new", command, tmp_path / "new.log", tree_environment())
            try:
                child.wait_until_ready(READY)
                async with (
                    Client(f"magnetar://{LOOPBACK}:{port}") as new,
                    Visitor(f"http://{LOOPBACK}:{admin_port}/console/") as visitor,
                ):
                    assert await listed(new) == [("behind", 1, False)]
                    await visitor.until("reports no groups and rates", "subscriptions")
                    await visitor.until(
                        "acknowledged –", "subscription", topic="behind", subscription="s"
                    )
                    assert (await visitor.get("servers")).status == 200
                    await new.admin.diagnose("behind")

                    await new.admin.brokers.drain(cluster.broker_names[0])

                    await eventually(lambda: listed(new), [("behind", 1, True)])
                    assert await listed(old) == [("behind", 1, False)]
            finally:
                stop([child])


async def listed(client: Client) -> list[tuple[str, int, bool]]:
    rows = (await client.admin.subscriptions.backlogs()).subscriptions
    return [(row.topic.rpartition("/")[2], row.backlog_messages, bool(row.lag)) for row in rows]
