"""Only `python -m tests.interop.rabbitmq_clients` runs these tests: it downloads their programs."""

import os
from typing import NamedTuple
from urllib.parse import urlsplit

import pytest

from bench.peers.servers import rabbitmq
from server.local.ports import LOOPBACK
from server.local.process_cluster import ProcessCluster
from tests.interop.network import is_isolated

collect_ignore_glob = [] if is_isolated() else ["test_*.py"]

DEPLOYMENTS = os.environ.get("DEPLOYMENTS", "brokers").split(",")


@pytest.fixture(scope="session", params=DEPLOYMENTS)
def deployment(request) -> str:
    return request.param


@pytest.fixture(scope="session")
def brokers(deployment, tmp_path_factory):
    """Our cluster, or None if the deployment is RabbitMQ."""
    if deployment == "rabbitmq":
        yield None
        return
    with ProcessCluster(tmp_path_factory.mktemp(deployment), amqp=True) as cluster:
        yield cluster


def _with_login(url: str) -> str:
    return f"amqp://guest:guest@{urlsplit(url).netloc}"


@pytest.fixture(scope="session")
def urls(brokers, tmp_path_factory):
    """The URLs of two brokers, or twice that of RabbitMQ."""
    if brokers is None:
        with rabbitmq.running(tmp_path_factory.mktemp("rabbitmq")) as [system]:
            yield [_with_login(system.address)] * 2
        return
    yield [_with_login(brokers.amqp_url(name)) for name in brokers.broker_names]


class Managed(NamedTuple):
    http_url: str
    amqp_url: str


@pytest.fixture(scope="session")
def managed(brokers, tmp_path_factory):
    """The management API of one broker and the AMQP port of another, or both of RabbitMQ."""
    if brokers is None:
        with rabbitmq.single_node(tmp_path_factory.mktemp("managed")) as node:
            amqp_url = _with_login(f"amqp://{LOOPBACK}:{node.amqp_port}")
            yield Managed(f"http://{LOOPBACK}:{node.http_port}", amqp_url)
        return
    first, second = brokers.broker_names
    amqp_url = _with_login(brokers.amqp_url(second))
    yield Managed(f"http://{LOOPBACK}:{brokers.admin_ports[first]}", amqp_url)
