"""Logs the events of one server, and adds them to the cluster's history in the background."""

import asyncio
import logging
import math
from collections.abc import Awaitable, Callable, Hashable
from contextlib import suppress
from dataclasses import replace
from typing import Final

from cachetools import FIFOCache

from magnetar.admin.event_values import ClusterEvent
from magnetar.errors import AlreadyExists, BadVersion, InvalidFrame, MagnetarError, NotFound
from magnetar.escapes import escaped
from magnetar.links.backoff import Backoff
from magnetar.runtime.clock import Clock
from metadata import paths
from metadata.cas import MAX_ATTEMPTS
from metadata.events import (
    MAX_EVENTS,
    History,
    Kind,
    decode_history,
    describe,
    encode_history,
    identity_of,
)
from metadata.store import MetadataStore, SessionState

DELAY_S: Final = 1.0
"""How long a new event waits for others that can share its write."""
MAX_DELAY_S: Final = 60.0
"""An event that has grown waits as long as it is old, up to this time. Retries slow down too."""
SERIES_GAP_MS: Final = 600_000
"""After a pause of this length, a series continues in a new event."""
MAX_EXAMPLES: Final = 3
STOP_TIMEOUT_S: Final = 1.0

_log = logging.getLogger(__name__)


def log_event(event: ClusterEvent) -> None:
    _log.info("%s", escaped(describe(event)), extra={"event": event.kind})


class EventRecorder:
    """If more than `MAX_EVENTS` wait for the store, the oldest stay only in the log.

    `may_create` says whether this server may begin the history. Others wait until it exists.
    """

    def __init__(self, store: MetadataStore, clock: Clock, *, may_create: bool = False) -> None:
        self._store = store
        self._clock = clock
        self._may_create = may_create
        self.amend: Callable[[History], Awaitable[None]] | None = None
        """Adds events that depend on the stored history, in the same compare-and-set."""
        self._unwritten = FIFOCache[Hashable, ClusterEvent](MAX_EVENTS)
        self._unlogged = FIFOCache[Hashable, ClusterEvent](MAX_EVENTS)
        self._series = FIFOCache[Hashable, ClusterEvent](MAX_EVENTS)
        self._due_s = math.inf
        self._has_work = asyncio.Event()

    def record(
        self,
        kind: Kind,
        subject: str,
        *,
        former: str = "",
        reason: str = "",
        example: str = "",
        duration_s: float = 0.0,
        series: str | None = None,
        time_ms: int = 0,
    ) -> None:
        """Record an event without I/O. Those of one `series` are counted in a single event.

        Servers that record the same event with the same `time_ms` add it only once.
        """
        now_ms = time_ms or self._clock.wall_ms()
        event = ClusterEvent(
            time_ms=now_ms,
            kind=kind.value,
            subject=subject,
            former=former,
            reason=reason,
            examples=(example,) if example else (),
            duration_ms=round(duration_s * 1000),
        )
        key = (kind, former, series)
        earlier = self._series.get(key)
        if earlier and now_ms - (earlier.last_ms or earlier.time_ms) < SERIES_GAP_MS:
            event = replace(
                earlier,
                count=earlier.count + 1,
                examples=(earlier.examples + event.examples)[:MAX_EXAMPLES],
                duration_ms=max(earlier.duration_ms, event.duration_ms),
                last_ms=now_ms,
            )
            self._unlogged[key] = event
        else:
            log_event(event)
        if series is not None:
            self._series[key] = event
        self._unwritten[identity_of(event)] = event
        self.write_within((now_ms - event.time_ms) / 1000)

    def write_within(self, delay_s: float) -> None:
        self._due_s = min(self._due_s, self._clock.monotonic_s() + min(delay_s, MAX_DELAY_S))
        self._has_work.set()

    async def run(self) -> None:
        """Write at most once in `DELAY_S`, until cancelled."""
        backoff = Backoff(None, DELAY_S, MAX_DELAY_S)
        while True:
            await self._has_work.wait()
            await self._clock.sleep(DELAY_S)
            if self._clock.monotonic_s() < self._due_s:
                continue
            self._has_work.clear()
            self._due_s = math.inf
            if await self.write():
                backoff.reset()
            else:
                self.write_within(backoff.next_s())

    async def finish(self) -> None:
        """Try briefly to write what is left, after `run` was cancelled."""
        if self._unwritten and self._store.state is SessionState.CONNECTED:
            with suppress(TimeoutError):
                async with asyncio.timeout(STOP_TIMEOUT_S):
                    await self.write()

    async def write(self) -> bool:
        """Return whether the events were stored. Repeating an unconfirmed write is harmless."""
        for event in self._unlogged.values():
            log_event(event)
        self._unlogged.clear()
        try:
            for _ in range(MAX_ATTEMPTS):
                with suppress(AlreadyExists, BadVersion):
                    return await self._try_to_write()
        except MagnetarError as error:
            _log.info("cannot add to the history of events now: %s", error)
        return False

    async def _try_to_write(self) -> bool:
        stored = None
        history = History()
        try:
            stored = await self._store.get(paths.EVENTS)
            history = decode_history(stored.value)
        except NotFound:
            if not self._may_create:
                return False
        except InvalidFrame as error:
            _log.warning("%s; starting a new history", error)
        if self.amend is not None:
            await self.amend(history)
        written = dict(self._unwritten)
        history.add(written.values())
        value = encode_history(history)
        if stored is None:
            await self._store.create(paths.EVENTS, value)
        elif value != stored.value:
            await self._store.put(paths.EVENTS, value, stored.version)
        for key, event in written.items():
            if self._unwritten.get(key) is event:
                del self._unwritten[key]
        return True
