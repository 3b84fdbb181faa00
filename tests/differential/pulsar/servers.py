"""Apache Pulsar with one broker and one bookie, and with transactions and topic policies."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from bench.peers.servers import pulsar
from magnetar.runtime.network import Address
from server.local.ports import LOOPBACK, free_port
from tests.differential.subject import Server

SETTINGS = {
    "clusterName": "standalone",
    "defaultNumberOfNamespaceBundles": 1,
    "managedLedgerDefaultEnsembleSize": 1,
    "managedLedgerDefaultWriteQuorum": 1,
    "managedLedgerDefaultAckQuorum": 1,
    "systemTopicEnabled": "true",
    "topicLevelPoliciesEnabled": "true",
    "transactionCoordinatorEnabled": "true",
    "forceDeleteNamespaceAllowed": "true",
    # With their defaults, these would make the results depend on the speed of the machine.
    "brokerDeleteInactiveTopicsEnabled": "false",
    "managedLedgerDefaultMarkDeleteRateLimit": 0,
    "delayedDeliveryTickTimeMillis": 10,
    "isDelayedDeliveryDeliverAtTimeStrict": "true",
}


@contextmanager
def running_pulsar(folder: Path) -> Iterator[Server]:
    folder.mkdir()
    port = free_port()
    http_port = free_port()
    with pulsar.running(
        folder,
        bookie_count=1,
        broker_settings=SETTINGS | {"brokerServicePort": port, "webServicePort": http_port},
        java_options=["-XX:TieredStopAtLevel=1"],
    ):
        address = Address(LOOPBACK, port)
        yield Server(address, user="", password="", is_reference=True, http_port=http_port)
