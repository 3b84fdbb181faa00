"""A cluster under load from all protocols is backed up, loses every disk, and is restored twice."""

import asyncio
import logging
import shutil
import time
from collections import defaultdict
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from pathlib import Path
from threading import Event
from types import SimpleNamespace

import pytest
from confluent_kafka import KafkaException

from magnetar import AuthenticationBasic, AuthenticationToken, sync
from metadata.topics import TopicRepository
from server.local.ports import LOOPBACK, free_port
from server.local.process_cluster import ProcessCluster
from server.security import Security
from tests.broker.access.guarded import KEY, SECRET
from tests.chaos import protocol_clients
from tests.chaos.protocol_clients import (
    ACCESS,
    ALL_PORTS,
    ERRORS,
    PROTOCOLS,
    TOPIC,
    Amqp,
    Kafka,
    Pulsar,
    RocketMq,
    Sdk,
)
from tests.server.commands import run, succeed
from tests.server.standalone import ENVIRONMENT, standalone
from tests.support.waiting import eventually_blocking
from tests.zookeeper_server import running_zookeeper

__all__ = ["standalone"]

WAIT_S = 90
pytestmark = [pytest.mark.slow, pytest.mark.timeout(900)]

ROOT, *TOKENS = (KEY.sign({"sub": role}) for role in ("root", "writer", "reader"))
POLICIES = {
    "retention_minutes": -1,
    "max_ledger_entries": 25,
    "offload_threshold_bytes": 0,
    "offload_deletion_lag_ms": 0,
}
PAUSE_S, STEP, DELAY_S = 0.3, 6, 30
LATER = "persistent://public/default/later"


class Mqtt(protocol_clients.Mqtt):
    """With QoS 2, a new client would lack the old one's half of the session."""

    def open(self) -> None:
        ports = [*self.cluster.mqtt_ports.values()]
        self._writing = self._device("writer", self.writer, ports)
        self._reading = self._device("reader", self.reader, ports)
        self._reading.subscribe("#", 1)


def recording(family):
    class Recording(family):
        def open(self) -> None:
            self.name, self.seen = family.__name__, set()
            super().open()

        def read(self) -> list[bytes]:
            self.seen.update(found := super().read())
            return found

    return Recording


def clients_of(cluster, stack: ExitStack) -> list:
    families = (Sdk, Pulsar, Kafka, Amqp, Mqtt, RocketMq)
    return [recording(one)(cluster, stack, *TOKENS) for one in families]


def read_until_all_have(clients: list, wanted: dict[str, set[bytes]]) -> None:
    def read(client) -> None:
        deadline_s = time.monotonic() + WAIT_S
        while missing := wanted[client.name] - client.seen:
            assert time.monotonic() < deadline_s, (client.name, sorted(missing))
            with suppress(*ERRORS):
                client.read()

    with ThreadPoolExecutor(len(clients)) as pool:
        assert [*pool.map(read, clients)]


@dataclass(frozen=True)
class Backup:
    store: Path
    acknowledged: set[bytes]
    """The messages that were acknowledged before the backup began."""
    consumed: dict[str, set[bytes]]
    """What each protocol's consumer had received when it stopped, shortly before."""


def back_up_under_load(cluster: ProcessCluster, store: Path, stack: ExitStack) -> Backup:
    root = sync.Client(cluster.service_url, authentication=AuthenticationToken(ROOT))
    admin = stack.enter_context(root).admin
    admin.topics.create(TOPIC)
    admin.policies.set(POLICIES, topic=TOPIC)
    admin.users.create("ann", "a long password", tenant="", groups=["reader"])
    for role, action in (("writer", "produce"), ("reader", "consume")):
        admin.permissions.grant(role, [action], namespace="public/default")
    root.subscribe(LATER, "s").close()
    clients, written, end = clients_of(cluster, stack), defaultdict(list), Event()

    def write(client) -> None:
        while not end.wait(PAUSE_S):
            client.write(payload := f"{client.name} {len(written[client.name])}".encode())
            written[client.name].append(payload)

    def more_written() -> set[bytes]:
        wanted = {one.name: len(written[one.name]) + STEP for one in clients}
        eventually_blocking(
            lambda: all(len(written[name]) >= count for name, count in wanted.items()),
            timeout_s=WAIT_S,
            pause_s=0.1,
        )
        return {payload for name in wanted for payload in written[name]}

    pool = stack.enter_context(ThreadPoolExecutor(len(clients)))
    stack.callback(end.set)
    writers = [pool.submit(write, one) for one in clients]
    first = more_written()
    read_until_all_have(clients, {one.name: first for one in clients})
    with suppress(KafkaException):  # it has just committed by itself
        next(x for x in clients if isinstance(x, Kafka))._consumer.commit(asynchronous=False)
    more_written()
    eventually_blocking(
        lambda: admin.topics.stats(TOPIC).offload.store_only_bytes, timeout_s=WAIT_S, pause_s=0.1
    )
    root.create_producer(LATER).send(b"delayed", deliver_at=int((time.time() + DELAY_S) * 1000))
    acknowledged = {payload for one in clients for payload in written[one.name]}
    print(succeed("backup", "--url", cluster.service_url))
    end.set()
    assert not any(one.result() for one in writers)
    return Backup(store, acknowledged, {one.name: {*one.seen} for one in clients})


def check(servers, backup: Backup) -> None:
    with ExitStack() as stack:
        login = AuthenticationBasic("ann", "a long password")
        ann = stack.enter_context(sync.Client(servers.service_url, authentication=login))
        consumer = ann.subscribe(LATER, "s")
        consumer.acknowledge(delayed := consumer.receive(1000 * WAIT_S))
        assert delayed.data == b"delayed"
        reader, stored = ann.create_reader(TOPIC), []
        while reader.has_message_available():
            stored.append(reader.read_next().data)
        assert backup.acknowledged <= {*stored}
        for name in backup.consumed:
            numbers = [int(one.split()[1]) for one in stored if one.split()[0] == name.encode()]
            assert numbers == [*range(len(numbers))]

        clients, new = clients_of(servers, stack), set()
        for one in clients:
            one.write(payload := f"{one.name} new".encode())
            new.add(payload)
        wanted = {name: {*stored, *new} - seen for name, seen in backup.consumed.items()}
        read_until_all_have(clients, wanted)
        for one in clients:
            assert len(wanted[one.name]) > len(new) and stored[0] not in one.seen, one.name
        print(
            f"{len(backup.acknowledged)} acknowledged before the backup, {len(stored)} restored;"
            f" consumed since: { ({one.name: len(one.seen) for one in clients}) }"
        )


async def has_delivered_delayed(metadata_url: str) -> bool:
    async with Security().session(metadata_url, None) as store:
        return bool((await TopicRepository(store).peek(LATER)).ledgers)


@pytest.fixture(scope="module")
def backup(tmp_path_factory) -> Iterator[Backup]:
    disks, store = map(tmp_path_factory.mktemp, ("disks", "backups"))
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("CLUSTER_KEY", SECRET)
        patch.setitem(ENVIRONMENT, "CLUSTER_KEY", SECRET)
        patch.setenv("MAGNETAR_TOKEN", ROOT)
        made = run_original(disks, store)
        shutil.rmtree(disks)
        yield made


@pytest.fixture(autouse=True)
def quiet_superuser(caplog, monkeypatch) -> None:
    monkeypatch.setenv("MAGNETAR_TOKEN", ROOT)
    caplog.set_level(logging.CRITICAL, "pika")


def run_original(disks: Path, store: Path) -> Backup:
    (disks / "objects").mkdir()
    with ExitStack() as stack:
        zookeeper = stack.enter_context(running_zookeeper(disks / "zookeeper"))
        options = [*ACCESS, f"--object-store={disks / 'objects'}", f"--backup-store={store}"]
        options.append("--allow-open-metadata")
        url = f"zk://{zookeeper.address}/original"
        cluster = ProcessCluster(disks, metadata_url=url, broker_options=options, **ALL_PORTS)
        return back_up_under_load(stack.enter_context(cluster), store, stack)


def test_consumers_of_every_protocol_continue_in_a_standalone(backup, standalone):
    print(succeed("restore", backup.store, "--data", standalone.data))
    ports = {name: free_port() for name in PROTOCOLS}
    standalone.start(*ACCESS, *(f"--{name}-port={port}" for name, port in ports.items()))
    servers = SimpleNamespace(
        service_url=standalone.url,
        pulsar_url=f"pulsar://{LOOPBACK}:{ports['pulsar']}",
        kafka_servers=f"{LOOPBACK}:{ports['kafka']}",
        **{f"{name}_ports": {"standalone": port} for name, port in ports.items()},
    )
    check(servers, backup)


def test_consumers_of_every_protocol_continue_in_a_smaller_cluster(backup, tmp_path):
    (tmp_path / "objects").mkdir()
    objects = f"--object-store={tmp_path / 'objects'}"
    with running_zookeeper(tmp_path / "zookeeper") as zookeeper:
        url = f"zk://{zookeeper.address}/restored"
        with ProcessCluster(
            tmp_path / "cluster",
            bookies=2,
            brokers=0,
            metadata_url=url,
            broker_options=[*ACCESS, "--allow-open-metadata", objects],
            **ALL_PORTS,
        ) as cluster:
            print(succeed("restore", backup.store, "--metadata", url, objects, "--lower-quorums"))
            print(succeed("fsck", "--metadata", url, objects))
            cluster.add_brokers(1)
            eventually_blocking(
                lambda: asyncio.run(has_delivered_delayed(url)), timeout_s=WAIT_S, pause_s=0.1
            )
            check(cluster, backup)
            doctor = ("doctor", "--url", cluster.service_url)
            # The Kafka consumer has just committed, and a partition learns of that a second later.
            eventually_blocking(
                lambda: "consumer group" not in run(*doctor)[1], timeout_s=WAIT_S, pause_s=0.1
            )
            print(succeed(*doctor))
