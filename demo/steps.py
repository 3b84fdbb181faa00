"""What the demonstration does to the cluster, and the check of each claim that it prints."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

import aiohttp
from prometheus_client.parser import text_string_to_metric_families
from rich.console import Console

from demo.stream import Delayed, Kill
from magnetar import Client
from magnetar.admin.placement_values import LedgerPlacement
from magnetar.cli.printing import size
from server.local.ports import LOOPBACK
from server.local.process_cluster import ProcessCluster

TENANT: Final = "airports"
NAMESPACE: Final = f"{TENANT}/new-york"
TOPIC: Final = f"persistent://{NAMESPACE}/flights"
ENSEMBLE: Final = 3
COPIES: Final = 2
POLICIES: Final = {
    "ensemble_size": ENSEMBLE,
    "write_quorum": COPIES,
    "ack_quorum": COPIES,
    # Consumed messages stay, so that they can be read back.
    "retention_minutes": 24 * 60,
    "retention_bytes": -1,
}
ADDED_BYTES: Final = "magnetar_bookie_added_bytes_total"
COPIED_BYTES: Final = "magnetar_bookie_repair_copied_bytes_total"


@dataclass(frozen=True, slots=True)
class Claim:
    text: str
    holds: bool


def is_striped(ledger_bytes: int, stored_bytes: Sequence[int]) -> bool:
    """Return whether the bookies have all copies together, although none has a whole one."""
    return sum(stored_bytes) >= COPIES * ledger_bytes and max(stored_bytes) < ledger_bytes


def stayed(before: Sequence[LedgerPlacement], after: Sequence[LedgerPlacement]) -> bool:
    """Return whether each earlier fragment still has its bookies and its entries."""
    entries = {
        (ledger.ledger_id, fragment.first_entry, fragment.bookies): fragment.entries
        for ledger in after
        for fragment in ledger.fragments
    }
    return bool(before) and all(
        entries.get((ledger.ledger_id, fragment.first_entry, fragment.bookies), -1)
        >= max(0, fragment.entries)
        for ledger in before
        for fragment in ledger.fragments
    )


class Steps:
    """The steps, in the order in which they run."""

    def __init__(self, cluster: ProcessCluster, client: Client, console: Console) -> None:
        self._cluster = cluster
        self._admin = client.admin
        self._console = console
        self._before_growth: list[LedgerPlacement] = []
        self.claims: list[Claim] = []

    async def create_tenant(self) -> None:
        await self._admin.clusters.rename("demo")
        for path in f"tenants/{TENANT}", f"namespaces/{NAMESPACE}":
            await self._http("PUT", self._cluster.broker_names[0], f"/admin/v2/{path}")
            self._console.print(f"  PUT /admin/v2/{path}")
        self._claim(
            f"REST has created the tenant {TENANT} and the namespace {NAMESPACE}.",
            holds=NAMESPACE in await self._admin.namespaces.list(TENANT),
        )
        await self._admin.policies.set(POLICIES, namespace=NAMESPACE)

    async def check_striping_and_add_bookie(self) -> None:
        self._before_growth = await self.ledgers()
        ledger_bytes = sum(ledger.size_bytes for ledger in self._before_growth)
        stored = await self._of_bookies(ADDED_BYTES)
        shares = ", ".join(f"{name} has {size(count)}" for name, count in stored.items())
        self._claim(
            f"{COPIES} copies of the first {size(ledger_bytes)} are striped: {shares}.",
            holds=is_striped(ledger_bytes, list(stored.values())),
        )
        self._cluster.add_bookies(1)
        name = self._cluster.bookie_names[-1]
        self._console.print(f"[cyan]added[/] {name} (pid {self._cluster.children[name].pid})")

    async def check_nothing_moved(self) -> None:
        copied = sum((await self._of_bookies(COPIED_BYTES)).values())
        self._claim(
            f"No stored byte has moved: the earlier fragments have the same bookies, and the"
            f" bookies have copied {copied} bytes.",
            holds=copied == 0 and stayed(self._before_growth, await self.ledgers()),
        )

    async def bookie_in_use(self) -> str:
        """Return the oldest of the bookies to which the topic writes."""
        return min((await self.ledgers())[-1].fragments[-1].bookies)

    async def check_kill(self, kill: Kill) -> None:
        if kill.name in self._cluster.bookie_names:
            ensemble = sorted((await self.ledgers())[-1].fragments[-1].bookies)
            self._claim(
                f"Without {kill.name}, the topic is striped over {', '.join(ensemble)}.",
                holds=kill.name not in ensemble and len(ensemble) == ENSEMBLE,
            )
        else:
            owner = await self._cluster.owner_of(TOPIC)
            self._claim(f"{owner} has taken the topic from {kill.name}.", holds=owner != kill.name)

    def check_delayed(self, delayed: Delayed, kill: Kill) -> None:
        arrival = "not at all"
        if delayed.arrived_s is not None:
            arrival = f"at {delayed.arrived_s:.1f} s"
        self._claim(
            f"A delayed message has outlived {kill.name}, which accepted it and was killed at"
            f" {kill.at_s:.1f} s. It was due at {delayed.due_s:.1f} s, arrived {arrival}, and is in"
            " the topic once.",
            holds=delayed.survived(kill),
        )

    async def ledgers(self) -> list[LedgerPlacement]:
        placement = await self._admin.topics.placement(TOPIC)
        return [ledger for ledger in placement.ledgers if ledger.use == "messages"]

    def _claim(self, text: str, *, holds: bool) -> None:
        self.claims.append(Claim(text, holds))
        self._console.print("[green]checked[/]" if holds else "[red]NOT TRUE[/]", text)

    async def _of_bookies(self, metric: str) -> dict[str, int]:
        values = {}
        for name in self._cluster.bookie_names:
            families = text_string_to_metric_families(await self._http("GET", name, "/metrics"))
            samples = (sample for family in families for sample in family.samples)
            [values[name]] = (int(sample.value) for sample in samples if sample.name == metric)
        return values

    async def _http(self, method: str, server: str, path: str) -> str:
        url = f"http://{LOOPBACK}:{self._cluster.admin_ports[server]}{path}"
        async with aiohttp.request(method, url, raise_for_status=True) as response:
            return await response.text()
