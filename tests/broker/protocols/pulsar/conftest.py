import pytest

from tests.broker.protocols.pulsar.cluster import new_topic, running_cluster


@pytest.fixture(scope="module")
def cluster():
    with running_cluster() as made:
        yield made


@pytest.fixture(scope="module")
def client(cluster):
    return cluster.pulsar_client()


@pytest.fixture(scope="module")
def sdk(cluster):
    return cluster.sdk_client()


@pytest.fixture
def topic():
    return new_topic()
