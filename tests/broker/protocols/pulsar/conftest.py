import pytest

from tests.broker.access.guarded import KEY, SECRET, access
from tests.broker.protocols.pulsar.cluster import new_topic, running_cluster
from tests.certificates import Authority


@pytest.fixture(
    scope="module", params=["plain", pytest.param("secured", marks=pytest.mark.extended)]
)
def cluster(request, tmp_path_factory):
    """Two brokers. If they are secured, they require TLS and a token."""
    with pytest.MonkeyPatch.context() as patch:
        options = {}
        if request.param == "secured":
            patch.setenv("CLUSTER_KEY", SECRET)
            options = {
                "access": access(),
                "tls": Authority(tmp_path_factory.mktemp("tls")).issue("b"),
            }
        with running_cluster(**options) as made:
            if options:
                made.token, made.trust = KEY.sign({"sub": "root"}), options["tls"].trust_certs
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
