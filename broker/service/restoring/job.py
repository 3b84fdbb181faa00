"""Copies a topic from a backup and creates it, and stores the progress."""

import asyncio
from collections.abc import Mapping, Sequence
from dataclasses import replace
from functools import partial
from typing import Any, Final

from broker.features.groups.api import Commit, MirroredOffset
from broker.service.broker import Broker
from broker.service.restoring.coordinators import Coordinators
from broker.service.restoring.expiry import expiring_policies, stricter_policies
from broker.service.restoring.partition_copy import CopyContext, Entries, PartitionCopy, Properties
from broker.service.restoring.plan import TopicRestorePlan, choice_required, require_missing
from broker.service.restoring.publication import Publication
from broker.service.restoring.stored_state import earlier_state_note
from ledger.backup.restore_reader import BackupReader, Retries
from ledger.offload.layout import ObjectDamaged
from magnetar.concurrency.together import for_each
from magnetar.ids import LedgerId
from metadata.ledgers import LedgerRepository
from metadata.store import MetadataStore
from metadata.topic_restores import TopicRestoreRecord, TopicRestoreRepository
from tenants.policies import EXPIRY_SUSPENDED

PARTITIONS_AT_ONCE: Final = 4
MAX_LOSSES: Final = 20
"""How many losses a restore names."""


def expiry_notes(plan: TopicRestorePlan, now_ms: int) -> tuple[str, ...]:
    """Say what expires once the topic is restored. Raises InvalidArgument if nobody chose that."""
    if plan.policies.expiry_suspended:
        return ("Expiry is suspended. `magnetar doctor` shows how to resume it.",)
    causes = {
        policy
        for log in plan.logs
        for policy in expiring_policies(log, plan.policies, plan.summary.moment_ms, now_ms)
    }
    causes.update(stricter_policies(plan.nodes, plan.request.source, plan.policies))
    if causes and plan.request.suspend_expiry is None:
        raise choice_required([f"the policy {policy}" for policy in sorted(causes)])
    return tuple(
        f"Messages can expire at once because of the policy {policy}." for policy in sorted(causes)
    )


class Job:
    """One restore at the broker that has started it. `Publication.finish` must follow `run`."""

    def __init__(
        self,
        broker: Broker,
        store: MetadataStore,
        plan: TopicRestorePlan,
        record: TopicRestoreRecord,
        version: int | None,
    ) -> None:
        self._broker = broker
        self._store = store
        self._plan = plan
        self._record = record
        self._version = version
        self._records = TopicRestoreRepository(store)
        self._retries = Retries(broker.clock, broker.settings.backup.retry_s)
        self._saving = asyncio.Lock()

    async def run(self) -> None:
        """Raises a MagnetarError, after which it is unknown whether the topic was created."""
        plan = self._plan
        broker = self._broker
        # The backup may be another cluster's, whose ids are higher.
        await LedgerRepository(self._store).skip_to(LedgerId(plan.summary.next_ledger_id))
        reader = BackupReader(broker.parts.backups.repository(), plan.summary, self._retries)
        table = broker.parts.features.records
        context = CopyContext(
            plan=plan,
            reader=reader,
            table=table,
            coordinators=Coordinators(plan, reader, table, self._on_damage),
            created_ms=self._record.progress.started_ms,
            new_ledger=self._new_ledger,
            write=self._write,
            on_damage=self._on_damage,
        )
        commits = await context.coordinators.commits()
        copies = {log.name: PartitionCopy(context, log) for log in plan.logs}
        await for_each(lambda name: copies[name].run(commits[name]), copies, PARTITIONS_AT_ONCE)
        await require_missing(self._store, plan.request.target)
        await self._restore_offsets(commits)
        await self._publish([*copies.values()])

    async def _restore_offsets(self, commits: Mapping[str, Mapping[str, Commit]]) -> None:
        """Store them first, or a running consumer would find the topic without its offset."""
        offsets = [
            MirroredOffset(
                topic=self._plan.target_of(log).full,
                topic_created_ms=self._record.progress.started_ms,
                group=group,
                offset=commit.offset,
                time_ms=commit.time_ms,
                restored_metadata=commit.metadata,
            )
            for log in self._plan.logs
            for group, commit in commits[log.name].items()
        ]
        await self._broker.offset_mirror.restore(offsets)

    async def _publish(self, copies: Sequence[PartitionCopy]) -> None:
        plan = self._plan
        target = plan.request.target
        policies = dict(plan.added_policies)
        notes = self._record.progress.notes
        if any(copy.has_earlier_state for copy in copies):
            policies[EXPIRY_SUSPENDED] = True
            notes = (earlier_state_note(target.full),)
        if any(copy.was_queue for copy in copies):
            notes += ("It was a queue. Declare the queue and its bindings again, to continue it.",)
            if not (plan.policies.expiry_suspended or policies.get(EXPIRY_SUSPENDED)):
                notes += (
                    "If the queue has a time to live, old messages then expire at once. To keep"
                    f" them, first set the topic's policy {EXPIRY_SUSPENDED}=true.",
                )
        self._note(notes=notes)
        self._record = replace(
            self._record, added_policies=policies, adds_schemas=plan.schemas is not None
        )
        await self._save()
        publication = Publication(self._broker, self._store, self._record)
        async with self._broker.catalog.within_topic_limit(target, plan.partitions):
            await publication.create(plan, copies, confirm=self._save)

    async def _new_ledger(self) -> LedgerId:
        reserve = partial(self._broker.ledgers.reserve_id, self._plan.quorums)
        ledger_id = (await self._retries.run(reserve)).ledger_id
        await self._retries.run(partial(self._records.add_ledger, ledger_id))
        await self._save()
        return ledger_id

    async def _write(self, ledger_id: LedgerId, properties: Properties, entries: Entries) -> None:
        write = partial(self._broker.ledgers.write_whole, ledger_id, self._plan.quorums, properties)
        await self._retries.run(lambda: write(entries()))
        self._note(copied_ledgers=self._record.progress.copied_ledgers + 1)

    def _on_damage(self, what: str, problem: str) -> None:
        if not self._plan.request.skip_damaged:
            raise ObjectDamaged(f"the backup lacks {what}: {problem}")
        losses = self._record.progress.losses[:MAX_LOSSES]
        loss = f"{what} ({problem})" if len(losses) < MAX_LOSSES else "further parts"
        self._note(losses=(*losses, loss))

    def _note(self, **changes: Any) -> None:
        self._record = replace(self._record, progress=replace(self._record.progress, **changes))

    async def _save(self) -> None:
        """Raises BadVersion if another broker has begun to undo the restore."""
        async with self._saving:
            self._version = await self._records.write(self._record, self._version)
