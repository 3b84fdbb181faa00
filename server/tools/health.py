"""Finds a cluster's problems by looking only at the metadata. Unlike `fsck`, this check reads no
entries.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final

from ledger.distribution import write_sets
from ledger.repair.assembly import RepairParts
from ledger.repair.plan import lacks_copies
from ledger.repair.roster import Roster
from magnetar.ids import BookieId
from metadata.brokers import BrokerRepository
from metadata.ledgers import LedgerMetadata
from metadata.replication_lag import LagReports, PeerLag
from metadata.unclaimed_ledgers import UnclaimedLedgers

LAGGING_S: Final = 60
_FEWER_COPIES: Final = "its messages have one copy fewer"


@dataclass(frozen=True, slots=True)
class Problem:
    """A problem of the cluster, with its risk and the recommended action."""

    problem: str
    risk: str
    action: str


@dataclass(frozen=True, slots=True)
class Health:
    """A summary of a cluster's health: counts of running processes and of ledgers, and a list of
    problems, worst first.
    """

    brokers: int
    bookies: int
    ledgers: int
    problems: list[Problem]
    peers: list[PeerLag]


async def health(parts: RepairParts) -> Health:
    """Assess the cluster's health from its metadata. Raises MetadataError."""
    roster = parts.roster.now()
    brokers = await BrokerRepository(parts.store).list()
    ledgers: Counter[str] = Counter()
    async for ledger in parts.records.read_all():
        ledgers[_condition(ledger, roster)] += 1
    unclaimed = len(await UnclaimedLedgers(parts.store).list())
    possible = (
        (not brokers, Problem("no broker runs", "clients cannot connect", "start a broker")),
        (
            not roster.writable,
            Problem("no bookie is writable", "producers wait", "start bookies, or free disk space"),
        ),
        (
            ledgers["unreadable"],
            Problem(
                f"ledgers with entries on no running bookie: {ledgers['unreadable']}",
                "consumers wait at these entries",
                "start the bookies that are down",
            ),
        ),
        (
            ledgers["short"],
            Problem(
                f"ledgers with too few copies: {ledgers['short']}",
                "their messages survive fewer lost disks",
                "keep enough bookies running, and they repair it; `magnetar fsck` lists the"
                " ledgers",
            ),
        ),
        (
            unclaimed,
            Problem(
                f"ledgers that restored metadata lack: {unclaimed}",
                "no topic has their messages",
                "decide about them with `magnetar admin ledgers unclaimed`",
            ),
        ),
    )
    problems = [problem for applies, problem in possible if applies]
    problems += [
        Problem(
            f"broker {broker.broker_id} cannot connect to these bookies: {', '.join(running)}",
            "its topics get fewer copies, or their producers wait",
            f"repair the network, or run `magnetar admin brokers drain {broker.broker_id}`",
        )
        for broker in brokers
        if (running := [one for one in broker.unreachable_bookies if one in roster.running])
    ]
    for bookie in await parts.bookies.known():
        problems += _problems_of(bookie, roster)
    peers = await LagReports(parts.store).read()
    problems += [
        Problem(
            f"replication to {one.peer} {'waits: ' + one.waiting if one.waiting else 'is slow'}",
            f"{one.messages:,} messages exist at this site only, and their space is not freed",
            f"check the link, the replication rates, and `magnetar cluster health` of {one.peer}",
        )
        for one in peers
        if one.waiting or one.age_s >= LAGGING_S
    ]
    return Health(len(brokers), len(roster.running), ledgers.total(), problems, peers)


def is_unreadable(ledger: LedgerMetadata, roster: Roster) -> bool:
    """Return whether some entry of the ledger has no copy on any running bookie."""
    return not all(
        any(fragment.ensemble[slot] in roster.running for slot in slots)
        for fragment in ledger.fragments
        for slots in write_sets(ledger.ensemble_size, ledger.write_quorum)
    )


def _condition(ledger: LedgerMetadata, roster: Roster) -> str:
    if is_unreadable(ledger, roster):
        return "unreadable"
    return "short" if lacks_copies(ledger, roster) else "complete"


def _problems_of(bookie: BookieId, roster: Roster) -> Iterator[Problem]:
    running = roster.running.get(bookie)
    retire = f"`magnetar cluster decommission {bookie}`"
    if bookie in roster.leaving:
        yield Problem(
            f"bookie {bookie} is being decommissioned", "none", f"finish it with {retire}"
        )
    elif running is None:
        yield Problem(
            f"bookie {bookie} is down",
            f"{_FEWER_COPIES} until they are copied to another bookie",
            f"start it, or, if it is gone permanently, run {retire}",
        )
    elif running.read_only:
        yield Problem(
            f"bookie {bookie} is read-only: {running.read_only_because or 'it is full'}",
            "producers wait if too few bookies are writable",
            "remove the cause, or add a bookie",
        )
    if running is not None and running.limbo:
        yield Problem(
            f"bookie {bookie} has lost data (limbo)",
            _FEWER_COPIES,
            "keep the other bookies running while it refills itself; its log says what is left",
        )
