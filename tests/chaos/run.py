"""One run: start the clusters and their workloads, play scenarios, drain, and check."""

import asyncio
import json
import time
import traceback
from collections.abc import Iterator, Sequence
from contextlib import AsyncExitStack
from dataclasses import dataclass, field, replace
from pathlib import Path
from random import Random
from typing import Final

from server.local.commands import ROOT
from tests.chaos.cluster import Form, Layout
from tests.chaos.faults.clock import WRONG_CLOCK
from tests.chaos.scenarios import Scenario
from tests.chaos.site import Fault, Site
from tests.chaos.waiting import Failure, FaultMissed
from tests.chaos.workload.checkers import Check, check
from tests.chaos.workload.history import Event, Kind
from tests.chaos.workload.replication import REPLICATED, is_replicated, owed
from tests.chaos.workload.transfers import Transfers

ATTEMPTS: Final = 3
SCENARIO_LIMIT_S: Final = 600.0
ROUND_MINUTES: Final = 10
"""A random run plays every scenario once per this many minutes, even if it then runs over."""
FAULT_EVERY_S: Final = 15.0
AVAILABLE_SHARE: Final = 0.6


@dataclass(frozen=True, slots=True)
class Plan:
    """The scenarios of a run.

    With `minutes` they repeat in random order, otherwise each runs once.
    """

    scenarios: Sequence[Scenario]
    layout: Layout
    seed: int
    minutes: float
    rate: float

    def sequence(self) -> Iterator[Scenario]:
        if not self.minutes:
            yield from self.scenarios
            return
        random, end_s = Random(self.seed), time.monotonic() + 60 * self.minutes
        owed = self.minutes // ROUND_MINUTES * len(self.scenarios)
        deck: list[Scenario] = []
        while owed > 0 or time.monotonic() < end_s:
            deck = deck or random.sample(self.scenarios, len(self.scenarios))
            owed -= 1
            yield deck.pop()


@dataclass(slots=True)
class Played:
    scenario: Scenario
    site: str
    start_s: float
    end_s: float = 0.0
    outcome: str = "FAILED"
    faults: list[Fault] = field(default_factory=list)


@dataclass(slots=True)
class Result:
    start_s: float = 0.0
    end_s: float = 0.0
    played: list[Played] = field(default_factory=list)
    events: list[Event] = field(default_factory=list)
    checks: list[Check] = field(default_factory=list)

    @property
    def passed(self) -> bool:
        return not any(one.violations for one in self.checks)

    @property
    def faults(self) -> list[Fault]:
        return [fault for played in self.played for fault in played.faults if fault.proof]

    @property
    def seconds(self) -> int:
        return max(1, int(self.end_s - self.start_s))

    @property
    def available_share(self) -> float:
        """The share of seconds in which a message was confirmed."""
        busy = {
            (event.at_s - self.start_s) // 1
            for event in self.events
            if event.kind is Kind.CONFIRMED
        }
        return len(busy.intersection(range(self.seconds))) / self.seconds


async def run(form: Form, plan: Plan, folder: Path) -> Result:
    """Play the plan. It stops at the first failed scenario, so that the logs end near the cause."""
    result, sites, failures = Result(), [], []
    async with AsyncExitStack() as stack:
        try:
            for cluster in await stack.enter_async_context(form.clusters(plan.layout, folder)):
                sites.append(Site(cluster, folder / cluster.name, Random(plan.seed), plan.rate))
                stack.callback(sites[-1].workload.close)
            for site in sites:
                site.peers = [other for other in sites if other is not site]
                site.workload.timeout_s += max(one.outage_s for one in plan.scenarios)
                site.transfers = Transfers(
                    site.url(), site.cluster.token, site.folder, site.workload.timeout_s
                )
                stack.callback(site.transfers.close)
                await _prepare(site, plan.layout)
            await _start_workloads(sites)
            result.start_s = time.monotonic()
            for number, scenario in enumerate(plan.sequence()):
                random = Random(f"{plan.seed} {number}")
                site = random.choice(sites)
                site.random = random
                await _play(scenario, site, result)
            await _drain(sites)
            for site in sites:
                await _check_site(site, result)
        except Failure as failure:
            failures.append(str(failure))
        except Exception:
            failures.append(traceback.format_exc())
        result.events = [event for site in sites for event in site.workload.history.events()]
    result.checks.append(
        Check("recovery", "The faults took effect, and the cluster recovered from each.", failures)
    )
    if plan.minutes >= ROUND_MINUTES and not failures:
        result.checks += _intensity(result)
    return result


async def _prepare(site: Site, layout: Layout) -> None:
    trees = {site.cluster.name: ROOT}
    if layout.release:
        trees["released"] = site.cluster.tree
    await site.until_healthy()
    async with site.client() as client:
        await site.workload.prepare(client, trees)
        if site.transfers:
            await site.transfers.prepare(client)


async def _start_workloads(sites: list[Site]) -> None:
    if len(sites) > 1:
        await _join(sites)
    for site in sites:
        site.workload.start()
        if site.transfers:
            site.transfers.start()
    for site in sites:
        await _progress(site)


async def _progress(site: Site) -> None:
    await asyncio.gather(*(one.progress() for one in (site.workload, site.transfers) if one))


async def _join(sites: list[Site]) -> None:
    for site in sites:
        async with site.client() as client:
            await client.admin.clusters.rename(site.cluster.name)
            for peer in site.peers:
                await client.admin.clusters.create(peer.cluster.name, peer.url())
    await sites[0].replicate(*REPLICATED)
    for site in sites:
        await site.observe("replication begins", is_replicated)


async def _play(scenario: Scenario, site: Site, result: Result) -> None:
    for _ in range(ATTEMPTS):
        played = Played(scenario, site.cluster.name, time.monotonic())
        result.played.append(played)
        print(f"{time.strftime('%T')} {scenario.key:>7}  {scenario.title}", end=" ", flush=True)
        try:
            async with asyncio.timeout(SCENARIO_LIMIT_S + scenario.outage_s):
                played.outcome = await _attempt(scenario, site, played.start_s)
        finally:
            played.faults = _faults_since(site, played.start_s)
            played.end_s = result.end_s = time.monotonic()
            print(f"{played.outcome} ({played.end_s - played.start_s:.0f} s)", flush=True)
        if played.outcome == "passed":
            return
    raise Failure(f"a fault of scenario {scenario.key} had no effect, {ATTEMPTS} times")


async def _attempt(scenario: Scenario, site: Site, start_s: float) -> str:
    try:
        await scenario.play(site)
        faults = _faults_since(site, start_s)
    except FaultMissed:
        faults = []
    for one in (site, *site.peers):
        await one.until_healthy()
        await _progress(one)
    return "passed" if faults and all(fault.proof for fault in faults) else "missed"


def _faults_since(site: Site, start_s: float) -> list[Fault]:
    return [
        fault for one in (site, *site.peers) for fault in one.faults if fault.start_s >= start_s
    ]


async def _drain(sites: list[Site]) -> None:
    for site in sites:
        await site.workload.stop_producing()
        if site.peers:
            await site.observe(f"{site.cluster.name} has replicated everything", is_replicated)
    for site in sites:
        async with site.client() as client:
            await site.workload.drain(client)


async def _check_site(site: Site, result: Result) -> None:
    wrong_clocks = [
        (one.start_s, one.end_s) for one in _faults_since(site, 0) if one.kind == WRONG_CLOCK
    ]
    events = site.workload.history.events() + [
        event for peer in site.peers for event in owed(peer.workload.history.events())
    ]
    checks = check(events, site.workload.consumers, wrong_clocks)
    if site.transfers:
        async with site.client() as client:
            checks += await site.transfers.finish(client)
    where = f" at {site.cluster.name}" if site.peers else ""
    result.checks += [replace(one, name=one.name + where) for one in checks]
    output = await site.until_clean("fsck", "-o", "json")
    counts, _ = json.JSONDecoder().raw_decode(output, output.index("{"))
    claim = "`fsck` is clean: {intact_copies} of {copies} copies of {ledgers} ledgers are intact."
    complete = counts["intact_copies"] == counts["copies"] > 0
    result.checks.append(
        Check("copies" + where, claim.format(**counts), [] if complete else [output])
    )
    await site.until_clean("cluster", "health")


def _intensity(result: Result) -> Iterator[Check]:
    """Check that faults were frequent and the cluster was mostly available."""
    onsets = {int(fault.start_s) for fault in result.faults}  # a wipe and its kill count once
    pause_s, share = result.seconds / len(onsets), result.available_share
    yield Check(
        "fault rate",
        f"There was a fault at least every {FAULT_EVERY_S:g} s on average.",
        [f"one in {pause_s:.1f} s"] if pause_s > FAULT_EVERY_S else [],
    )
    yield Check(
        "availability",
        f"Messages were confirmed in {AVAILABLE_SHARE:.0%} of the seconds or more.",
        [f"{share:.0%}"] if share < AVAILABLE_SHARE else [],
    )
