"""Replays the recorded steps on two brokers, and compares the results with Mosquitto's."""

import pytest

from broker.settings import MqttLimits
from tests.broker.protocols.pulsar.cluster import running_cluster
from tests.differential import recordings
from tests.differential.differences import accepted_in, differences, unlisted
from tests.differential.mosquitto.subject import MOSQUITTO, QUEUED_PER_SESSION
from tests.differential.subject import Server

PATHS = recordings.recordings_in(MOSQUITTO.folder)


@pytest.fixture(scope="module")
def nodes():
    limits = MqttLimits(queued_per_session=QUEUED_PER_SESSION)
    with running_cluster(mqtt_port=0, mqtt=limits) as cluster:
        yield cluster.nodes


@pytest.mark.parametrize("path", PATHS, ids=lambda one: one.stem)
async def test_magnetar_responds_as_mosquitto_did(path, nodes):
    steps, expected = recordings.read(path)
    http_port = nodes[1].admin_address.port
    server = Server(nodes[0].mqtt_address, "guest", "guest", http_port=http_port, hints=expected)

    seen = await MOSQUITTO.run(server, steps)

    new = unlisted(differences(steps, expected, seen), accepted_in(MOSQUITTO.folder))
    assert [f"step {one.number + 1}: {one}" for one in new] == []
    assert None not in seen, "an accepted difference has ended the comparison"
