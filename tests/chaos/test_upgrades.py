"""A cluster under load is upgraded: from the previous release live, from older ones by a stop."""

import logging
import os
import re
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from random import Random
from urllib.request import urlopen

import pytest

import magnetar
from magnetar import AuthenticationToken, sync
from metadata.levels import LEVEL, MINIMUM
from server.local.commands import tree_environment
from server.local.ports import LOOPBACK
from server.local.process_cluster import ProcessCluster
from server.local.processes import stop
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
PREVIOUS = "0.7.0"
SHORT_WAIT_S = 15.0
SHORT_WAIT = f"import metadata.levels; metadata.levels.GONE_S = {SHORT_WAIT_S}"
"""Shortens the ten minutes after which a cluster writes the new formats."""


def client_of(cluster: ProcessCluster, role: str, token: str) -> dict:
    """Return the arguments of `Popen` for a client with the SDK of the cluster's environment."""
    return {
        "args": [sys.executable, older_client.__file__, cluster.service_url, TOPIC, role],
        "env": {**os.environ, **cluster.environment, "MAGNETAR_TOKEN": token},
    }


class OlderSdk(Family):
    exit_error = AssertionError

    def open(self) -> None:
        self._writing = self._start("write", self.writer)
        self._reading = self._start("read", self.reader)

    def _start(self, role: str, token: str) -> subprocess.Popen:
        child = subprocess.Popen(
            **client_of(self.cluster, role, token),
            bufsize=0,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
        )
        self.stack.enter_context(child)
        self.stack.callback(child.kill)
        assert child.stdout.readline() == b"\n"
        return child

    def _ask(self, child: subprocess.Popen, request: bytes) -> bytes:
        child.stdin.write(request + b"\n")
        if not (line := child.stdout.readline()):
            raise self.exit_error("the older client has exited")
        return line.removesuffix(b"\n")

    def write(self, payload: bytes) -> None:
        self._ask(self._writing, payload)

    def read(self) -> list[bytes]:
        return [payload] if (payload := self._ask(self._reading, b"")) else []


class ReplacedSdk(OlderSdk):
    """Clients that are killed for the upgrade, and opened again with the new SDK."""

    stores_once = False
    exit_error = ConnectionError

    def kill(self) -> None:
        self._writing.kill()
        self._reading.kill()


def version_of(cluster: ProcessCluster, name: str) -> str:
    with urlopen(f"http://{LOOPBACK}:{cluster.admin_ports[name]}/", timeout=LIMIT_S) as page:
        return re.findall(r", version ([\w.]+)", page.read().decode())[0]


def with_short_wait(folder: Path) -> dict[str, str]:
    folder.mkdir()
    (folder / "sitecustomize.py").write_text(SHORT_WAIT)
    return {"PYTHONPATH": f"{folder}:{tree_environment()['PYTHONPATH']}"}


@pytest.fixture
def stack(caplog):
    caplog.set_level(logging.CRITICAL, "pika")
    with ExitStack() as made:
        yield made


def cluster_of(release: dict[str, str], folder: Path, stack: ExitStack, **more) -> ProcessCluster:
    zookeeper = stack.enter_context(running_zookeeper(folder / "zookeeper", (LOGIN,)))
    cluster = ProcessCluster(
        folder / "cluster",
        metadata_url=f"zk://{zookeeper.address}/a",
        environment={**release, **login_variables(folder), "CLUSTER_KEY": SECRET},
        broker_options=ACCESS,
        **more,
    )
    return stack.enter_context(cluster)


def superuser_of(cluster: ProcessCluster) -> sync.Client:
    return sync.Client(cluster.service_url, authentication=AuthenticationToken(ROOT))


def check_storage(cluster: ProcessCluster, traffic: Traffic, folder: Path) -> None:
    print(traffic.summary())
    with superuser_of(cluster) as client:
        reader, stored = client.create_reader(TOPIC, magnetar.InitialPosition.Earliest), []
        while reader.has_message_available():
            stored.append(reader.read_next().data)
    traffic.check_stored(stored)
    login = f"--metadata-credentials={login_file(folder)}"
    print(succeed("fsck", "--metadata", cluster.metadata_url, login))


def test_clients_continue_through_an_upgrade_and_the_way_back(tmp_path, stack, monkeypatch):
    monkeypatch.setenv("MAGNETAR_TOKEN", ROOT)
    random = Random(int(os.environ.get("SEED", "1")))
    older = unpack(PREVIOUS, tmp_path / "release")
    cluster = cluster_of(older, tmp_path, stack, **ALL_PORTS)
    subprocess.run(**client_of(cluster, "prepare", ROOT), check=True)
    traffic = Traffic([one(cluster, stack, *TOKENS) for one in (OlderSdk, *FAMILIES)], stack)
    workloads = [traffic, Tellers(cluster.service_url, ROOT, tmp_path, stack)]

    def wait_for_progress() -> None:
        for one in workloads:
            one.wait_for_progress()

    def replace_each(environment: dict[str, str], version: str) -> None:
        cluster.environment |= environment
        for name in random.sample([*cluster.children], len(cluster.children)):
            cluster.restart(name)
            assert version_of(cluster, name).startswith(version)
            wait_for_progress()

    wait_for_progress()
    replace_each(tree_environment(), magnetar.__version__)
    replace_each(older, PREVIOUS)
    replace_each(with_short_wait(tmp_path / "site"), magnetar.__version__)
    time.sleep(SHORT_WAIT_S if LEVEL > MINIMUM else 0)
    for name in cluster.broker_names:  # each recovers the topics in the new formats
        cluster.kill(name)
        wait_for_progress()
        cluster.start_again(name)

    for one in workloads:
        one.finish()
    check_storage(cluster, traffic, tmp_path)


@pytest.mark.parametrize(
    ("release", "ending"),
    [
        ("0.6.0", "stopped"),
        ("0.5.0", "killed"),
        ("0.4.0", "stopped"),
        ("0.3.0", "killed"),
        ("0.2.0", "stopped"),
    ],
)
def test_an_older_cluster_opens_whole_after_a_full_stop(tmp_path, stack, release, ending):
    ports = {} if release == "0.2.0" else ALL_PORTS
    cluster = cluster_of(unpack(release, tmp_path / "release"), tmp_path, stack, **ports)
    subprocess.run(**client_of(cluster, "prepare", ROOT), check=True)
    sdk = ReplacedSdk(cluster, stack, *TOKENS)
    others = [one(cluster, stack, *TOKENS) for one in FAMILIES if ports and one is not Sdk]
    traffic = Traffic([sdk, *others], stack)
    traffic.wait_for_progress()

    if ending == "killed":  # the registrations stay, so the new servers must wait for their end
        for name in cluster.children:
            cluster.kill(name)
    else:
        cluster.stop()
    sdk.kill()
    cluster.environment |= tree_environment()
    cluster.start_again(*cluster.children)
    sdk.open()

    assert {version_of(cluster, name) for name in cluster.children} == {magnetar.__version__}
    traffic.wait_for_progress()
    traffic.finish()
    check_storage(cluster, traffic, tmp_path)


def test_new_servers_wait_until_a_broker_that_is_too_old_has_stopped(tmp_path, stack):
    cluster = cluster_of(unpack("0.6.0", tmp_path / "release"), tmp_path, stack, bookies=1)
    replaced = ("bookie-1", "broker-1")
    stop(cluster.children[name] for name in replaced)
    cluster.environment |= tree_environment()

    starting = stack.enter_context(ThreadPoolExecutor()).submit(cluster.start_again, *replaced)

    warning = "are registered: broker broker-2; upgrade all servers to 0.7 first"
    for name in replaced:
        until_no_problem(lambda name=name: warning not in cluster.children[name].log_end())
    assert not starting.done()
    stop([cluster.children["broker-2"]])
    starting.result()
    assert {version_of(cluster, name) for name in replaced} == {magnetar.__version__}
