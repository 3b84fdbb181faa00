"""Adapts a damaged backup's manifest, so that its intact parts are restored and its topics load."""

from collections.abc import Callable
from dataclasses import replace

from ledger.backup.manifest import Manifest, Summary
from ledger.backup.mirror import topic_at, topics_in
from ledger.backup.repository import BackupRepository
from ledger.backup.restore_reader import BackupReader, Retries
from ledger.backup.verification import Verification
from magnetar.topic import TopicName
from metadata import paths
from metadata.partitioned_topics import PartitionedTopicRecord, decode_any_topic
from metadata.subscriptions import encode_subscription, subscriptions_in
from metadata.topics import encode_topic


async def read_intact(repository: BackupRepository, summary: Summary, retries: Retries) -> Manifest:
    """Read all of a backup, and return a manifest in which its damaged ledgers are `lost`.

    Such a ledger keeps its segments if its first `entries` are intact, and are of use without the
    rest. That holds for messages and for state.
    """
    verification = Verification(repository, summary)
    await verification.run()
    manifest = await repository.read_manifest(summary)
    reader = BackupReader(repository, summary, retries)
    divisible = {
        ledger_id
        for topic in topics_in(manifest.nodes)
        for ledger_id in (*topic.state_ledgers, *(info.ledger_id for info in topic.ledgers))
    }
    ledgers = []
    for ledger in manifest.ledgers:
        if (problem := verification.damaged.get(ledger.ledger_id)) is None:
            ledgers.append(ledger)
        elif ledger.ledger_id in divisible and (entries := await reader.intact_start(ledger)):
            ledgers.append(replace(ledger, entries=entries, lost=problem))
        else:
            ledgers.append(replace(ledger, segments=(), lost=problem))
    return replace(manifest, ledgers=tuple(ledgers))


def without_replicated_parts(manifest: Manifest, is_replicated: Callable[[str], bool]) -> Manifest:
    """Leave out all of a replicated topic's damaged closed ledgers.

    A peer refills a missing ledger. The lost end of one that exists would count as held.
    """
    closed = {
        info.ledger_id
        for topic in topics_in(manifest.nodes)
        for info in topic.ledgers
        if info.entries >= 0
    }
    ledgers = (
        replace(ledger, entries=ledger.segments[-1].entries.stop, segments=())
        if ledger.lost
        and ledger.segments
        and ledger.ledger_id in closed
        and is_replicated(ledger.topic)
        else ledger
        for ledger in manifest.ledgers
    )
    return replace(manifest, ledgers=tuple(ledgers))


def with_earlier_states(manifest: Manifest) -> tuple[Manifest, list[str]]:
    """End each topic's state before its first lost record, and also return those topics' names.

    The records up to there are an earlier state. Later ones could skip the abort of a transaction.
    """
    lost = {ledger.ledger_id: ledger for ledger in manifest.ledgers if ledger.lost}
    nodes = dict(manifest.nodes)
    unused: set[int] = set()
    topics: set[str] = set()
    for path in {paths.topic(ledger.topic) for ledger in lost.values()}:
        record = topic_at(path, nodes[path])
        assert record is not None
        state = record.state_ledgers
        if (first := next((ledger_id for ledger_id in state if ledger_id in lost), None)) is None:
            continue
        kept = state.index(first) + bool(lost[first].segments)
        unused.update(state[kept:])
        doomed = (*record.doomed_ledgers, *state[kept:])  # an earlier run may have written them
        nodes[path] = encode_topic(
            replace(record, state_ledgers=state[:kept], doomed_ledgers=doomed, unloaded=None)
        )
        topics.add(TopicName.parse(record.name).base.full)
    for topic in topics:
        _subscribe_again(topic, nodes)
    ledgers = tuple(ledger for ledger in manifest.ledgers if ledger.ledger_id not in unused)
    return replace(manifest, nodes=nodes, ledgers=ledgers), sorted(topics)


def _subscribe_again(topic: str, nodes: dict[str, bytes]) -> None:
    """Make each partition that lacks a subscription of its topic create it at its first message."""
    value = nodes.get(paths.topic(topic))
    if value and isinstance(whole := decode_any_topic(value), PartitionedTopicRecord):
        for path, subscription in subscriptions_in(nodes, whole).items():
            nodes[path] = encode_subscription(replace(subscription, partitions=0))
