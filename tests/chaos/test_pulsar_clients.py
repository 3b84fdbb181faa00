"""Pulsar's client loses and reorders nothing while servers are killed and drained."""

import time
from contextlib import ExitStack, suppress
from threading import Event, Thread

import pulsar
import pytest

from magnetar import sync
from magnetar.errors import MagnetarError
from server.local.process_cluster import ProcessCluster
from tests.broker.protocols.pulsar.cluster import SILENT
from tests.chaos.protocol_clients import PATIENCE_S
from tests.support.waiting import eventually_blocking
from tests.zookeeper_server import ZooKeeperServer

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]

TOPIC = "persistent://public/default/orders"


class Traffic:
    """A producer and a consumer of numbered messages, each in a thread."""

    def __init__(self, client: pulsar.Client, name: str | None) -> None:
        self.sent, self.results, self.received = 0, [], {}
        self.sending, self.receiving = Event(), Event()
        self._consumer = client.subscribe(TOPIC, "s")
        self._producer = client.create_producer(
            TOPIC, name, batching_enabled=True, send_timeout_millis=0, block_if_queue_full=True
        )

    def start(self, stack: ExitStack) -> None:
        for running, work in ((self.sending, self._send), (self.receiving, self._receive)):
            running.set()
            thread = Thread(target=work, daemon=True)
            thread.start()
            stack.callback(thread.join, 10)
            stack.callback(running.clear)

    def _send(self) -> None:
        while self.sending.is_set():
            self._producer.send_async(
                b"%d" % self.sent, lambda result, _: self.results.append(result)
            )
            self.sent += 1
            time.sleep(0.001)

    def _receive(self) -> None:
        while self.receiving.is_set():
            with suppress(pulsar.Timeout):
                message = self._consumer.receive(100)
                self.received[int(message.data())] = None
                self._consumer.acknowledge(message)

    def wait_for_progress(self) -> None:
        wanted = self.sent + 500
        eventually_blocking(
            lambda: len(self.received) > wanted,
            timeout_s=PATIENCE_S,
            pause_s=0.1,
            ignoring=(MagnetarError,),
        )


@pytest.mark.parametrize("name", [None, "named"])
def test_the_owner_and_a_bookie_are_killed_and_a_broker_is_drained(tmp_path, name):
    with ExitStack() as stack:
        zookeeper = ZooKeeperServer(tmp_path / "zookeeper")
        zookeeper.start()
        stack.callback(zookeeper.kill)
        options = {"metadata_url": f"zk://{zookeeper.address}/a", "bookies": 4, "pulsar": True}
        cluster = stack.enter_context(ProcessCluster(tmp_path / "cluster", **options))
        admin = stack.enter_context(sync.Client(cluster.service_url)).admin
        client = pulsar.Client(cluster.pulsar_url, logger=SILENT)
        stack.callback(client.shutdown)
        traffic = Traffic(client, name)
        admin.policies.set({"retention_minutes": -1}, topic=TOPIC)
        traffic.start(stack)
        traffic.wait_for_progress()

        owner = admin.topics.stats(TOPIC).owner
        cluster.kill(owner)
        cluster.kill("bookie-1")
        traffic.wait_for_progress()
        cluster.restart(owner)
        cluster.kill("bookie-2")
        cluster.restart("bookie-1")
        traffic.wait_for_progress()
        admin.brokers.drain(admin.topics.stats(TOPIC).owner)
        eventually_blocking(
            lambda: admin.topics.stats(TOPIC).owner == owner,
            timeout_s=PATIENCE_S,
            pause_s=0.1,
            ignoring=(MagnetarError,),
        )
        traffic.wait_for_progress()
        traffic.sending.clear()
        eventually_blocking(
            lambda: len(traffic.results) == len(traffic.received) == traffic.sent,
            timeout_s=PATIENCE_S,
            pause_s=0.1,
            ignoring=(MagnetarError,),
        )

        stored = admin.topics.stats(TOPIC).messages
        print(f"{traffic.sent} sent, {stored} stored")
        assert set(traffic.results) == {pulsar.Result.Ok}
        assert [*traffic.received] == [*range(traffic.sent)]
        assert name is None or stored == traffic.sent
