"""Detects that this broker cannot reach the metadata store although other brokers can (M8).

A broker learns that its session has expired only when it reconnects to the store. Without this
check, a disconnected broker would keep its topics but deliver no messages, and its clients would
not move to another broker.

If no broker can reach the store, this broker keeps its topics, because no other broker could take
them over.
"""

import logging
from collections.abc import Callable, Sequence
from random import Random
from typing import Final

from broker.cluster.ownership.ownership import Probe
from magnetar.runtime.clock import Clock
from metadata.brokers import BrokerRegistration
from metadata.store import MetadataStore, SessionState

CHECKS_PER_TIMEOUT: Final = 4
MAX_PROBED_BROKERS: Final = 5

_log = logging.getLogger(__name__)


class CutOffWatch:
    """Calls `give_up` when this broker cannot reach the metadata store but other brokers can.

    This state must last for a whole session timeout, so that this broker's session has certainly
    expired. Time during which no broker can reach the store does not count, because the store
    renews all sessions after its own outage.
    """

    def __init__(
        self,
        store: MetadataStore,
        brokers: Callable[[], Sequence[BrokerRegistration]],
        probe: Probe,
        clock: Clock,
        random: Random,
        give_up: Callable[[], None],
    ) -> None:
        self._store = store
        self._brokers = brokers
        self._probe = probe
        self._clock = clock
        self._random = random
        self._give_up = give_up
        self._checks_alone = 0

    @property
    def _interval_s(self) -> float:
        return self._store.session_timeout_s / CHECKS_PER_TIMEOUT

    async def run(self) -> None:
        """Check several times per session timeout, until cancelled."""
        while True:
            await self._clock.sleep(self._interval_s)
            await self.check()

    async def check(self) -> None:
        """Check once, and give up if this broker has been cut off for a session timeout."""
        self._checks_alone = self._checks_alone + 1 if await self._is_alone() else 0
        if self._checks_alone == CHECKS_PER_TIMEOUT + 1:
            _log.error(
                "this broker cannot reach the metadata store although other brokers can, so it"
                " leaves its topics to them; check its network"
            )
            self._give_up()

    async def _is_alone(self) -> bool:
        if self._store.state is SessionState.SUSPENDED:
            brokers = self._brokers()  # includes this broker, which is not ready
            for other in self._random.sample(brokers, min(len(brokers), MAX_PROBED_BROKERS)):
                if await self._probe.is_ready(other.address, self._interval_s):
                    return self._store.state is SessionState.SUSPENDED
        return False
