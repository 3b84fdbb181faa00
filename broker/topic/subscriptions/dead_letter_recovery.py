"""Finishes the dead-lettering that the topic's previous broker left incomplete.

When the topic is loaded, all messages that have reached `max_deliveries` are dead-lettered, even if
the subscription has no consumers.

A replicated subscription waits for a consumer instead. Its failures may have happened in another
cluster, whose consumers have another `max_deliveries` and still expect the messages.
"""

import asyncio

from broker.settings import BrokerLimits
from broker.topic.log.stored_entry import StoredEntry
from broker.topic.log.topic_log import TopicLog
from broker.topic.state.cursor import full_mask
from broker.topic.subscriptions.host import HelperHost
from magnetar.errors import MagnetarError
from magnetar.runtime.clock import Clock

READ_ENTRIES = 100


class DeadLetterRecovery:
    def __init__(
        self,
        host: HelperHost,
        log: TopicLog,
        limits: BrokerLimits,
        clock: Clock,
    ) -> None:
        self._host = host
        self._log = log
        self._limits = limits
        self._clock = clock
        self._task: asyncio.Task[None] | None = None

    @property
    def running(self) -> bool:
        return self._task is not None and not self._task.done()

    def start(self) -> None:
        """Start the recovery in the background.

        Call this after the subscription's state is restored.
        """
        if self._host.dead_lettering.max_deliveries:
            ordinals = self._host.progress.counts.delivered_at_least(
                self._host.dead_lettering.max_deliveries
            )
            if ordinals:
                self._task = asyncio.get_running_loop().create_task(self._recover(ordinals))

    def close(self) -> None:
        if self._task is not None:
            self._task.cancel()

    async def _recover(self, ordinals: list[int]) -> None:
        end = 0
        for ordinal in ordinals:
            if ordinal >= end:
                end = await self._dead_letter_from(ordinal)

    async def _dead_letter_from(self, ordinal: int) -> int:
        """Read entries from the offset `ordinal`, and dead-letter their exhausted messages.

        A message is exhausted once it has reached `max_deliveries`. Return the offset at which the
        next read starts.
        """
        while True:
            try:
                after = await self._log.before_ordinal(ordinal)
                entries = await self._log.read(after, READ_ENTRIES, self._limits.read_ahead_bytes)
                break
            except MagnetarError:  # the entries may only be unavailable
                await self._clock.sleep(self._limits.read_retry_s)
        for entry in entries:
            if entry.first_ordinal in self._host.progress.counts:
                self._dead_letter(entry)
        return max([ordinal + 1, *(entry.end_ordinal for entry in entries)])

    def _dead_letter(self, entry: StoredEntry) -> None:
        host, first = self._host, entry.first_ordinal
        mask = full_mask(entry.count) & ~host.cursor.mask(first, entry.count)
        for part, history in host.progress.counts.split(first, mask) if mask else ():
            if 0 < host.dead_lettering.max_deliveries <= history.count:
                host.dispatcher.dead_letter(entry, part, history)
