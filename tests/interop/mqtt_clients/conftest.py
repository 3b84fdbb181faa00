"""Only `python -m tests.interop.mqtt_clients` runs these tests: it downloads their programs."""

import os
from contextlib import ExitStack

import pytest

from bench.peers.servers import mosquitto, start_server, wait_for_port
from server.local.process_cluster import ProcessCluster
from tests.interop.network import is_isolated

collect_ignore_glob = [] if is_isolated() else ["test_*.py"]

DEPLOYMENTS = os.environ.get("DEPLOYMENTS", "brokers").split(",")
FIXED_PORT = 1883
"""The port that the clients' own tests use."""


@pytest.fixture(scope="session", params=DEPLOYMENTS)
def deployment(request) -> str:
    return request.param


@pytest.fixture(scope="session")
def ports(deployment, tmp_path_factory):
    """The ports of two brokers, or twice that of Mosquitto. `FIXED_PORT` leads to the first."""
    folder = tmp_path_factory.mktemp(deployment)
    with ExitStack() as stack:
        if deployment == "mosquitto":
            stack.enter_context(mosquitto.running(folder, FIXED_PORT))
            yield [FIXED_PORT] * 2
            return
        found = [*stack.enter_context(ProcessCluster(folder, mqtt=True)).mqtt_ports.values()]
        ends = (
            f"TCP-LISTEN:{FIXED_PORT},fork,reuseaddr,nodelay",
            f"TCP:127.0.0.1:{found[0]},nodelay",
        )
        wait_for_port(start_server(stack, folder / "socat.log", ["socat", *ends]), FIXED_PORT)
        yield found
