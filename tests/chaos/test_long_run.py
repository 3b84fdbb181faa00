"""The long run: all protocols, two tenants, transactions, compaction, offloading and backups.

`make soak` runs it. MINUTES sets its length, and SEED the faults.
"""

import logging
import os
import time
from collections import Counter
from contextlib import ExitStack
from pathlib import Path
from random import Random

import pytest

from bench.magnetar_rows import resident_mb
from magnetar import AuthenticationToken, sync
from server.local.process_cluster import ProcessCluster
from tests.broker.access.guarded import KEY, SECRET
from tests.chaos.long_run.faults import SPARED, Faults
from tests.chaos.long_run.tellers import Tellers
from tests.chaos.long_run.traffic import LIMIT_S, Traffic, until_no_problem
from tests.chaos.long_run.usage import Usage, descriptors, size_mb
from tests.chaos.long_run.values import Values
from tests.chaos.protocol_clients import ACCESS, ALL_PORTS, FAMILIES, TOPIC, Archive
from tests.chaos.workload.accounts import JOURNAL
from tests.chaos.zookeeper_ensemble import ZooKeeperEnsemble
from tests.server.commands import succeed

MINUTES = float(os.environ.get("MINUTES", "2"))
LEVELLING_MINUTES = 20
"""A shorter run does not get past the first cycles of retention and garbage collection."""
FAULT_INTERVAL_S, BACKUP_INTERVAL_S = 20, 300
TENANTS = ("shop", "fleet")
ROOT = KEY.sign({"sub": "root"})
OFFLOADING = {
    "max_ledger_age_ms": 20_000,
    "offload_threshold_bytes": 0,
    "offload_deletion_lag_ms": 0,
}
RETENTION = {"retention_minutes": 4}
# With these sizes, caches fill and files are replaced within minutes.
BOOKIE_SETTINGS = {"cache_bytes": 1 << 20, "internal.file_bytes": 2 << 20}
BROKER_SETTINGS = {"offload.cache_bytes": 4 << 20}

pytestmark = [pytest.mark.slow, pytest.mark.timeout(60 * MINUTES + 1_200)]


def options(settings: dict) -> list[str]:
    return [f"--set={name}={value}" for name, value in settings.items()]


class Run:
    def __init__(self, folder: Path, stack: ExitStack, random: Random) -> None:
        self.objects, self.backups = folder / "objects", folder / "backups"
        self.objects.mkdir()
        self.backups.mkdir()
        self.zookeeper = ZooKeeperEnsemble(folder / "zookeeper")
        self.zookeeper.start()
        stack.callback(self.zookeeper.stop)
        stores = f"--object-store={self.objects}", f"--backup-store={self.backups}"
        self.cluster = cluster = ProcessCluster(
            folder / "cluster",
            bookies=4,
            brokers=3,
            metadata_url=f"zk://{self.zookeeper.hosts}/a",
            environment={"CLUSTER_KEY": SECRET},
            bookie_options=options(BOOKIE_SETTINGS),
            broker_options=[*ACCESS, "--allow-open-metadata", *stores, *options(BROKER_SETTINGS)],
            **ALL_PORTS,
        )
        stack.enter_context(cluster)
        login = AuthenticationToken(ROOT)
        client = sync.Client(
            cluster.service_url, authentication=login, operation_timeout_seconds=LIMIT_S
        )
        self.admin = stack.enter_context(client).admin
        self.admin.policies.set(OFFLOADING, namespace="public/default")
        self.traffic = {tenant: self._start_tenant(tenant, stack) for tenant in TENANTS}
        self.values = [Values(client, f"{tenant}/live/values", stack) for tenant in TENANTS]
        self.tellers = Tellers(cluster.service_url, ROOT, folder, stack)
        self.workloads = [*self.traffic.values(), *self.values, self.tellers]
        self.topics = [f"{x}/live/{topic}" for x in TENANTS for topic in (TOPIC, "values")]
        topics = [*self.topics, JOURNAL]
        self.faults = Faults(cluster, self.zookeeper, self.admin, self.objects, topics, random).all
        self.faults["teller killed"] = lambda _: self.tellers.restart()

    def _start_tenant(self, tenant: str, stack: ExitStack) -> Traffic:
        admin, namespace = self.admin, f"{tenant}/live"
        admin.tenants.create(tenant)
        admin.namespaces.create(namespace, OFFLOADING)
        admin.topics.create(f"{namespace}/{TOPIC}")
        admin.policies.set(RETENTION, topic=f"{namespace}/{TOPIC}")
        roles = {f"{tenant}-writer": "produce", f"{tenant}-reader": "consume"}
        for role, action in roles.items():
            admin.permissions.grant(role, [action], namespace=namespace)
        tokens = [KEY.sign({"sub": role}) for role in roles]
        families = (*FAMILIES, Archive)
        return Traffic([one(self.cluster, stack, *tokens, namespace) for one in families], stack)

    def wait_for_progress(self) -> None:
        for one in self.workloads:
            one.wait_for_progress()

    def wait_for_backup(self) -> None:
        until_no_problem(lambda: (run := self.admin.backups.status().latest) and not run.has_ended)

    def back_up(self) -> None:
        self.wait_for_backup()
        succeed("backup", "--keep=2", "--url", self.cluster.service_url)

    def sample(self) -> dict[str, float]:
        cluster = self.cluster
        assert not [one.log_end() for one in cluster.children.values() if not one.alive]
        pids = {name: cluster.children[name].pid for name in SPARED}
        stored_bytes = sum(self.admin.topics.stats(one).storage_bytes for one in self.topics)
        return {
            **{f"memory of {name} in MB": resident_mb(pid) for name, pid in pids.items()},
            **{f"descriptors of {name}": descriptors(pid) for name, pid in pids.items()},
            "nodes in ZooKeeper": self.zookeeper.node_count(),
            "disk of the bookies in MB": size_mb(
                *(cluster.directory / name for name in cluster.bookie_names)
            ),
            "disk of the tenants' topics, in both tiers, in MB": round(stored_bytes / 1e6, 1),
        }

    def finish(self) -> None:
        for one in self.workloads:
            one.finish()
        for tenant, traffic in self.traffic.items():
            print(f"{tenant}: {traffic.summary()}")
            assert self.admin.topics.stats(f"{tenant}/live/{TOPIC}").offload.store_only_bytes
        print(f"compacted topics: written {[one.written for one in self.values]}")
        self.back_up()
        print(succeed("backup", "verify", self.backups))
        store = f"--object-store={self.objects}"
        print(succeed("fsck", "--metadata", self.cluster.metadata_url, "--repair", store, "--deep"))


def test_nothing_is_lost_and_nothing_grows_under_random_faults(tmp_path, caplog, monkeypatch):
    caplog.set_level(logging.CRITICAL, "pika")
    monkeypatch.setenv("MAGNETAR_TOKEN", ROOT)
    random = Random(seed := int(os.environ.get("SEED", "1")))
    with ExitStack() as stack:
        run, usage, counts, planned = Run(tmp_path, stack, random), Usage(), Counter(), []
        run.wait_for_progress()
        began_s = backed_up_s = time.monotonic()

        while counts.total() < 3 or time.monotonic() - began_s < 60 * MINUTES:
            next_s = time.monotonic() + FAULT_INTERVAL_S
            planned = planned or random.sample([*run.faults], len(run.faults))
            counts[fault := planned.pop()] += 1
            print(f"{time.monotonic() - began_s:5.0f} s: {fault}", end="; ", flush=True)
            run.wait_for_backup()
            with ExitStack() as repairs:
                run.faults[fault](repairs)
                run.wait_for_progress()
            if time.monotonic() - backed_up_s > BACKUP_INTERVAL_S:
                run.back_up()
                backed_up_s = time.monotonic()
            time.sleep(max(next_s - time.monotonic(), 0))
            usage.add(sample := run.sample())
            print(*sample.values(), flush=True)

        print(f"seed {seed}, {MINUTES:g} minutes, {counts.total()} faults: {dict(counts)}")
        for name, medians in usage.thirds().items():
            print(f"{name}, by thirds of the run: {medians}")
        run.finish()
        assert MINUTES < LEVELLING_MINUTES or not usage.growing()
