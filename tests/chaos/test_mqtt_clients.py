"""Persistent sessions resume at another broker, whichever broker is killed."""

from contextlib import ExitStack, closing
from threading import Event, Thread

import pytest

from magnetar import sync
from server.local.process_cluster import ProcessCluster
from tests.chaos.mqtt_device import Device
from tests.support.waiting import eventually_blocking
from tests.zookeeper_server import ZooKeeperServer

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]

BURST = 10


@pytest.mark.parametrize("victim_owns", [True, False])
def test_nothing_is_lost_qos_2_is_not_repeated_and_wills_are_published(tmp_path, victim_owns):
    with ExitStack() as stack:
        zookeeper = ZooKeeperServer(tmp_path / "zookeeper")
        zookeeper.start()
        stack.callback(zookeeper.kill)
        options = {"metadata_url": f"zk://{zookeeper.address}/a", "brokers": 3, "mqtt": True}
        options["broker_options"] = ["--set", "mqtt.reconnect_timeout_s=10"]
        cluster = stack.enter_context(ProcessCluster(tmp_path / "cluster", **options))
        admin = stack.enter_context(sync.Client(cluster.service_url)).admin
        admin.topics.create("mqtt")
        owner = admin.topics.stats("mqtt").owner
        victim = next(one for one in cluster.broker_names if (one == owner) == victim_owns)
        ports = [cluster.mqtt_ports[one] for one in sorted(cluster.broker_names, key=victim.__ne__)]
        names = ("reader", "qos1", "qos2", "doomed")
        reader, *writers, doomed = (stack.enter_context(closing(Device(ports, x))) for x in names)
        reader.subscribe("#", 2)
        doomed.client.will_set("will", b"0", 2)
        doomed.until(lambda: doomed.sessions)
        sent, written, read = {1: 0, 2: 0}, Event(), Event()

        def write(device: Device, qos: int) -> None:
            while not written.is_set():
                payloads = [b"%d" % (sent[qos] + at) for at in range(BURST)]
                device.publish(f"qos{qos}", *payloads, qos=qos)
                sent[qos] += BURST

        def received(topic: str) -> list[int]:
            return [int(one.payload) for one in [*reader.messages] if one.topic == topic]

        threads = [
            Thread(target=write, args=one, daemon=True) for one in zip(writers, sent, strict=True)
        ]
        threads.append(Thread(target=reader.until, args=(read.is_set, 500), daemon=True))
        for thread in threads:
            thread.start()
            stack.callback(thread.join, 10)
        stack.callback(lambda: (written.set(), read.set()))
        eventually_blocking(lambda: min(sent.values()) > 300)

        cluster.kill(victim)

        wanted = max(sent.values()) + 300
        eventually_blocking(lambda: min(sent.values()) > wanted)
        written.set()
        eventually_blocking(lambda: not any(one.is_alive() for one in threads[:2]))
        eventually_blocking(lambda: all(sent[qos] - 1 in received(f"qos{qos}") for qos in sent))
        eventually_blocking(lambda: received("will"))  # after mqtt.reconnect_timeout_s

        print(f"sent {sent}; QoS 1 repeated {len(received('qos1')) - sent[1]}")
        assert [*dict.fromkeys(received("qos1"))] == [*range(sent[1])]
        assert received("qos2") == [*range(sent[2])]
        assert received("will") == [0]
        for device in (reader, *writers):
            first, *later = device.sessions
            assert first == (ports[0], False) and later
            assert all(port != ports[0] and is_present for port, is_present in later)
