"""Each family of clients reads what each family wrote."""

from __future__ import annotations

import pytest

from tests.broker.protocols.pulsar.cluster import new_topic, running_cluster
from tests.interop.families import FAMILIES, Record

RECORDS = [
    Record(b"", "", {}, 0),
    Record(bytes(range(256)), "clé", {"größe": "大", "empty": ""}, 1),
    Record(b"large" * 60_000, "k", {}, 1_700_000_000_000),
    *(Record(b"%d" % n, f"k{n % 3}", {"n": str(n)}, n) for n in range(30)),
]


@pytest.fixture(scope="module")
def clients():
    with running_cluster() as cluster:
        yield {family: family(cluster) for family in FAMILIES}


@pytest.mark.parametrize("reader", FAMILIES)
@pytest.mark.parametrize("writer", FAMILIES)
def test_payloads_keys_headers_times_and_order_are_kept(clients, writer, reader):
    topic = new_topic()

    clients[writer].write(topic, RECORDS)

    assert clients[reader].read(topic, len(RECORDS)) == RECORDS
