"""What happens to the old cluster while its active topics are in use."""

import asyncio
import shutil
import statistics
import time
from collections.abc import Coroutine
from typing import Any, Final

from bench.old_cluster.servers import Servers
from bench.old_cluster.traffic import Traffic
from bench.percentiles import Figures
from magnetar import Client

ROUND_INTERVAL_S: Final = 15.0
IDLE_S: Final = 30


async def _during(traffic: Traffic, work: Coroutine[Any, Any, object]) -> Figures:
    began_s = time.monotonic()
    rounds_s = []
    async with asyncio.TaskGroup() as group:
        task = group.create_task(work)
        while not task.done():
            rounds_s.append(await traffic.round())
            await asyncio.wait([task], timeout=ROUND_INTERVAL_S)
    done_s = round(time.monotonic() - began_s, 1)
    return {"done_s": done_s, "longest_round_s": max(*rounds_s, await traffic.round())}


async def idle(servers: Servers, traffic: Traffic) -> Figures:
    await asyncio.sleep(IDLE_S)
    return {"round_s": await traffic.round()}


async def kill_broker(servers: Servers, traffic: Traffic) -> Figures:
    victim = servers.cluster.broker_names[0]
    await traffic.age((await servers.report_of(victim))["until_snapshot"])
    loaded = (await servers.report_of(victim))["until_snapshot"]
    left = [records for topic, records in loaded.items() if topic in traffic.topics]
    servers.cluster.kill(victim)
    pause_s = await traffic.round()
    await asyncio.to_thread(servers.cluster.start_again, victim)
    return {
        "pause_s": pause_s,
        "topics": len(left),
        "records_until_snapshot": statistics.median(left),
    }


async def restart_bookie(servers: Servers, traffic: Traffic) -> Figures:
    return await _during(traffic, asyncio.to_thread(servers.cluster.restart, "bookie-1"))


async def lose_bookie(servers: Servers, traffic: Traffic) -> Figures:
    """Delete a bookie with its disk, and wait until the others have all its ledgers."""
    lost = servers.cluster.bookie_names[-1]
    servers.cluster.kill(lost)
    del servers.cluster.children[lost]
    shutil.rmtree(servers.cluster.directory / lost)
    return await _during(traffic, servers.tool("cluster", "decommission", lost))


async def restart_all(servers: Servers, traffic: Traffic) -> Figures:
    await asyncio.gather(*(topic.publish() for topic in traffic.topics.values()))
    servers.kill_all()
    began_s = time.monotonic()
    await asyncio.to_thread(servers.zookeeper.start)
    await asyncio.to_thread(servers.cluster.start_again, *servers.cluster.children)
    ready_s = round(time.monotonic() - began_s, 1)
    for broker in servers.cluster.broker_names:
        await servers.report_of(broker)  # starts the probe
    return {"ready_s": ready_s, "then_pause_s": await traffic.round()}


async def backup(servers: Servers, traffic: Traffic) -> Figures:
    async def take() -> None:
        async with Client(servers.cluster.service_url) as client:
            run = await client.admin.backups.start(full=True, keep=1)
            while not run.has_ended:
                await asyncio.sleep(2)
                run = (await client.admin.backups.status()).latest or run
        if run.state != "complete" or run.lost_ledgers:
            raise RuntimeError(f"the backup is not complete: {run}")

    return await _during(traffic, take())


PHASES: Final = {
    phase.__name__.replace("_", "-"): phase
    for phase in (idle, kill_broker, restart_bookie, lose_bookie, restart_all, backup)
}
