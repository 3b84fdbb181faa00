"""The overview, the brokers and bookies, and replication."""

import asyncio
import heapq
from contextlib import suppress
from typing import Final, NamedTuple

from broker.protocols.http.console.charts import MINUTES, charts_of
from broker.protocols.http.console.listing import Listing
from broker.protocols.http.console.page import (
    Action,
    ConsolePage,
    Done,
    PageCall,
    Question,
    Values,
    url,
)
from broker.service.administration import operations as ops
from broker.service.administration.cluster.view import ClusterHistory, ClusterUsage
from broker.service.administration.other_brokers import BRIEF_TIMEOUT_S
from broker.service.administration.topics.merging import sum_of_links
from broker.service.doctor.findings import NOTE, FindingCode, counted
from broker.service.doctor.server_rules import Servers, repair_outlook
from broker.service.monitoring.history import BrokerSample
from magnetar.admin.inspection_values import Finding
from magnetar.admin.topic_values import ReplicationStats
from magnetar.errors import MetadataError
from metadata.bookies import BookieRegistration
from metadata.brokers import leader_of
from metadata.open import ZOOKEEPER_PREFIX, ZOOKEEPER_TLS_PREFIX

CENSUS_WAIT_S: Final = 0.2
LARGEST_BACKLOGS: Final = 5
FINDINGS_PER_PAGE: Final = 10


class BrokerRow(NamedTuple):
    name: str
    address: str
    state: str
    is_leader: bool = False
    sample: BrokerSample | None = None


class BookieRow(NamedTuple):
    name: str
    state: str
    running: BookieRegistration | None
    ledgers: int
    address: str
    """For a bookie that is down, its last address, if that is known."""


async def _history(call: PageCall) -> ClusterHistory | None:
    return await call.administration.cluster.history() if await call.may(ops.SEEING_STATE) else None


async def _usage_and_findings(call: PageCall) -> tuple[ClusterUsage, list[Finding]]:
    usage = await call.administration.cluster.usage()
    return usage, await call.administration.diagnosis.findings("", CENSUS_WAIT_S, usage)


async def _overview(call: PageCall) -> Values:
    (usage, findings), history, servers = await asyncio.gather(
        _usage_and_findings(call), _history(call), _readable_servers(call)
    )
    now_ms, charts = call.broker.clock.wall_ms(), None
    known_ms = now_ms - history.samples[0].time_ms if history and history.samples else 0
    fitting = next((one for one in MINUTES if one * 60_000 >= known_ms), MINUTES[-1])
    minutes = call.number("minutes", 0, MINUTES[-1]) or fitting
    if history is not None:
        charts = charts_of(history.samples, now_ms - minutes * 60_000, now_ms)
    behind = (one for one in usage.topics if one.total_backlog_messages)
    internal = await call.broker.internal_topics.among(one.name for one in usage.topics)
    return {
        "topic_count": len(usage.topics) - len(internal),
        "findings": Listing(
            "findings",
            enumerate(findings),
            call.query,
            {"problem": lambda one: one[1].problem, "rank": lambda one: one[0]},
            "rank",
            FINDINGS_PER_PAGE,
        ),
        "has_only_notes": all(one.severity == NOTE for one in findings),
        "is_partial": any(one.code == FindingCode.NOT_CHECKED for one in findings),
        "usage": usage,
        "servers": await _server_summary(call, servers, history),
        "largest": heapq.nlargest(LARGEST_BACKLOGS, behind, lambda one: one.total_backlog_messages),
        "charts": charts,
        "minutes": minutes,
    }


async def _readable_servers(call: PageCall) -> Servers | None:
    """Return None while the metadata store does not respond."""
    if call.administration.cluster.is_metadata_connected:
        with suppress(MetadataError, TimeoutError):
            async with asyncio.timeout(BRIEF_TIMEOUT_S):
                return await call.administration.cluster.servers(CENSUS_WAIT_S)
    return None


async def _server_summary(
    call: PageCall, servers: Servers | None, history: ClusterHistory | None
) -> Values | None:
    """Return the overview's servers. Those with a problem come first, because a list may be cut."""
    if not await call.may(ops.ANY_ROLE):
        return None
    metadata_url = call.broker.settings.metadata_url
    is_zookeeper = metadata_url.startswith((ZOOKEEPER_PREFIX, ZOOKEEPER_TLS_PREFIX))
    bookies = _bookie_rows(servers) if servers else []
    return {
        "brokers": sorted(_broker_rows(call, history), key=lambda row: row.state == "up"),
        "bookies": sorted(bookies, key=lambda row: row.state == "writable"),
        "metadata_kind": "ZooKeeper" if is_zookeeper else "Embedded store",
        "metadata_url": metadata_url if await call.may(ops.SEEING_STATE) else None,
        "metadata_responds": servers is not None,
    }


def _broker_rows(call: PageCall, history: ClusterHistory | None) -> list[BrokerRow]:
    registered = call.broker.directory.all()
    leader, brokers = leader_of(registered), []
    for one in registered:
        state = "draining" if one.draining else "up"
        if history is not None and one.broker_id in history.silent:
            state = "not responding"
        sample = None if history is None else history.latest.get(one.broker_id)
        brokers.append(BrokerRow(one.broker_id, str(one.address), state, one is leader, sample))
    for gone, _ in call.broker.departures.all():
        brokers.append(BrokerRow(gone.broker_id, str(gone.address), "down"))
    return brokers


def _bookie_rows(servers: Servers) -> list[BookieRow]:
    bookies = []
    for name in servers.bookies:
        running = servers.roster.running.get(name)
        state = "down" if running is None else "read-only" if running.read_only else "writable"
        if name in servers.roster.leaving:
            state = "decommissioning"
        elif running is not None and running.limbo:
            state = "refilling"
        ledgers = -1 if servers.ledgers is None else servers.ledgers.by_bookie[name]
        known = running or servers.marks.get(name)
        bookies.append(
            BookieRow(name, state, running, ledgers, str(known.address) if known else "")
        )
    return bookies


async def _servers(call: PageCall) -> Values:
    servers, history = await asyncio.gather(
        call.administration.cluster.servers(CENSUS_WAIT_S), _history(call)
    )
    brokers = _broker_rows(call, history)
    bookies = _bookie_rows(servers)
    offloading, shows_store = call.broker.parts.offloading, await call.may(ops.SEEING_STATE)
    backups = call.administration.backups
    by_state = {"name": lambda one: one.name, "state": lambda one: one.state}
    return {
        "brokers": Listing("brokers", brokers, call.query, by_state),
        "bookies": Listing(
            "bookies", bookies, call.query, {**by_state, "ledgers": lambda one: one.ledgers}
        ),
        "can_drain": sum(one.state == "up" for one in brokers) > 1,
        "ledgers": servers.ledgers,
        "outlook": repair_outlook(servers),
        "store": offloading.store.objects.location if offloading and shows_store else "",
        "backups": await backups.status() if await call.may(ops.Backups.status) else None,
        "can_back_up": backups.has_store,
    }


async def _replication(call: PageCall) -> Values:
    usage = await call.administration.cluster.usage()
    clusters = await call.administration.clusters.list()
    links = [
        (topic.name, _to_peer(peer, topic.replication))
        for topic in usage.topics
        for peer in {one.cluster for one in topic.replication}
    ]
    every = tuple(link for _, link in links)
    names = sorted({one.name for one in clusters if not one.local} | {one.cluster for one in every})
    return {
        "usage": usage,
        "peers": [
            (name, sum(one.cluster == name for one in every), _to_peer(name, every))
            for name in names
        ],
        "links": Listing(
            "links",
            links,
            call.query,
            {
                "topic": lambda one: one[0],
                "peer": lambda one: one[1].cluster,
                "backlog": lambda one: one[1].backlog_messages,
                "lag": lambda one: one[1].backlog_seconds,
            },
            "-lag",
        ),
    }


def _to_peer(peer: str, links: tuple[ReplicationStats, ...]) -> ReplicationStats:
    own = [one for one in links if one.cluster == peer]
    return sum_of_links(peer, own) if own else ReplicationStats(peer)


async def _ask_to_drain(call: PageCall) -> Question:
    name = call.text("broker")
    load = await call.administration.members.load(name)
    return Question(
        f"Drain {name}?",
        f"Its {counted(load.topics, 'topic')} move to other brokers, and their clients reconnect."
        " No messages are lost.",
        "Drain",
    )


async def _drain(call: PageCall) -> Done:
    name = call.text("broker")
    left = await call.administration.members.drain(name)
    return Done(url("servers"), f"{name} is draining, with {counted(left, 'topic')} left.")


async def _resume(call: PageCall) -> Done:
    name = call.text("broker")
    await call.administration.members.drain(name, resume=True)
    return Done(url("servers"), f"{name} takes topics again.")


async def _start_backup(call: PageCall) -> Done:
    run = await call.administration.backups.start()
    return Done(url("servers"), f"Backup {run.backup_id} has begun.")


async def _cancel_backup(call: PageCall) -> Done:
    run = await call.administration.backups.cancel(call.text("id"))
    return Done(url("servers"), f"Backup {run.backup_id} is being cancelled.")


PAGES: Final = (
    ConsolePage("", ops.ClusterView.usage, _overview),
    ConsolePage("servers", ops.ClusterView.servers, _servers),
    ConsolePage("replication", ops.Clusters.list, _replication),
)
ACTIONS: Final = (
    Action("drain-broker", ops.Members.drain, _drain, ask=_ask_to_drain),
    Action("resume-broker", ops.Members.drain, _resume),
    Action("start-backup", ops.Backups.start, _start_backup),
    Action("cancel-backup", ops.Backups.cancel, _cancel_backup),
)
