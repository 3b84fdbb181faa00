"""Reads what coordinators had stored about a topic at the moment of a backup."""

from collections import defaultdict
from collections.abc import Callable

from broker.api.internal_topics import GROUP_TOPICS
from broker.api.transactions import Status, TransactionInfo
from broker.features.groups.api import Commit
from broker.features.groups.records import OffsetsCommitted, OffsetsPending
from broker.features.groups.store import GroupStore
from broker.features.transactions.records import TransactionDecided
from broker.service.restoring.plan import TopicRestorePlan, record_in
from broker.service.restoring.stored_state import read_state
from broker.topic.state.record_table import RecordTable
from broker.topic.state.state_records import StateRecord
from broker.topic.state.transaction_records import TransactionEnded, TransactionJoined
from ledger.backup.restore_reader import BackupReader
from magnetar.topic import TopicName
from metadata.topics import TopicRecord
from serverlib.in_turns import in_turns


class Coordinators:
    """The coordinators in a backup. `on_damage` gets what is lost and why, and may raise."""

    def __init__(
        self,
        plan: TopicRestorePlan,
        reader: BackupReader,
        table: RecordTable,
        on_damage: Callable[[str, str], None],
    ) -> None:
        self._plan = plan
        self._reader = reader
        self._table = table
        self._on_damage = on_damage
        self._committed: dict[str, set[int]] = {}

    async def outcomes(self, records: list[StateRecord]) -> dict[int, Status]:
        """Decide each transaction that is open in a topic's records.

        The running coordinator must not decide it: it may have committed messages that the backup
        lacks.
        """
        unfinished: dict[int, TransactionInfo] = {}
        for record in records:
            if isinstance(record, TransactionJoined):
                unfinished[record.transaction.transaction_id] = record.transaction
            elif isinstance(record, TransactionEnded):
                del unfinished[record.transaction_id]
        return {key: await self._outcome(info) for key, info in unfinished.items()}

    async def _outcome(self, info: TransactionInfo) -> Status:
        if info.coordinator not in self._committed:
            self._committed[info.coordinator] = {
                record.transaction_id
                for record in await self._records(TopicName.parse(info.coordinator), "outcomes")
                if isinstance(record, TransactionDecided) and record.status is Status.COMMITTED
            }
        is_committed = info.transaction_id in self._committed[info.coordinator]
        return Status.COMMITTED if is_committed else Status.ABORTED

    async def commits(self) -> defaultdict[str, dict[str, Commit]]:
        """Return the committed offsets in the topic, by a partition's full name and a group."""
        plan = self._plan
        source = plan.request.source
        logs = {TopicName.parse(log.name).local: log for log in plan.logs}
        found: defaultdict[str, dict[str, Commit]] = defaultdict(dict)
        for local in GROUP_TOPICS:
            groups = await self._groups(TopicName(True, source.tenant, source.namespace, local))
            async for group, commits in in_turns(groups.commits.items()):
                for partition, commit in commits.items():
                    log = logs.get(partition)
                    if log and commit.topic_created_ms in (log.created_ms, plan.whole.created_ms):
                        found[log.name][group] = commit
        return found

    async def _groups(self, name: TopicName) -> GroupStore:
        records = await self._records(name, "offsets")
        outcomes = await self.outcomes(records)
        groups = GroupStore()
        pending = []
        async for record in in_turns(records):
            if isinstance(record, OffsetsCommitted):
                groups.apply(record)
            elif isinstance(record, OffsetsPending):
                pending.append(record)
        for offsets in pending:
            if outcomes.get(offsets.transaction_id) is Status.COMMITTED:
                for commit in offsets.commits:
                    latest = groups.latest(offsets.group, commit.partition)
                    if latest is None or latest.time_ms <= commit.time_ms:
                        groups.apply(OffsetsCommitted(offsets.group, (commit,)))
        return groups

    async def _records(self, name: TopicName, content: str) -> list[StateRecord]:
        topic = record_in(self._plan.nodes, name)
        if topic is not None and not isinstance(topic, TopicRecord):
            topic = record_in(self._plan.nodes, name.with_partition(0))
        if not isinstance(topic, TopicRecord):
            return []
        state = await read_state(topic, self._plan.ledgers, self._reader, self._table)
        if state.problem:
            self._on_damage(f"the last {content} in {name.full}", state.problem)
        return state.records
