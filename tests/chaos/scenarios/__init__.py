"""The library of scenarios. Each begins with a healthy cluster under load, and heals its faults.

The first line of a scenario's docstring is its title in the report.
"""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from typing import Final

from tests.chaos.cluster import Feature, Layout
from tests.chaos.scenarios import clients, crashes, disks, links, metadata, operations, sites
from tests.chaos.site import Site

RELEASE: Final = "bebb3e4de2a574a334dbcc0d6a638108d08b1a6d"
"""The previous release."""


@dataclass(frozen=True, slots=True)
class Scenario:
    key: str
    play: Callable[[Site], Awaitable[None]]
    needs: Feature = Feature.NONE
    layout: Layout = field(default_factory=Layout)
    outage_s: float = 0.0
    """Added to the time limits of the scenario and of its clients."""

    @property
    def title(self) -> str:
        return self.play.__doc__.splitlines()[0]

    @property
    def is_basic(self) -> bool:
        """Whether the scenario is numbered. Random runs play only those."""
        return self.key.isdigit()


LIBRARY: Final = (
    Scenario("1", crashes.kill_owner),
    Scenario("2", crashes.pause_owner),
    Scenario("3", crashes.kill_bookies),
    Scenario("4", crashes.kill_everything),
    Scenario("5", disks.wipe),
    Scenario("6", links.isolate_owner, Feature.FIREWALL),
    Scenario("7", links.one_way_partition, Feature.FIREWALL),
    Scenario("8", links.isolate_bookie, Feature.FIREWALL),
    Scenario("9", links.flapping, Feature.FIREWALL),
    Scenario("10", links.bad_links, Feature.HOOKS),
    Scenario("11", disks.slow_sync, Feature.HOOKS),
    Scenario("12", disks.failing_sync, Feature.HOOKS),
    Scenario("13", disks.full_disk, Feature.FULL_DISK),
    Scenario("14", disks.power_loss, Feature.HOOKS),
    Scenario("15", disks.damage),
    Scenario("16", metadata.lose_quorum),
    Scenario("17", metadata.two_owners, Feature.HOOKS),
    Scenario("18", metadata.lost_replies, Feature.HOOKS),
    Scenario("19", operations.clock_jumps, Feature.HOOKS),
    Scenario("20", operations.rolling_restart),
    Scenario("21", clients.consumer_trouble),
    Scenario("22", sites.lose_site, Feature.HOOKS, Layout(sites=2)),
    Scenario("23", operations.decommission, Feature.HOOKS),
    Scenario("24", crashes.starve_bookie),
    Scenario("25", sites.slow_link, Feature.HOOKS, Layout(sites=2)),
    Scenario("26", sites.long_link, Feature.HOOKS, Layout(sites=2)),
    Scenario(
        "22-long", sites.lose_site_for_long, Feature.HOOKS, Layout(sites=2), sites.LONG_OUTAGE_S
    ),
    Scenario("2+6", links.isolate_paused_owner, Feature.FIREWALL),
    Scenario("3+15", disks.damage_and_kill),
    Scenario("16+20", metadata.restart_during_elections),
    Scenario("load", operations.restarts_under_load),
    Scenario("upgrade", operations.rolling_upgrade, Feature.HOOKS, Layout(release=RELEASE)),
    # Its layout differs, so that it gets a cluster that `upgrade` has not changed.
    Scenario("mixed", operations.mixed_releases, Feature.HOOKS, Layout(1, release=RELEASE)),
)
DROPS: Final = (
    Scenario("drop", clients.drop_one_message),
    Scenario("drop-copy", sites.drop_one_copy, layout=Layout(sites=2)),
)
"""Scenarios that lose a message on purpose, to test the checkers. They run only when named."""
