"""Decides which settings one peer cluster is sent, and when (G17).

Three tasks run side by side. One reads the settings when they change, and one sends these changes.
The third compares digests with the peer, and sends what differs, for example after a restart or a
restore. A change therefore waits neither for a timer nor for such a repair.
"""

import asyncio
import logging
from bisect import bisect_right
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final

from broker.peers.offers import Digests, OfferReader, Offers, namespace_of, tenant_of
from broker.peers.settings_calls import SettingsCalls
from magnetar.errors import MagnetarError
from magnetar.runtime.clock import Clock

INTERVAL_S: Final = 1.0
"""The pause after a failure."""
COMPARISON_INTERVAL_S: Final = 5.0
PAUSE_FACTOR: Final = 5
MAX_PAUSE_S: Final = 5.0
"""A reading is followed by a pause of a multiple of its time, to limit the load on the broker."""
REPEATED_PER_ROUND: Final = 32
"""How many names a round sends again although sending them has not removed a difference.

Some differences last, such as the policies of a topic that only one cluster has deleted.
"""

_log = logging.getLogger(__name__)


class PeerSettingsSync:
    """The tasks that keep one peer cluster's copy of the shared settings up to date."""

    def __init__(self, reader: OfferReader, calls: SettingsCalls, clock: Clock) -> None:
        self._reader = reader
        self._calls = calls
        self._clock = clock
        self._offers: Offers = {}
        self._read_changes = -1
        self._is_outdated = asyncio.Event()
        self._has_read = asyncio.Event()
        self._has_changes = asyncio.Event()
        self._changed: set[str] = set()
        self._differing: set[str] = set()
        self._refused: set[str] = set()
        self._compared: tuple[Digests, Digests] | None = None
        """Our digests and the peer's in the last comparison."""
        self._last_repeated = ""

    async def run(self) -> None:
        """Run until cancelled."""
        cancel = self._reader.on_change(self._cache_changed)
        try:
            async with asyncio.TaskGroup() as tasks:
                for step in (self._read, self._send_changes, self._repair):
                    tasks.create_task(self._repeat(step))
        finally:
            cancel()

    async def _repeat(self, step: Callable[[], Awaitable[None]]) -> None:
        problem: type[MagnetarError] | None = None
        while True:
            try:
                await step()
                problem = None
            except MagnetarError as error:
                if type(error) is not problem:
                    self._warn(error)
                problem = type(error)
                await self._clock.sleep(INTERVAL_S)

    def _warn(self, error: MagnetarError) -> None:
        _log.warning("policies cannot be shared with cluster %s: %s", self._calls.peer, error)

    def _cache_changed(self) -> None:
        if self._reader.changes != self._read_changes:
            self._is_outdated.set()

    async def _read(self) -> None:
        """Read the settings, and wait for their next change.

        A setting gets the time of its change when it is first read, and the newer value wins. An
        unreachable peer must therefore not delay the reading.
        """
        began_s = self._clock.monotonic_s()
        self._is_outdated.clear()
        self._read_changes = self._reader.changes
        before = self._offers
        self._offers = await self._reader.all(self._calls.peer)
        if self._has_read.is_set() and self._offers is not before:
            self._note_changes(before)
            reading_s = self._clock.monotonic_s() - began_s
            await self._clock.sleep(min(reading_s * PAUSE_FACTOR, MAX_PAUSE_S))
        self._has_read.set()
        with suppress(TimeoutError):
            async with asyncio.timeout(INTERVAL_S):
                await self._is_outdated.wait()

    def _note_changes(self, before: Offers) -> None:
        for names in (self._changed, self._differing, self._refused):
            names.intersection_update(self._offers)
        self._changed.update(
            name
            for name, offer in self._offers.items()
            if name not in before or before[name].settings != offer.settings
        )
        self._has_changes.set()

    async def _send_changes(self) -> None:
        await self._has_changes.wait()
        await self._send(self._changed)
        self._has_changes.clear()

    async def _repair(self) -> None:
        await self._has_read.wait()
        offers = {
            name: offer
            for name, offer in self._offers.items()
            if tenant_of(name) not in self._refused
        }
        ours = Digests.of(offers)
        theirs = (await self._calls.exchange({}, digests=ours)).digests or ours
        differing = ours.names_that_differ(theirs, offers)
        new = differing
        if self._compared is not None:
            ours_before, theirs_before = self._compared
            moved = theirs.names_that_differ(theirs_before, offers)
            moved |= ours.names_that_differ(ours_before, offers)
            new = differing & moved
        self._compared = ours, theirs
        due = new | self._next_repeated((differing - new) | self._refused)
        self._differing.update((due & self._offers.keys()) - self._changed)
        await self._send(self._differing)
        await self._clock.sleep(COMPARISON_INTERVAL_S)

    def _is_skipped(self, name: str) -> bool:
        """Return whether the name is in a refused tenant, of which only the tenant is sent."""
        return "/" in name and tenant_of(name) in self._refused

    def _next_repeated(self, names: set[str]) -> set[str]:
        """Return some of the names in turn, with the namespaces of the topics among them."""
        ordered = sorted(names)
        at = bisect_right(ordered, self._last_repeated)
        chosen = (ordered[at:] + ordered[:at])[:REPEATED_PER_ROUND]
        self._last_repeated = chosen[-1] if chosen else ""
        return {*chosen, *map(namespace_of, chosen)}

    async def _send(self, due: set[str]) -> None:
        """Send batches until `due` is empty. A name stays in it until the peer has answered."""
        while True:
            due.difference_update([name for name in due if self._is_skipped(name)])
            if not due:
                return
            batch = self._calls.next_batch(self._offers, due, self._changed | self._differing)
            refused = (await self._calls.exchange(batch)).refused
            if first := next((name for name in refused if name not in self._refused), None):
                self._warn(refused[first])
            self._refused.difference_update(batch)
            self._refused.update(refused)
            for name, sent in batch.items():
                if name in self._offers and self._offers[name].settings == sent.settings:
                    self._changed.discard(name)
                    self._differing.discard(name)
