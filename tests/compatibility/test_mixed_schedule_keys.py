"""A broker of 0.6.0 would store a named message without replacing the old one."""

from __future__ import annotations

import pytest

from magnetar.errors import NotSupported
from magnetar.sync import Client
from server.local.process_cluster import ProcessCluster
from tests.compatibility.mixed import PREVIOUS
from tests.releases import unpack

pytestmark = pytest.mark.slow


def test_an_old_broker_gets_no_names(tmp_path):
    environment = unpack(PREVIOUS, tmp_path)
    with (
        ProcessCluster(tmp_path / "c", brokers=1, environment=environment) as cluster,
        Client(cluster.service_url) as client,
    ):
        producer = client.create_producer("t")
        with pytest.raises(NotSupported, match="too old to replace"):
            producer.send(b"", deliver_after=3_600, schedule_key="a")
        with pytest.raises(NotSupported):
            producer.cancel(schedule_key="a")

        assert client.admin.schedule.count("t") == 0
