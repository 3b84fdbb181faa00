"""Offloading beside a site of the previous release, and the commands after a real restore."""

import json
import shutil
import subprocess

import pytest

from magnetar import Client
from server.local.commands import magnetar, tree_environment
from tests.chaos.traffic import read_log
from tests.compatibility.mixed import (
    NAMESPACE,
    join,
    server,
    site,
)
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


def run(*arguments):
    command = magnetar(*arguments)
    return subprocess.run(
        command, env=tree_environment(), capture_output=True, text=True, timeout=60
    )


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


def files(objects):
    return sorted(objects.glob("*/ledgers/*/*"))


async def test_a_peer_that_cannot_offload_keeps_its_ledgers(tmp_path):
    store = f"--object-store={tmp_path / 'objects'}"
    with site(tmp_path, "old", FAST) as old_url, site(tmp_path, "new", store, FAST) as new_url:
        urls = {"old": old_url, "new": new_url}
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
    arguments = ("standalone", f"--data={data}", f"--object-store={objects}", FAST)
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
