"""The console with a peer cluster, and with a dead broker."""

import re
from pathlib import Path

import pytest

from broker.protocols.http.console.serving import PAGES
from tests.broker.protocols.http.console.world import Visitor, in_processes, namespace_of, tenant_of
from tests.broker.topic.replication.clusters import TOPIC, clusters

OF_OTHER_CLIENTS = ("group", "group-reset", "queue", "device", "connection", "user", "subject")
"""The pages about one thing that this cluster does not have."""


@pytest.mark.extended
async def test_the_lag_of_a_peer_is_shown_and_a_message_traced_to_it() -> None:
    async with (
        clusters("east", "west") as (east, west),
        Visitor(f"http://{east.node.admin_address}/console/") as visitor,
    ):
        await east.publish("a")
        await east.drained()
        await visitor.until("public/default/orders west 0 0 seconds connected", "replication")
        (sent,) = await east.client.admin.messages.last_ids(TOPIC)
        assert "Cluster west confirmed" in (await visitor.get("trace", topic=TOPIC, id=sent)).text

        await east.cut_off(west)
        await east.publish("b", "c")
        page = await visitor.until("orders west 2 ", "replication")
        assert "disconnected" in page.text and "is east, not west" in page.text


@pytest.mark.extended
async def test_a_dead_broker_shows_as_such_and_every_page_still_loads(tmp_path: Path) -> None:
    async with in_processes(tmp_path) as (world, cluster), world.visitor("root") as root:
        topic = await world.topic(partitions=8)
        await world.publish(topic, *"abcdefgh")
        await root.until("broker-2 up", "servers")
        cluster.kill("broker-2")

        page = await root.get("servers")
        assert re.search("broker-2 (down|not responding)", page.text), page.text
        names = {"tenant": tenant_of(topic), "namespace": namespace_of(topic), "topic": topic}
        for name in PAGES:
            page = await root.get(name, **names, subscription="billing")
            needs_owner = "topic" in PAGES[name].scope
            lacks_subject = name in OF_OTHER_CLIENTS and page.status in (400, 404)
            is_loaded = page.status == 200 or lacks_subject
            assert is_loaded or (needs_owner and "Not available" in page.text), name
        await root.until("broker-2 down", "servers")
        await root.until("Stored messages 8", "topic", topic=topic)
