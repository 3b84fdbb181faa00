"""Replays the recorded findings on two brokers, and compares the results with Pulsar's."""

import shutil

import pytest

from tests.broker.protocols.pulsar.cluster import running_cluster
from tests.differential import recordings
from tests.differential.differences import accepted_in, differences, unlisted
from tests.differential.pulsar.subject import PULSAR
from tests.differential.subject import Server

pytestmark = [
    pytest.mark.slow,  # the first run downloads the Java client
    pytest.mark.timeout(900),
    pytest.mark.skipif(not shutil.which("mvn"), reason="Maven is not installed"),
]
PATHS = recordings.recordings_in(PULSAR.folder)


@pytest.fixture(scope="module")
def nodes():
    with running_cluster() as cluster:
        yield cluster.nodes


@pytest.mark.parametrize("path", PATHS, ids=lambda path: path.stem)
async def test_magnetar_responds_as_pulsar_did(path, nodes):
    steps, expected = recordings.read(path)
    server = Server(
        nodes[0].pulsar_address,
        user="",
        password="",
        http_port=nodes[1].admin_address.port,
        hints=expected,
    )

    found = differences(steps, expected, await PULSAR.run(server, steps))

    new = unlisted(found, accepted_in(PULSAR.folder))
    assert [f"step {difference.number + 1}: {difference}" for difference in new] == []
