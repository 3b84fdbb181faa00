"""Eclipse Paho for Java disconnects at a PINGRESP that is late, or that it has not asked for."""

from pathlib import Path

import pytest

from bench.peers.servers import run_tool
from magnetar.sync import Client
from server.local.process_cluster import ProcessCluster
from tests.interop.mqtt_clients.programs import paho_jars

KEEP_ALIVE_S = 2
SECONDS = 7
UNLIMITED = 1_000_000
PROGRAM = Path(__file__).with_name("PahoDevice.java")


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with ProcessCluster(tmp_path_factory.mktemp("paho"), brokers=1, mqtt=True) as started:
        yield started


@pytest.mark.parametrize("version", [4, 5])
@pytest.mark.parametrize(
    ("qos", "size_bytes", "max_messages", "rate_bytes"),
    [
        pytest.param(1, 200_000, UNLIMITED, 400_000, id="limited"),
        pytest.param(0, 100_000, 40, 400_000, id="limited-burst"),
        pytest.param(0, 20_000, UNLIMITED, None, id="full-speed"),
        pytest.param(2, 100, UNLIMITED, None, id="full-speed-qos-2"),
    ],
)
def test_a_publisher_stays_connected(cluster, version, qos, size_bytes, max_messages, rate_bytes):
    [port], topic = cluster.mqtt_ports.values(), f"paho-{version}-{qos}-{size_bytes}"
    with Client(cluster.service_url) as client:
        client.admin.policies.set({"publish_rate_bytes": rate_bytes}, namespace="public/default")
        login = f"tcp://127.0.0.1:{port}", f"public/default/{topic}/", version, KEEP_ALIVE_S
        arguments = map(str, (*login, qos, size_bytes, max_messages, SECONDS))

        published = int(run_tool(["java", "-cp", paho_jars(), str(PROGRAM), *arguments]))

        assert client.admin.topics.stats(topic).messages == published
