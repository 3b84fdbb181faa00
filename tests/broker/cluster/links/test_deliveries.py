"""The deliveries on a link to another broker."""

from broker.api.requests import Delivery
from broker.cluster.links.deliveries import Deliveries, decode_deliveries


def test_another_broker_gets_what_this_broker_would():
    entries = [Delivery(1, 2, b"entry", b"\1", 3, 4, b"\7"), Delivery(5, 6, b"next", b"", 0, 4)]
    deliveries = Deliveries(8, entries, [True, False], size_bytes=9)

    assert decode_deliveries(deliveries.encode()) == deliveries
