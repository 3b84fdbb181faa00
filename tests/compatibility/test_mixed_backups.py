"""Brokers of this tree and of the previous release take part in each other's backups."""

import pytest

from magnetar import Client
from tests.broker.service.restoring.support import back_up
from tests.compatibility.draining import serve_at
from tests.compatibility.mixed import new_broker, old_cluster

pytestmark = pytest.mark.slow


async def test_each_broker_backs_up_a_topic_of_the_other(tmp_path):
    (tmp_path / "store").mkdir()
    store = f"--backup-store={tmp_path / 'store'}"
    with (
        old_cluster(tmp_path, broker_options=(store,)) as cluster,
        new_broker(cluster, store) as new_url,
    ):
        for url, owner, other in [
            (new_url, "broker-1", "new"),
            (cluster.service_url, "new", "broker-1"),
        ]:
            async with Client(url) as client:
                await serve_at(client.admin, owner, other)
                await (await client.create_producer("t")).send(b"x")

                assert await back_up(client)
