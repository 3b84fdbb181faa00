"""The lag, its pages and doctor in a cluster with a broker of the previous release."""

import pytest

from magnetar import Client
from server.local.ports import LOOPBACK, free_port
from tests.broker.protocols.http.console.world import Visitor
from tests.compatibility.mixed import new_broker, old_cluster
from tests.support.waiting import eventually

pytestmark = pytest.mark.slow


async def test_each_release_lists_the_backlogs_of_the_other(tmp_path):
    http_port = free_port()
    with old_cluster(tmp_path) as cluster:
        async with Client(cluster.service_url) as old:
            for topic in ("behind", "current"):
                await old.subscribe(topic, "s")
            await (await old.create_producer("behind")).send(b"")
            with new_broker(cluster, http_port=http_port) as url:
                async with (
                    Client(url) as new,
                    Visitor(f"http://{LOOPBACK}:{http_port}/console/") as visitor,
                ):
                    assert await listed(new) == [("behind", 1, True)]
                    await visitor.until("behind", "subscriptions")
                    page = await visitor.get("subscription", topic="behind", subscription="s")
                    assert (page.status, (await visitor.get("servers")).status) == (200, 200)
                    assert "not_checked" not in [one.code for one in await new.admin.diagnose()]

                    await new.admin.brokers.drain("broker-1")

                    await eventually(lambda: listed(old), [("behind", 1, True)])


async def listed(client: Client) -> list[tuple[str, int, bool]]:
    rows = (await client.admin.subscriptions.backlogs()).subscriptions
    return [(row.topic.rpartition("/")[2], row.backlog_messages, bool(row.lag)) for row in rows]
