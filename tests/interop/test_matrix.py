"""Each family of clients reads what each family wrote."""

import pytest

from tests.broker.protocols.pulsar.cluster import new_topic, running_cluster
from tests.interop.families import FAMILIES, Amqp, Kafka, Mqtt, Record, RocketMq

pytestmark = pytest.mark.extended

RECORDS = [
    Record(b"", "", {}, 0),
    Record(bytes(range(256)), "clé", {"größe": "大", "empty": ""}, 1),
    Record(b"large" * 60_000, "k", {}, 1_700_000_000_000),
    *(Record(b"%d" % n, f"k{n % 3}", {"n": str(n)}, n) for n in range(30)),
]


@pytest.fixture(scope="module")
def clients():
    with running_cluster(kafka_port=0, amqp_port=0, mqtt_port=0, rocketmq_port=0) as cluster:
        yield {family: family(cluster) for family in FAMILIES}


@pytest.mark.parametrize("reader", FAMILIES)
@pytest.mark.parametrize("writer", FAMILIES)
def test_payloads_keys_headers_times_and_order_are_kept(clients, writer, reader):
    topic, records = new_topic(), RECORDS
    if Kafka in (writer, reader) or reader is RocketMq:
        records = [one._replace(event_time_ms=one.event_time_ms or 1) for one in RECORDS]
    if Amqp in (writer, reader):
        records = [one._replace(event_time_ms=1000 * one.event_time_ms) for one in records]
        clients[Amqp].declare(topic)
    if Mqtt in (writer, reader):
        records = [one._replace(key=one.key or "k") for one in records]
        clients[Mqtt].subscribe(topic)
    if RocketMq in (writer, reader):  # its times end with the year 9999
        records = [one._replace(event_time_ms=min(one.event_time_ms, 10**14)) for one in records]

    clients[writer].write(topic, records)

    found = clients[reader].read(topic, len(records))
    if writer is RocketMq:
        found = [*map(RocketMq.without_own, found)]
    if reader is RocketMq:
        found, records = (sorted(some, key=lambda one: one.key) for some in (found, records))
    if Mqtt in (writer, reader):
        found, records = ([one[:3] for one in each] for each in (found, records))
    assert found == records
