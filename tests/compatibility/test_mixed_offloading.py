"""Offloading beside real processes of release 0.3.0, and the commands after a real restore."""

from __future__ import annotations

import json
import shutil
import subprocess
from contextlib import ExitStack, contextmanager

import pytest

from magnetar import Client
from magnetar.errors import MagnetarError, NotSupported
from magnetar.runtime.clock import SystemClock
from metadata import paths
from metadata.open import open_store
from metadata.store import child_names
from server.local.commands import READY, magnetar, tree_environment
from server.local.ports import LOOPBACK, free_port
from server.local.process_cluster import ProcessCluster
from server.local.processes import start, stop
from serverlib.runtime.tcp import TcpNetwork
from tests.chaos.traffic import read_log
from tests.compatibility.mixed import NAMESPACE, join
from tests.releases import unpack
from tests.support.waiting import eventually

pytestmark = [pytest.mark.slow, pytest.mark.timeout(400)]
SENT = [b"message %d" % number for number in range(5)]
POLICIES = {
    "retention_minutes": -1,
    "max_ledger_entries": 2,
    "offload_threshold_bytes": 0,
    "offload_deletion_lag_ms": 0,
}
FAST = "--set=maintenance_interval_s=0.5"


@pytest.fixture(scope="module")
def older(tmp_path_factory):
    """The environment of a process of release 0.3.0."""
    tree = tmp_path_factory.mktemp("release")
    return unpack("0.3.0", tree)


@contextmanager
def server(log, *arguments, environment=None):
    port = free_port()
    command = magnetar(*arguments, f"--port={port}", f"--http-port={free_port()}", FAST)
    child = start(log.stem, command, log, {**tree_environment(), **(environment or {})})
    try:
        child.wait_until_ready(READY)
        yield f"magnetar://{LOOPBACK}:{port}"
    finally:
        stop([child])


def run(*arguments, environment=None):
    environment = {**tree_environment(), **(environment or {})}
    command = magnetar(*arguments)
    return subprocess.run(command, env=environment, capture_output=True, text=True, timeout=60)


async def send(client, topic):
    async with await client.create_producer(topic) as producer:
        for payload in SENT:
            await producer.send(payload)


async def offload(client, topic):
    await client.admin.topics.offload(topic)

    async def is_done():
        stats = await client.admin.topics.stats(topic)
        return stats.offload.store_only_bytes == stats.storage_bytes

    await eventually(is_done, timeout_s=90)


async def end_upgrade(metadata_url):
    """Skip the ten minutes in which an older broker may come back."""
    store = await open_store(metadata_url, network=TcpNetwork(), clock=SystemClock())
    try:
        await eventually(lambda: child_names(store, paths.BROKERS), [], timeout_s=90)
        await store.delete(paths.HELD_LEVEL)
    finally:
        await store.close()


def files(objects):
    return sorted(objects.glob("*/ledgers/*/*"))


async def test_an_older_broker_prevents_offloading_and_older_tools_do_no_harm(tmp_path, older):
    objects = tmp_path / "objects"
    objects.mkdir()
    with ProcessCluster(tmp_path / "cluster", brokers=1, environment=older) as cluster:
        metadata = f"--metadata={cluster.metadata_url}"
        store = f"--object-store={objects}"
        with server(tmp_path / "new.log", "broker", metadata, "--id=new", store) as url:
            async with Client(url) as client:
                await client.admin.policies.set(POLICIES, namespace=NAMESPACE)
                for number in range(3):
                    await send(client, f"t{number}")
                    with pytest.raises(NotSupported):
                        await client.admin.topics.offload(f"t{number}")
            assert not [*objects.iterdir()]
        cluster.kill("broker-1")
        await end_upgrade(cluster.metadata_url)
        with server(tmp_path / "new.log", "broker", metadata, "--id=new", store) as url:
            async with Client(url) as client:
                await offload(client, "t0")
        kept = files(objects)

        refused = run("fsck", metadata, "--discard-orphans", environment=older)
        assert refused.returncode and "upgrade this process" in refused.stderr
        scan = "--set=topic_scan_interval_s=1"
        log = tmp_path / "old.log"
        with server(log, "broker", metadata, "--id=old", scan, environment=older) as url:
            async with Client(url) as client:
                with pytest.raises(MagnetarError, match=r"has format 3.*upgrade this process"):
                    await client.admin.topics.stats("t0")
                with pytest.raises(MagnetarError, match="has format 3"):
                    await client.admin.topics.delete("t0", force=True)

            async def has_scanned():
                return "t0 was not checked" in log.read_text()

            await eventually(has_scanned, timeout_s=90)
        assert files(objects) == kept


@pytest.mark.parametrize("is_older", [True, False], ids=["0.3.0", "without a store"])
async def test_a_peer_that_cannot_offload_keeps_its_ledgers(tmp_path, older, is_older):
    objects, urls = tmp_path / "objects", {}
    with ExitStack() as stack:
        for name, more, environment in (
            ("old", (), older if is_older else None),
            ("new", (f"--object-store={objects}",), None),
        ):
            arguments = ("standalone", f"--data={tmp_path / name}", *more)
            log = tmp_path / f"{name}.log"
            urls[name] = stack.enter_context(server(log, *arguments, environment=environment))
        async with Client(urls["new"]) as new, Client(urls["old"]) as old:
            await new.admin.policies.set(POLICIES, namespace=NAMESPACE)
            await join({"new": new, "old": old}, urls, "new")
            await send(new, "t")
            await offload(new, "t")
            await new.admin.policies.set({"max_ledger_entries": 3}, namespace=NAMESPACE)

            async def has_arrived():
                policies = await old.admin.policies.get(namespace=NAMESPACE)
                return policies.get("max_ledger_entries") == 3 and (
                    (await old.admin.topics.stats("t")).messages == len(SENT)
                )

            await eventually(has_arrived, timeout_s=90)
            assert await read_log(urls["old"], "t") == SENT
            mine = await new.admin.policies.get(namespace=NAMESPACE)
            assert mine["offload_threshold_bytes"] == 0


async def test_a_copied_folder_finds_its_newer_objects_and_takes_them_over(tmp_path):
    objects, data, log = tmp_path / "objects", tmp_path / "data", tmp_path / "standalone.log"
    arguments = ("standalone", f"--data={data}", f"--object-store={objects}")
    with server(log, *arguments) as url:
        async with Client(url) as client:
            await client.admin.policies.set(POLICIES, namespace=NAMESPACE)
    shutil.copytree(data, tmp_path / "backup")
    with server(log, *arguments) as url:
        async with Client(url) as client:
            await send(client, "t")
            await offload(client, "t")
    shutil.rmtree(data)
    shutil.copytree(tmp_path / "backup", data)

    with server(log, *arguments, "--set=offload.sweep_interval_s=1") as url:

        def admin(*words):
            done = run("admin", "ledgers", *words, f"--url={url}")
            assert done.returncode == 0, done.stderr
            return done.stdout

        async def has_listed_the_store():
            return "admin ledgers take-over" in run("doctor", f"--url={url}").stdout

        await eventually(has_listed_the_store, timeout_s=90)
        assert "persistent://public/default/t" in admin("unclaimed")
        *first, last = (str(one["ledger_id"]) for one in json.loads(admin("unclaimed", "--json")))
        assert admin("adopt", *first, "--topic=found") == "found has 4 messages\n"
        admin("drop", last, "--yes")
        assert admin("take-over", "--yes") == "took over 3 objects\n"
        assert "take-over" not in run("doctor", f"--url={url}").stdout

        async def is_swept():
            return len(files(objects)) == 2

        await eventually(is_swept, timeout_s=90)
        assert await read_log(url, "found") == SENT[:4]
