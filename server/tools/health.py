"""Finds a cluster's problems by looking only at the metadata, so that it works without a broker.

It applies the rules of `magnetar doctor` for servers. Unlike `fsck`, it reads no entries.
"""

from dataclasses import dataclass

from broker.service.doctor.server_rules import Servers, of_peer, of_servers
from broker.service.monitoring.ledger_census import LedgerGroups
from ledger.repair.assembly import RepairParts
from metadata.bookie_marks import marks_of
from metadata.brokers import BrokerRepository
from metadata.replication_lag import LagReports, PeerLag
from metadata.unclaimed_ledgers import UnclaimedLedgers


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
    ledgers = (await LedgerGroups().read(parts.records)).counts(roster)
    unclaimed = len(await UnclaimedLedgers(parts.store).list())
    bookies = await parts.bookies.known()
    marks = await marks_of(parts.store, bookies)
    findings = [*of_servers(Servers(brokers, bookies, roster, ledgers, unclaimed, marks=marks))]
    peers = await LagReports(parts.store).read()
    findings += [finding for lag in peers for finding in of_peer(lag)]
    problems = [Problem(one.problem, one.effect, one.remedy) for one in findings]
    return Health(len(brokers), len(roster.running), ledgers.total, problems, peers)
