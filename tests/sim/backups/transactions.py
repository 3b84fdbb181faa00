"""Checks that a restored backup has each transaction as a whole or not at all."""

import asyncio
from collections import Counter
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass

from broker.api.requests import SYSTEM, InitialPosition, OpenConsumer, SubscriptionKind
from broker.api.transactions import Status
from broker.features.transactions.feature import count_unfinished
from broker.protocols.kafka.messages import commits
from tests.sim.backups.restored import RestoredWorld
from tests.sim.backups.watch import Backup
from tests.sim.client_process import Stream
from tests.sim.cluster_world import ClusterWorld
from tests.sim.kafka.clients import GROUP, NAME, Session
from tests.sim.kafka.world import KafkaBroker
from tests.sim.log_owner import TOPIC
from tests.sim.transactions.broker import SUBSCRIPTION
from tests.sim.transactions.clients import TOPICS, messages_of
from tests.sim.transactions.history import Transaction, TransactionHistory
from tests.sim.transactions.observers import read_topic

QUIET_S = 1.0


@dataclass(frozen=True, slots=True)
class ClientState:
    committed: list[Transaction]
    deletable: set[str]
    """The values that retention may have deleted."""

    @classmethod
    def of(cls, world: ClusterWorld, history: TransactionHistory) -> ClientState:
        committed = [one for one in history.transactions if one.is_committed]
        return cls(committed, set() if world.config.keep_log else history.delivered_at(world.name))


async def check_restore(world: ClusterWorld, history: TransactionHistory, backup: Backup) -> None:
    restored = RestoredWorld(world, backup)
    await restored.restore()
    process = restored.process
    logs, backlogs = await restored.run_in(process, "reading", _read(process, history.pipelines))
    found = [*_violations(history, backup, logs, backlogs)]
    world.violations += [f"B1 in the restored cluster: {one}" for one in found[:10]]
    restored.stop_everything()


async def _read(
    process: KafkaBroker, pipelines: list[str]
) -> tuple[dict[str, list[str]], dict[str, set[str]]]:
    """Return the values of each topic, and those that each pipeline has not processed."""
    await asyncio.sleep(QUIET_S)  # the original's consumers are expected back for a while
    topics = process.broker.registry.all
    while any(one.log.transactions.open or count_unfinished(one) for one in topics()):
        await asyncio.sleep(0.2)
    logs = {topic: await read_topic(topic, False, process) for topic in TOPICS}
    backlogs = {}
    if SUBSCRIPTION in pipelines:
        backlogs[SUBSCRIPTION] = await _backlog(process)
    if GROUP in pipelines:
        offset = await _committed_offset(process)
        backlogs[GROUP] = {value for value, at in logs[TOPIC] if at >= offset}
    return {topic: [value for value, _ in log] for topic, log in logs.items()}, backlogs


async def _backlog(process: KafkaBroker) -> set[str]:
    inbox, found = asyncio.Queue(), set()
    request = OpenConsumer(TOPIC, SUBSCRIPTION, SubscriptionKind.SHARED, InitialPosition.EARLIEST)
    session = await process.broker.open_consumer(SYSTEM, request, inbox.put_nowait, lambda _: None)
    session.add_permits(1 << 20)
    with suppress(TimeoutError):
        while True:
            deliveries = await asyncio.wait_for(inbox.get(), QUIET_S)
            found |= {one.value for delivery in deliveries for one in messages_of(delivery)}
    return found


async def _committed_offset(process: KafkaBroker) -> int:
    session = await Session(Stream(process)).connect(process.name)
    wanted = [commits.WantedOffsets(NAME, [0])]
    while True:
        response = await session.call(commits.OffsetFetchRequest(GROUP, wanted, True), 7)
        if not response.error and not (found := response.topics[0].partitions[0]).error:
            return found.offset
        await asyncio.sleep(0.2)


def _violations(
    history: TransactionHistory,
    backup: Backup,
    logs: dict[str, list[str]],
    backlogs: dict[str, set[str]],
) -> Iterator[str]:
    copies = Counter(value for log in logs.values() for value in log)
    deletable = backup.after.deletable
    if not deletable:  # a deleted value may return from the peer
        yield from (f"{value} is stored twice" for value, count in copies.items() if count > 1)
    visible = [one for one in history.transactions if copies.keys() & one.outputs]
    for one in visible:
        if not one.may_commit or one.told is Status.ABORTED:
            yield f"{one.name} was not committed, but is read"
        for value in backlogs.get(one.pipeline, set()).intersection(one.inputs):
            yield f"{one.name} is committed, but its input {value} is delivered again"
    for one in (*backup.before.committed, *visible):
        if missing := one.outputs.keys() - copies.keys() - deletable:
            yield f"{one.name} is committed, but lacks {min(missing)}"
    ran = [*visible, *(one for one in history.transactions if deletable & one.outputs.keys())]
    for pipeline, backlog in backlogs.items():
        processed = {value for one in ran if one.pipeline == pipeline for value in one.inputs}
        for value in logs[TOPIC]:
            if value not in backlog and value not in processed:
                yield f"{pipeline} skips {value}, whose outputs are missing"
