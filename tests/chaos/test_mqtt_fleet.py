"""A thousand connected devices go through a rolling restart, and then the owner is killed."""

import asyncio
import random
import time
from collections import defaultdict
from contextlib import ExitStack, suppress

import pytest

from broker.features.mqtt.events import Event
from magnetar import Client
from magnetar.runtime.network import Address
from server.local.ports import LOOPBACK
from server.local.process_cluster import ProcessCluster
from tests.broker.protocols.mqtt.raw import PERSISTENT, Raw, Will, connected
from tests.support.waiting import eventually
from tests.zookeeper_server import ZooKeeperServer

# All devices share this process. If it pauses while some reconnect, their wills become due.
pytestmark = [pytest.mark.slow, pytest.mark.alone, pytest.mark.timeout(900)]

DEVICES = 1_000
LOST_DEVICES = 10
"""Of the killed broker's devices, these do not return."""
MAX_PAUSE_S = 6.0
RECONNECT_TIMEOUT_S = 45
WAIT_S = 240


class Fleet:
    def __init__(self, cluster: ProcessCluster) -> None:
        self.addresses = {name: Address(LOOPBACK, x) for name, x in cluster.mqtt_ports.items()}
        self.stopped: set[str] = set()
        self.is_publishing = True
        self.needless_ends: list[str] = []
        self.disconnections = 0


class Device:
    """Publishes numbers, and subscribes to them. It goes to any broker when it loses one."""

    def __init__(self, fleet: Fleet, name: str, qos: int, options: dict) -> None:
        self.name, self.qos, self.broker, self.returns = name, qos, "", True
        self.acknowledged = 0
        self.history: list[str] = []
        self.received: dict[str, list[int]] = defaultdict(list)
        self.is_subscribed = self.is_publishing = False
        self._fleet, self._options, self._random = fleet, options, random.Random(name)
        self._topic = f"readings/{name}"
        self._unreleased: set[int] = set()
        self._is_released = False

    @property
    def filters(self) -> tuple[str, ...]:
        return (self._topic,)

    def note(self, event: str) -> None:
        self.history.append(f"{time.strftime('%X', time.gmtime())} {event}")

    async def run(self) -> None:
        fleet, will = self._fleet, Will(f"wills/{self.name}", b"0", qos=2)
        while self.returns:
            broker = self._random.choice([*fleet.addresses])
            problem = None
            try:
                address, options = fleet.addresses[broker], self._options
                async with connected(address, self.name, will=will, **options) as raw:
                    self.broker = broker
                    self.note(f"connected to {broker}")
                    await self._serve(raw)
            except (OSError, TimeoutError) as error:
                problem = error
                self.note(f"{broker}: {error!r}")
            if self.broker:
                fleet.disconnections += 1
                if broker not in fleet.stopped:
                    fleet.needless_ends.append(f"{self.name} at {broker}: {problem}")
            self.broker = ""
            await asyncio.sleep(self._random.uniform(0.0, 0.5))

    async def _serve(self, raw: Raw) -> None:
        assert raw.session_present or not (self._options and self.is_subscribed), self.name
        if not raw.session_present:
            self.received.clear()
            self._unreleased.clear()
        if not (raw.session_present and self.is_subscribed):
            await raw.subscribe(*self.filters, qos=2)
            self.is_subscribed = True
        if self.is_publishing:
            self._send(raw, duplicate=True)
        loop, next_s = asyncio.get_running_loop(), 0.0
        while True:
            self._handle(raw)
            if loop.time() >= next_s:
                next_s = loop.time() + self._random.uniform(0.0, MAX_PAUSE_S)
                if self.qos and self._fleet.is_publishing and not self.is_publishing:
                    self.is_publishing = True
                    self._send(raw)
            with suppress(TimeoutError):
                async with asyncio.timeout_at(next_s):
                    await raw.read()

    def _send(self, raw: Raw, duplicate: bool = False) -> None:
        if self._is_released:
            raw.send(Event.PUBREL, 1)
        else:
            payload = b"%d" % self.acknowledged
            raw.start_publishing(self._topic, payload, self.qos, packet_id=1, duplicate=duplicate)

    def _handle(self, raw: Raw) -> None:
        while raw.messages:
            one = raw.messages.popleft()
            if one.qos == 1 or one.packet_id not in self._unreleased:
                self.received[one.topic].append(int(one.payload))
                if one.topic.startswith("wills/"):
                    self.note(one.topic)
            if one.qos == 2:
                self._unreleased.add(one.packet_id)
            raw.send(Event.PUBACK if one.qos == 1 else Event.PUBREC, one.packet_id)
        while raw.responses:
            (kind, packet_id), reasons = raw.responses.popitem()
            if kind == Event.PUBREL:
                self._unreleased.discard(packet_id)
                raw.send(Event.PUBCOMP, packet_id)
                continue
            assert kind == Event.PUBCOMP or reasons == [0], (self.name, reasons)
            self.acknowledged += kind != Event.PUBCOMP
            self._is_released = self.is_publishing = kind == Event.PUBREC
            if self._is_released:
                self._send(raw)

    def check(self, numbers: list[int], first: int = 0) -> None:
        """Check what a subscriber got of this device's messages."""
        unique = numbers if self.qos == 2 else [*dict.fromkeys(numbers)]
        assert unique == [*range(first, self.acknowledged)], self.name


class Collector(Device):
    filters = ("readings/#", "wills/#")


async def run_until(condition, tasks: list[asyncio.Task]) -> None:
    def raise_failures() -> None:
        for task in tasks:
            if task.done():
                task.result()

    await eventually(condition, timeout_s=WAIT_S, pause_s=0.2, between=raise_failures)


@pytest.fixture
def cluster(tmp_path):
    with ExitStack() as stack:
        zookeeper = ZooKeeperServer(tmp_path / "zookeeper")
        zookeeper.start()
        stack.callback(zookeeper.kill)
        options = {"metadata_url": f"zk://{zookeeper.address}/a", "brokers": 3, "mqtt": True}
        yield stack.enter_context(ProcessCluster(tmp_path / "cluster", **options))


async def owner_of(cluster: ProcessCluster) -> str:
    async with Client(cluster.service_url) as client:
        return (await client.admin.topics.stats("mqtt")).owner


async def test_no_message_is_lost_and_only_lost_devices_have_their_wills_published(cluster):
    fleet = Fleet(cluster)
    collector = Collector(fleet, "collector", 0, PERSISTENT)
    kinds = ((2, PERSISTENT), (1, PERSISTENT), (1, {}))
    devices = [Device(fleet, f"device-{n}", *kinds[n % 3]) for n in range(DEVICES)]
    tasks = [asyncio.create_task(collector.run())]

    async def all_have_published() -> None:
        before = {one: one.acknowledged for one in devices if one.returns}
        await run_until(
            lambda: all(x.broker and x.acknowledged > n for x, n in before.items()), tasks
        )

    try:
        await run_until(lambda: collector.is_subscribed, tasks)
        tasks += [asyncio.create_task(one.run()) for one in devices]
        await all_have_published()
        for name in cluster.broker_names:
            fleet.stopped.add(name)
            await asyncio.to_thread(cluster.restart, name)
            fleet.stopped.remove(name)
            await all_have_published()
        in_restarts = fleet.disconnections
        owner = await owner_of(cluster)
        lost = [one for one in devices if one.broker == owner][:LOST_DEVICES]
        for one in lost:
            one.returns = False
        fleet.stopped.add(owner)
        cluster.kill(owner)
        await all_have_published()

        def wills() -> dict[str, list[int]]:
            return {x: got for x, got in collector.received.items() if x.startswith("wills/")}

        await asyncio.sleep(RECONNECT_TIMEOUT_S)  # any other will would be due too
        await run_until(lambda: len(wills()) >= len(lost), tasks)
        await all_have_published()
        fleet.is_publishing, staying = False, [one for one in devices if one.returns]
        await run_until(lambda: not any(one.is_publishing for one in staying), tasks)

        def has_all(reader: Device, one: Device) -> bool:
            return one.acknowledged - 1 in reader.received[f"readings/{one.name}"]

        await run_until(
            lambda: all(has_all(collector, x) and has_all(x, x) for x in staying), tasks
        )
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.wait(tasks)

    for one in staying:
        if times := [x for x in collector.history if x.endswith(f"wills/{one.name}")]:
            print(f"unexpected: {times} after {one.history}")
    assert not fleet.needless_ends
    assert wills() == {f"wills/{one.name}": [0] for one in lost}
    for number, one in enumerate(devices):
        collected, own = (x.received[f"readings/{one.name}"] for x in (collector, one))
        if one in lost:  # its last message may be stored without its acknowledgement
            assert {*range(one.acknowledged)} <= {*collected}
        else:
            one.check(collected)
            one.check(own, 0 if kinds[number % 3][1] else own[0])
    total = sum(one.acknowledged for one in devices)
    repeated = sum(len(x) - len({*x}) for x in collector.received.values())
    print(
        f"{total} messages acknowledged and received, {repeated} of QoS 1 repeated;"
        f" {in_restarts} disconnections in the restarts and {fleet.disconnections - in_restarts}"
        f" in the kill, all at the stopped broker; {len(wills())} wills, of {len(lost)} devices"
        " that did not return"
    )
