"""Disks that are slow, full, damaged or gone."""

import asyncio
import operator
import os
import re
from functools import partial
from pathlib import Path
from typing import Final

from server.process import EXIT_FATAL
from tests.chaos.cluster import Node
from tests.chaos.faults.signals import killed, restart
from tests.chaos.probes import until_ready
from tests.chaos.site import Site
from tests.chaos.waiting import LIMIT_S, require, require_eventually

SCRUB_AT_ONCE: Final = ("--set=repair.scrub_interval_s=2",)
FLIPS: Final = 10
_PAYLOAD: Final = re.compile(rb"\|[0-9a-f]{64}")


async def _until_repaired(site: Site, bookie: Node) -> None:
    await site.until_metric(bookie, "limbo", operator.not_)
    await site.until_clean("fsck")


async def wipe(site: Site) -> None:
    """A bookie loses its disk, refuses to start, and is refilled; then another one dies."""
    bookie = await site.busy_bookie()
    with site.fault("lost disk", bookie) as fault:
        async with killed(site, bookie, options=["--accept-loss"]):
            await bookie.wipe()
            await bookie.start()
            await require_eventually(f"{bookie.name} refuses to start", bookie.exit_status)
            if "--accept-loss" in await bookie.log():
                fault.proof = "it refused to start without --accept-loss"
        await _until_repaired(site, bookie)
        other = await site.busy_bookie()
    async with killed(site, other):
        await site.workload.progress()


async def slow_sync(site: Site) -> None:
    """All bookies take 200 ms for a sync, and one takes longer than writers wait."""
    slowest = await site.busy_bookie()
    with site.fault("slow fsync", *site.bookies) as fault:
        before_s = await site.metric(slowest, "commit_seconds_total")
        for bookie in site.bookies:
            bookie.syncs.delay(11 if bookie is slowest else 0.2)
        await site.workload.progress()
        await site.until_metric(slowest, "commit_seconds_total", lambda now: now > before_s + 10)
        fault.proof = f"{slowest.name} measured more than 10 s"
        for bookie in site.bookies:
            bookie.syncs.heal()


def _drop_unsynced(site: Site, bookie: Node) -> int:
    """Zero the end of each file's unsynced tail, and return the number of bytes lost."""
    lost_bytes = 0
    for file, synced in bookie.syncs.synced_sizes().items():
        if not file.exists():
            continue
        with file.open("r+b") as opened:
            opened.seek(synced)
            if unsynced := len(opened.read().rstrip(b"\0")):
                kept = site.random.choice([0, site.random.randrange(unsynced)])
                opened.seek(synced + kept)
                lost_bytes += opened.write(bytes(unsynced - kept))
    return lost_bytes


async def failing_sync(site: Site) -> None:
    """A sync fails with EIO and its data are lost; the bookie must exit."""
    bookie = await site.busy_bookie()
    with site.fault("failed fsync", bookie) as fault:
        bookie.syncs.fail()
        status = await require_eventually(f"{bookie.name} exits", bookie.exit_status)
        require(status == EXIT_FATAL, f"{bookie.name} exited with status {status}")
        if bookie.syncs.was_hit():
            fault.proof = f"exit status {status}; {_drop_unsynced(site, bookie)} bytes lost"
        await site.workload.progress()
        await bookie.start()
        await until_ready(bookie)


async def power_loss(site: Site) -> None:
    """All bookies and brokers lose power, and with it the writes that were not synced."""
    with site.fault("power loss", *site.bookies) as fault:
        for bookie in site.bookies:
            bookie.syncs.delay(LIMIT_S)
        await require_eventually(
            "syncs hang", lambda: sum(one.syncs.was_hit() for one in site.bookies) >= 2
        )
        await asyncio.sleep(0.5)  # a bookie that responds before its sync would do so now
        async with killed(site, *site.bookies, *site.brokers):
            if lost_bytes := sum(_drop_unsynced(site, bookie) for bookie in site.bookies):
                fault.proof = f"{lost_bytes} unsynced bytes lost"


async def full_disk(site: Site) -> None:
    """A bookie's disk fills up to the last byte, and is freed again."""
    bookie = await site.busy_bookie()
    with site.fault("full disk", bookie) as fault:
        async with bookie.full_disk():
            await site.until_metric(bookie, "read_only", bool)
            fault.proof = f"read-only with {await site.metric(bookie, 'free_bytes'):g} bytes free"
            await site.workload.progress()
        await site.until_metric(bookie, "read_only", operator.not_)


def _logs(bookie: Node) -> list[Path]:
    return sorted((bookie.data / "log").glob("log-*"))


def _flip(file: Path, offset: int) -> None:
    with file.open("r+b") as opened:
        [byte] = os.pread(opened.fileno(), 1, offset)
        os.pwrite(opened.fileno(), bytes([byte ^ 0xFF]), offset)


async def _flip_bytes(site: Site, bookie: Node) -> None:
    """Flip bytes, mostly inside messages, because a random offset often hits unused data."""
    with site.fault("flipped bytes", bookie) as fault:
        async with killed(site, bookie, options=SCRUB_AT_ONCE):
            messages = [
                (file, found.start())
                for file in _logs(bookie)
                for found in _PAYLOAD.finditer(file.read_bytes())
            ]
            for file, offset in site.random.sample(messages, min(FLIPS, len(messages))):
                _flip(file, offset)
            for files in (_logs(bookie), sorted((bookie.data / "index").glob("*.sst"))):
                if files := [file for file in files if file.stat().st_size]:
                    file = site.random.choice(files)
                    _flip(file, site.random.randrange(file.stat().st_size))
        fault.proof = await require_eventually(
            "it notices", partial(_logged, bookie, "damaged|limbo")
        )


async def _logged(bookie: Node, pattern: str) -> str:
    found = re.search(rf"[^:\n]*({pattern})[^:.\n]*", await bookie.log())
    return f'it logged "{found[0].strip()}"' if found else ""


async def damage(site: Site) -> None:
    """Bytes flip in a bookie's log and index; then its log is set back to an earlier length."""
    bookie = await site.busy_bookie()
    await _flip_bytes(site, bookie)
    await _until_repaired(site, bookie)
    with site.fault("truncated log", bookie) as fault:
        await bookie.terminate()
        file = _logs(bookie)[-1]
        os.truncate(file, site.random.randrange(file.stat().st_size // 2))
        await bookie.start()
        await until_ready(bookie)
        fault.proof = await _logged(bookie, "restored to an earlier state|limbo")
    await _until_repaired(site, bookie)


async def damage_and_kill(site: Site) -> None:
    """While one bookie is dead, bytes flip on another, and the owner is killed."""
    async with killed(site, await site.busy_bookie()):
        bookie = await site.busy_bookie()
        await _flip_bytes(site, bookie)
        async with killed(site, await site.owner()):
            await asyncio.sleep(2)
    await _until_repaired(site, bookie)
    await restart(site, bookie)  # with the usual pause between scrubs
