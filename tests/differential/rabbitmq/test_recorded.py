"""Replays the recorded findings on two brokers, and compares the results with RabbitMQ's."""

import asyncio

import pytest

from tests.broker.protocols.pulsar.cluster import running_cluster
from tests.differential import recordings
from tests.differential.differences import accepted_in, differences, unlisted
from tests.differential.rabbitmq.subject import RABBITMQ
from tests.differential.subject import Server

PATHS = recordings.recordings_in(RABBITMQ.folder)


@pytest.fixture(scope="module")
def nodes():
    with running_cluster(amqp_port=0) as cluster:
        yield cluster.nodes


@pytest.mark.parametrize("path", PATHS, ids=lambda one: one.stem)
async def test_magnetar_responds_as_rabbitmq_did(path, nodes):
    steps, expected = recordings.read(path)
    server = Server(
        nodes[0].amqp_address,
        "guest",
        "guest",
        let_pass=lambda _duration_s: asyncio.sleep(0),  # the hints wait for the timers
        http_port=nodes[1].admin_address.port,
        hints=expected,
    )

    found = differences(steps, expected, await RABBITMQ.run(server, steps))

    new = unlisted(found, accepted_in(RABBITMQ.folder))
    assert [f"step {one.number + 1}: {one}" for one in new] == []
