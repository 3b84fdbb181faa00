"""All protocols write to one topic and read it, with access control on, while servers are killed.

MINUTES sets the length of the run, and SEED the faults.
"""

from __future__ import annotations

import logging
import os
import time
from collections import Counter
from contextlib import ExitStack
from random import Random
from threading import Event, Thread

import pytest

from bench.magnetar_rows import resident_mb
from demo.cluster import ProcessCluster
from magnetar import AuthenticationToken, sync
from tests.broker.access.guarded import KEY, SECRET
from tests.chaos.protocol_clients import ERRORS, FAMILIES, TOPIC, Kafka, Mqtt
from tests.chaos.zookeeper_ensemble import ZooKeeperEnsemble

MINUTES = float(os.environ.get("MINUTES", "1"))
LIMIT_S = 180
PAUSE_S = 0.2
PROGRESS = 10
FAULT_INTERVAL_S = 20
MAX_GROWTH = 1.15
"""Of the servers that are never killed, from the middle of the run to its end."""

pytestmark = [pytest.mark.slow, pytest.mark.timeout(60 * MINUTES + 900)]


def until(condition) -> None:
    deadline_s = time.monotonic() + LIMIT_S
    while problem := condition():
        assert time.monotonic() < deadline_s, problem
        time.sleep(0.2)


class Traffic:
    """Each family writes `NAME NUMBER` in one thread, and reads in another."""

    def __init__(self, families, stack: ExitStack) -> None:
        self.families = {type(one).__name__: one for one in families}
        self.written = dict.fromkeys(self.families, 0)
        self.retries = Counter()
        self.read = {reader: {writer: [] for writer in self.families} for reader in self.families}
        self._writes_end, reads_end = Event(), Event()
        self._writers = self._start(stack, self._write, self._writes_end)
        self._start(stack, self._read, reads_end)

    def _start(self, stack: ExitStack, work, end: Event) -> list[Thread]:
        threads = [Thread(target=work, args=(name, end), daemon=True) for name in self.families]
        for thread in threads:
            thread.start()
            stack.callback(thread.join, 10)
        stack.callback(end.set)
        return threads

    def _write(self, name: str, end: Event) -> None:
        while not end.wait(PAUSE_S):
            try:
                self.families[name].write(f"{name} {self.written[name]}".encode())
            except ERRORS:
                self.retries[name] += 1
            else:
                self.written[name] += 1

    def _read(self, name: str, end: Event) -> None:
        while not end.is_set():
            try:
                for writer, number in map(bytes.split, self.families[name].read()):
                    self.read[name][writer.decode()].append(int(number))
            except ERRORS:
                time.sleep(0.02)

    def wait_for(self, wanted: dict[str, int]) -> None:
        """Wait until each reader has all messages of each writer below a number."""
        until(
            lambda: [
                (reader, writer, min(missing))
                for reader, found in self.read.items()
                for writer in found
                if (missing := {*range(wanted[writer])}.difference(found[writer]))
            ]
        )

    def wait_for_progress(self) -> None:
        self.wait_for({name: count + PROGRESS for name, count in self.written.items()})

    def finish(self) -> None:
        self._writes_end.set()
        until(lambda: [one for one in self._writers if one.is_alive()])
        self.wait_for(self.written)

    def check(self) -> None:
        stored = Counter(self.families[Kafka.__name__].log.values())
        for writer, family in self.families.items():
            if family.stores_once:
                sent = (f"{writer} {n}".encode() for n in range(self.written[writer]))
                assert not {one: stored[one] for one in sent if stored[one] != 1}
                assert self.read[Mqtt.__name__][writer] == [*range(self.written[writer])]
            for reader in (name for name, one in self.families.items() if one.reads_in_order):
                first_seen = [*dict.fromkeys(self.read[reader][writer])]
                assert first_seen == sorted(first_seen), (reader, writer)


def test_every_protocol_reads_all_that_every_protocol_wrote(tmp_path, caplog):
    caplog.set_level(logging.CRITICAL, "pika")
    random = Random(seed := int(os.environ.get("SEED", "1")))
    with ExitStack() as stack:
        zookeeper = ZooKeeperEnsemble(tmp_path / "zookeeper")
        zookeeper.start()
        stack.callback(zookeeper.stop)
        cluster = ProcessCluster(
            tmp_path / "cluster",
            bookies=4,
            brokers=3,
            metadata_url=f"zk://{zookeeper.hosts}/a",
            environment={"CLUSTER_KEY": SECRET},
            broker_options=[
                "--access-control=enforce",
                "--token-key=env:CLUSTER_KEY",
                "--superuser=root",
            ],
            **dict.fromkeys(["pulsar", "kafka", "amqp", "mqtt", "rocketmq"], True),
        )
        stack.enter_context(cluster)
        root, *tokens = (KEY.sign({"sub": role}) for role in ("root", "writer", "reader"))
        client = sync.Client(cluster.service_url, authentication=AuthenticationToken(root))
        admin = stack.enter_context(client).admin
        admin.topics.create(TOPIC)
        for role, action in (("writer", "produce"), ("reader", "consume")):
            admin.permissions.grant(role, [action], namespace="public/default")
        traffic = Traffic([family(cluster, stack, *tokens) for family in FAMILIES], stack)
        traffic.wait_for_progress()
        spared_broker = next(
            x for x in cluster.broker_names if x != admin.topics.stats(TOPIC).owner
        )
        spared = {name: cluster.children[name].pid for name in (spared_broker, "bookie-1")}
        began_s, faults, memory = time.monotonic(), Counter(), []

        while len(memory) < 2 or time.monotonic() - began_s < 60 * MINUTES:
            next_s = time.monotonic() + FAULT_INTERVAL_S
            if admin.topics.stats(TOPIC).owner == spared_broker:
                admin.brokers.drain(spared_broker)
                admin.brokers.resume(spared_broker)
                faults["hand-off"] += 1
            owner = admin.topics.stats(TOPIC).owner
            other = next(one for one in cluster.broker_names if one not in (owner, spared_broker))
            bookie = random.choice(cluster.bookie_names[1:])
            choices = {
                "all three": [owner, bookie],
                "owner": [owner],
                "broker": [other],
                "bookie": [bookie],
            }
            fault = random.choice([*choices]) if memory else "all three"
            for name in (victims := [one for one in choices[fault] if one not in spared]):
                cluster.kill(name)
            if fault == "all three":
                zookeeper.kill(leader := zookeeper.named("leader"))
            traffic.wait_for_progress()
            if fault == "all three":
                zookeeper.restart(leader)
            cluster.start_again(*victims)
            time.sleep(max(next_s - time.monotonic(), 0))
            faults[fault] += 1
            memory.append({name: round(resident_mb(pid)) for name, pid in spared.items()})
        traffic.finish()

        middle, last = memory[len(memory) // 2], memory[-1]
        print(
            f"seed {seed}: {dict(faults)}; written {traffic.written}; retries"
            f" {dict(traffic.retries)}; MB {memory[0]}, {middle}, {last}"
        )
        traffic.check()
        assert all(last[name] <= MAX_GROWTH * middle[name] for name in spared)
