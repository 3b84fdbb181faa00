"""A cluster of an earlier release is upgraded under load, goes back, and is upgraded for good."""

from __future__ import annotations

import logging
import os
import re
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path
from random import Random
from urllib.request import urlopen

import pytest

import magnetar
from magnetar import AuthenticationToken, sync
from magnetar.errors import NotSupported
from server.local.commands import tree_environment
from server.local.ports import LOOPBACK
from server.local.process_cluster import ProcessCluster
from tests.broker.access.guarded import KEY, SECRET
from tests.chaos.long_run import older_client
from tests.chaos.long_run.tellers import Tellers
from tests.chaos.long_run.traffic import LIMIT_S, Traffic, until_no_problem
from tests.chaos.protocol_clients import ACCESS, ALL_PORTS, FAMILIES, TOPIC, Family, Sdk
from tests.releases import unpack
from tests.server.commands import succeed
from tests.server.metadata_login import LOGIN, login_file, login_variables
from tests.zookeeper_server import running_zookeeper

pytestmark = [pytest.mark.slow, pytest.mark.timeout(1_800)]

ROOT, *TOKENS = (KEY.sign({"sub": role}) for role in ("root", "writer", "reader"))
SHORT_WAIT = "import metadata.levels; metadata.levels.GONE_S = 15.0"
"""Shortens the ten minutes after which a cluster writes the new formats."""


class OlderSdk(Family):
    def open(self) -> None:
        self._writing = self._start("write", self.writer)
        self._reading = self._start("read", self.reader)

    def _start(self, role: str, token: str) -> subprocess.Popen:
        child = subprocess.Popen(
            [sys.executable, older_client.__file__, self.cluster.service_url, TOPIC, role],
            env={**os.environ, **self.cluster.environment, "MAGNETAR_TOKEN": token},
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
        )
        self.stack.enter_context(child)
        self.stack.callback(child.kill)
        assert child.stdout.readline() == b"\n"
        return child

    def _ask(self, child: subprocess.Popen, request: bytes) -> bytes:
        child.stdin.write(request + b"\n")
        child.stdin.flush()
        line = child.stdout.readline()
        assert line, "the older client has exited"
        return line.removesuffix(b"\n")

    def write(self, payload: bytes) -> None:
        self._ask(self._writing, payload)

    def read(self) -> list[bytes]:
        return [payload] if (payload := self._ask(self._reading, b"")) else []


def version_of(cluster: ProcessCluster, name: str) -> str:
    with urlopen(f"http://{LOOPBACK}:{cluster.admin_ports[name]}/", timeout=LIMIT_S) as page:
        return re.findall(r", version ([\w.]+)", page.read().decode())[0]


def with_short_wait(folder: Path) -> dict[str, str]:
    folder.mkdir()
    (folder / "sitecustomize.py").write_text(SHORT_WAIT)
    return {"PYTHONPATH": f"{folder}:{tree_environment()['PYTHONPATH']}"}


@pytest.mark.parametrize("release", ["0.6.0", "0.5.0", "0.4.0", "0.3.0", "0.2.0"])
def test_clients_continue_through_an_upgrade_and_the_way_back(
    tmp_path, caplog, monkeypatch, release
):
    caplog.set_level(logging.CRITICAL, "pika")
    monkeypatch.setenv("MAGNETAR_TOKEN", ROOT)
    random = Random(int(os.environ.get("SEED", "1")))
    older, has_protocols = unpack(release, tmp_path / "release"), release != "0.2.0"
    with ExitStack() as stack:
        zookeeper = stack.enter_context(running_zookeeper(tmp_path / "zookeeper", (LOGIN,)))
        cluster = ProcessCluster(
            tmp_path / "cluster",
            metadata_url=f"zk://{zookeeper.address}/a",
            environment={**older, **login_variables(tmp_path), "CLUSTER_KEY": SECRET},
            broker_options=ACCESS,
            **(ALL_PORTS if has_protocols else {}),
        )
        stack.enter_context(cluster)
        client = sync.Client(cluster.service_url, authentication=AuthenticationToken(ROOT))
        admin = stack.enter_context(client).admin
        admin.topics.create(TOPIC)
        admin.policies.set({"retention_minutes": -1}, topic=TOPIC)
        for role, action in (("writer", "produce"), ("reader", "consume")):
            admin.permissions.grant(role, [action], namespace="public/default")
        families = (OlderSdk, *(FAMILIES if has_protocols else [Sdk]))
        traffic = Traffic([one(cluster, stack, *TOKENS) for one in families], stack)
        workloads = [traffic]
        if has_protocols:
            workloads.append(Tellers(cluster.service_url, ROOT, tmp_path, stack))

        def wait_for_progress() -> None:
            for one in workloads:
                one.wait_for_progress()

        def replace_each(environment: dict[str, str], version: str) -> None:
            cluster.environment |= environment
            for name in random.sample([*cluster.children], len(cluster.children)):
                cluster.restart(name)
                assert version_of(cluster, name).startswith(version)  # 0.3.0 says 0.3.0.dev0
                wait_for_progress()

        def has_old_formats() -> bool:
            try:
                admin.policies.set({"compaction_min_lag_ms": 1}, topic=TOPIC)
            except NotSupported:
                return True
            return False

        wait_for_progress()
        replace_each(tree_environment(), magnetar.__version__)
        if release < "0.4.0":  # later ones have this policy; going back shows that the formats wait
            assert has_old_formats()
        replace_each(older, release)
        replace_each(with_short_wait(tmp_path / "site"), magnetar.__version__)
        until_no_problem(has_old_formats)
        for name in cluster.broker_names:  # each recovers the topics in the new formats
            cluster.kill(name)
            wait_for_progress()
            cluster.start_again(name)

        for one in workloads:
            one.finish()
        print(f"from {release}: {traffic.summary()}")
        reader, stored = client.create_reader(TOPIC, magnetar.InitialPosition.Earliest), []
        while reader.has_message_available():
            stored.append(reader.read_next().data)
        traffic.check_stored(stored)
        login = f"--metadata-credentials={login_file(tmp_path)}"
        print(succeed("fsck", "--metadata", cluster.metadata_url, login))
