"""Repair restores the copies of real bookies that lose data, die or are decommissioned."""

import asyncio
import os
import shutil
import subprocess
from contextlib import asynccontextmanager

import pytest

from server.local.commands import magnetar, tree_environment
from server.local.process_cluster import ProcessCluster
from server.local.processes import stop
from tests.chaos.traffic import Traffic, read_log
from tests.support.waiting import eventually

pytestmark = [pytest.mark.slow, pytest.mark.timeout(240)]

TOPIC = "persistent://public/default/repaired"


@asynccontextmanager
async def publishing(ensemble, folder, bookies, *settings):
    options = ["--session-timeout-s", "4"]
    for setting in ("check_interval_s=0.3", "audit_interval_s=3", *settings):
        options += ["--set", f"repair.{setting}"]
    with ProcessCluster(
        folder,
        bookies=bookies,
        brokers=1,
        metadata_url=f"zk://{ensemble.hosts}/{folder.name}",
        bookie_options=options,
    ) as cluster:
        traffic = Traffic(cluster.service_url, TOPIC)
        running = asyncio.create_task(traffic.run())
        await traffic.until_confirmed(2_000)

        async def finish(*survivors):
            """All messages can be read from these bookies, by a broker that has none cached."""
            traffic.stop()
            await running
            await tool(cluster, "admin", "topics", "unload", TOPIC)
            await until_clean(cluster, "fsck")
            for name in set(cluster.bookie_names) - set(survivors):
                cluster.kill(name)
            traffic.check(await read_log(cluster.service_url, TOPIC))
            assert not traffic.failures

        try:
            yield cluster, finish
        finally:
            running.cancel()


async def tool(cluster, *arguments, check=True):
    where = {"MAGNETAR_METADATA": cluster.metadata_url, "MAGNETAR_SERVICE_URL": cluster.service_url}
    done = await asyncio.to_thread(
        subprocess.run,
        magnetar(*arguments),
        env={**os.environ, **tree_environment(), **where},
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        timeout=120,
    )
    print(*arguments, "->", done.stdout)
    assert not (check and done.returncode), done.stdout
    return done


async def until_clean(cluster, *command):
    async def succeeds() -> bool:
        return not (await tool(cluster, *command, check=False)).returncode

    await eventually(succeeds, timeout_s=90, pause_s=0.5)


def files_with(cluster, name, data):
    files = (cluster.directory / name / "log").glob("log-*")
    return [file for file in files if data in file.read_bytes()]


def holder(cluster):
    return next(name for name in cluster.bookie_names if files_with(cluster, name, b"traffic 100"))


async def test_a_wiped_bookie_refills_itself_and_leaves_limbo(ensemble, tmp_path):
    async with publishing(ensemble, tmp_path, 3) as (cluster, finish):
        cluster.kill("bookie-1")
        shutil.rmtree(tmp_path / "bookie-1")
        assert (await tool(cluster, "fsck", check=False)).returncode == 1

        await asyncio.to_thread(cluster.restart, "bookie-1", "--accept-loss")

        await until_clean(cluster, "cluster", "health")
        assert "its limbo has ended" in (tmp_path / "bookie-1.log").read_text()
        await finish("bookie-1")


async def test_a_flipped_byte_is_found_by_the_scrub_and_replaced(ensemble, tmp_path):
    async with publishing(ensemble, tmp_path, 3, "scrub_interval_s=2") as (cluster, finish):
        cluster.kill("bookie-1")  # empties its cache
        await asyncio.to_thread(cluster.restart, "bookie-1")
        file = min(files_with(cluster, "bookie-1", b"traffic 1000"))
        with file.open("r+b") as opened:
            opened.seek(file.read_bytes().index(b"traffic 1000"))
            opened.write(b"T")

        await finish("bookie-1")

        assert "replacing a damaged entry" in (tmp_path / "bookie-1.log").read_text()


async def test_the_copies_of_a_dead_bookie_move_to_a_spare(ensemble, tmp_path):
    async with publishing(ensemble, tmp_path, 4, "lost_after_s=1") as (cluster, finish):
        [spare] = [
            name for name in cluster.bookie_names if not files_with(cluster, name, b"traffic 100")
        ]

        cluster.kill(holder(cluster))

        await finish(spare)


async def test_a_running_bookie_is_decommissioned_under_load(ensemble, tmp_path):
    async with publishing(ensemble, tmp_path, 4) as (cluster, finish):
        leaving = holder(cluster)

        first = await tool(cluster, "cluster", "decommission", leaving)
        await asyncio.to_thread(stop, [cluster.children[leaving]])
        second = await tool(cluster, "cluster", "decommission", leaving)

        assert "0 problems" in first.stdout and "stop it" in first.stdout
        assert "is removed" in second.stdout
        await until_clean(cluster, "cluster", "health")
        await finish(min(set(cluster.bookie_names) - {leaving}))
