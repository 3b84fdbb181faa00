"""Knows since when the cluster has had a running broker without interruption.

Nothing counts as unused during an outage, because no client could have used it.
"""

import asyncio
import logging

from magnetar.errors import BadVersion, MetadataError
from magnetar.ids import BrokerId
from magnetar.runtime.clock import Clock
from metadata.activity import record_brokers, running_since_ms
from metadata.brokers import BrokerDirectory
from metadata.store import MetadataStore

_log = logging.getLogger(__name__)


class Uptime:
    """Keeps the record of the running brokers current, once a policy has needed it."""

    def __init__(
        self, *, store: MetadataStore, directory: BrokerDirectory, broker_id: BrokerId, clock: Clock
    ) -> None:
        self._store = store
        self._directory = directory
        self._broker_id = broker_id
        self._clock = clock
        self._incarnations: set[str] = set()
        self._since_ms = 0

    async def since_ms(self) -> int:
        """Return the end of the last outage, or a later time. Raises MetadataError."""
        incarnations = self._running()
        if incarnations != self._incarnations:
            now_ms = self._clock.wall_ms()
            self._since_ms = await running_since_ms(self._store, incarnations, now_ms)
            self._incarnations = incarnations
        return self._since_ms

    async def run(self) -> None:
        """Record each broker that joins, so that a rolling restart is not taken for an outage."""
        changed = asyncio.Event()
        recorded = self._running()
        stop_following = self._directory.on_change(changed.set)
        try:
            while True:
                await changed.wait()
                changed.clear()
                running = self._running()
                me = self._directory.get(self._broker_id)
                if me is None or running <= recorded:
                    continue
                try:
                    await record_brokers(self._store, running, witness=me.incarnation)
                    recorded = running
                except BadVersion:
                    changed.set()
                except MetadataError as error:
                    _log.info("the running brokers were not recorded: %s", error)
        finally:
            stop_following()

    def _running(self) -> set[str]:
        return {broker.incarnation for broker in self._directory.all()}
