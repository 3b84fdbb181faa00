"""The SDK of the previous release, from git, reads what other systems' clients have written."""

import json
import os
import subprocess
import sys
from pathlib import Path

import confluent_kafka
import pulsar
import pytest

from tests.broker.protocols.pulsar.cluster import BATCHED, new_topic, running_cluster
from tests.compatibility.mixed import PREVIOUS
from tests.releases import COMMITS, extract

pytestmark = pytest.mark.slow

PROGRAM = """
import json, sys
import magnetar, magnetar.sync
url, topic, count = sys.argv[1], sys.argv[2], int(sys.argv[3])
with magnetar.sync.Client(url) as client:
    consumer = client.subscribe(topic, "s", initial_position=magnetar.InitialPosition.Earliest)
    reader, found = client.create_reader(topic), []
    for take in (consumer.receive, reader.read_next):
        messages = [take(30_000) for _ in range(count)]
        found.append([[one.data.decode(), one.partition_key, one.properties] for one in messages])
print(json.dumps([magnetar.__version__, *found]))
"""


def read_with_old_sdk(folder: Path, cluster, topic: str, count: int) -> list:
    extract(COMMITS[PREVIOUS], folder, "client")
    url = f"magnetar://{cluster.nodes[0].address}"
    output = subprocess.check_output(
        [sys.executable, "-c", PROGRAM, url, topic, str(count)],
        env={**os.environ, "PYTHONPATH": str(folder / "client")},
        cwd=folder,
    )
    return json.loads(output)


def test_consumers_and_readers_get_every_compression_of_kafka(tmp_path):
    with running_cluster(kafka_port=0) as cluster:
        sent, settings = [], {"bootstrap.servers": str(cluster.nodes[0].kafka_address)}
        for compression in ("none", "gzip", "snappy", "lz4", "zstd"):
            producer = confluent_kafka.Producer(settings | {"compression.type": compression})
            for _ in range(3):
                sent.append([f"{len(sent)}" * 100, f"k{len(sent)}", {"é": compression}])
                producer.produce("t", *sent[-1][:2], headers=sent[-1][2])
            assert not producer.flush(30)

        found = read_with_old_sdk(tmp_path, cluster, "t-partition-0", len(sent))

    assert found == [PREVIOUS, sent, sent]


def test_consumers_and_readers_get_every_compression_of_pulsar(tmp_path):
    with running_cluster() as cluster:
        client, topic, sent = cluster.pulsar_client(), new_topic(), []
        for compression in pulsar.CompressionType.__members__.values():
            for options in ({}, BATCHED):
                producer = client.create_producer(topic, compression_type=compression, **options)
                for _ in range(3):
                    sent.append([f"{len(sent)}" * 100, f"k{len(sent)}", {"é": str(compression)}])
                    text, key, properties = sent[-1]
                    producer.send_async(text.encode(), None, properties, key)
                producer.flush()

        found = read_with_old_sdk(tmp_path, cluster, topic, len(sent))

    assert found == [PREVIOUS, sent, sent]
